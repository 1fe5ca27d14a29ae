//! Administrative requests.
//!
//! Guarantees: what changes the cluster goes through the leader; what one node alone knows is answered by that node.

use super::description::Describer;
use super::digests::Digests;
use super::node_report::NodeReporter;
use crate::bridge::ToData;
use crate::control::access::authorization::{Caller, shown_to};
use crate::control::cluster::features_in_use;
use crate::control::cluster::maps::Maps;
use crate::control::data_link::DataLink;
use crate::control::disks::changes::Disks;
use crate::control::identities::ca_rotation::CaRotation;
use crate::control::leader::leadership::Leadership;
use crate::control::leader::replies::unreadable;
use crate::control::local_node::LocalNode;
use crate::control::recovery::check::Checks;
use crate::control::recovery::metadata_copies::MetadataCopies;
use crate::control::sessions::file_activity::FileActivity;
use crate::control::sessions::programs::Programs;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;
use weft_local::clock::boot_time;
use weft_meta::dry_run::refusal_for_protected_snapshot;
use weft_meta::leader::LeaderEvent;
use weft_meta::records::Balancing;
use weft_meta::recovery::Step;
use weft_meta::{Command, CommandReply, StateError, balance, locks, provisioning, read};
use weft_proto::admin::{
    AdminReply, AdminRequest, ClusterStatus, PlacementReport, ReplicaMove, SessionSummary, TokenRole,
};
use weft_proto::control::ControlReply;
use weft_proto::provisioning::NewDisk;
use weft_raft::{GroupError, MetaGroup, SavedPiece, StateView};
use weft_transport::ca::fingerprint;
use weft_transport::identity::{MAX_PEER_NAME_BYTES, PeerName};
use weft_transport::token::{MAX_TOKEN_ADDRESSES, Token};
use weft_types::access::Rights;
use weft_types::map::{NodeState, PgRecord};
use weft_types::{DiskId, ErrorKind, EventKind, KeyId};

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// A verification reads one page of a replica, and may repair all of it.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);
/// Longest life of a join token.
const MAX_TOKEN_SECONDS: u64 = 365 * 24 * 3600;

/// The answer is not an administrative one: somebody else leads, or the group does not answer.
pub(crate) struct Elsewhere(pub(crate) ControlReply);

pub(super) type Answer = Result<AdminReply, Elsewhere>;

/// A token to be made.
struct NewToken {
    role: TokenRole,
    valid_seconds: u64,
    name: String,
    /// Of a client.
    rights: Rights,
}

/// The subjects that administrative requests act on.
pub(crate) struct Admin {
    pub(crate) local: Rc<LocalNode>,
    pub(crate) group: MetaGroup,
    pub(crate) maps: Rc<Maps>,
    pub(crate) data: Rc<DataLink>,
    pub(crate) leader: Rc<Leadership>,
    pub(crate) file_activity: Rc<FileActivity>,
    pub(crate) ca_rotation: Rc<CaRotation>,
    pub(crate) copies: Rc<MetadataCopies>,
    pub(crate) checks: Rc<Checks>,
    pub(crate) disks: Rc<Disks>,
    pub(crate) reporter: NodeReporter,
    pub(crate) describer: Rc<Describer>,
    pub(crate) programs: Programs,
    pub(crate) digests: Rc<Digests>,
    pub(crate) reports: super::upkeep::Reports,
}

impl Admin {
    pub(crate) async fn handle(&self, caller: &Caller, request: AdminRequest) -> Answer {
        let answer = self.answer(caller, request).await?;
        Ok(shown_to(caller, &self.maps.current(), answer))
    }

    async fn answer(&self, caller: &Caller, request: AdminRequest) -> Answer {
        match request {
            AdminRequest::HealStatus { volume } => {
                let answer = self.data.ask(REPORT_TIMEOUT, |reply| ToData::Heal { volume, reply }).await;
                Ok(answer.map_or_else(no_data, AdminReply::Heal))
            }
            AdminRequest::Digest { volume, id } => Ok(self.digests.ask(&self.data, volume, id).await),
            AdminRequest::ReplicaDigests { .. } => Ok(AdminReply::Failed(ErrorKind::NotSupported)),
            AdminRequest::VerifyReplica(request) => {
                let answer = self.data.ask(VERIFY_TIMEOUT, |reply| ToData::Verify { request, reply }).await;
                Ok(answer
                    .map_or_else(no_data, |verified| verified.map_or_else(AdminReply::Failed, AdminReply::Verified)))
            }
            AdminRequest::Scrub { volume, action } => {
                let answer = self.data.ask(REPORT_TIMEOUT, |reply| ToData::Scrub { volume, action, reply }).await;
                Ok(answer.map_or_else(no_data, AdminReply::Scrub))
            }
            AdminRequest::DryRun(change) => self.dry_run(caller, change).await,
            AdminRequest::Holdings { pg, epoch, from } => Ok(self.checks.own_holdings(pg, epoch, from).await),
            AdminRequest::NodeReport => {
                let report = self.reporter.report(REPORT_TIMEOUT).await;
                Ok(report.map_or_else(no_data, |report| AdminReply::Node(Box::new(report))))
            }
            AdminRequest::Describe => {
                let Some(report) = self.data.ask(REPORT_TIMEOUT, |reply| ToData::Report { reply }).await else {
                    return Ok(no_data());
                };
                let description = self.describer.describe(&self.reporter.place, &report.disks).await;
                Ok(AdminReply::Description(Box::new(description)))
            }
            AdminRequest::BackgroundWork => {
                let answer = self.data.ask(REPORT_TIMEOUT, |reply| ToData::BackgroundWork { reply }).await;
                Ok(answer.map_or_else(no_data, AdminReply::BackgroundWork))
            }
            AdminRequest::AddDisk { path } => Ok(self.disks.add(NewDisk { path, ..NewDisk::default() }).await),
            AdminRequest::AddDiskWith(new) => Ok(self.disks.add(new).await),
            AdminRequest::LetGoOfDisk { disk } => Ok(self.disks.let_go(disk).await),
            AdminRequest::MeasureDisk { path } => Ok(self.disks.measure(path).await),
            AdminRequest::ClusterStatus if self.group.status().leader.is_none() => {
                // Nobody leads: what this node has is better than nothing, and says that nobody leads.
                let map = (*self.maps.current()).clone();
                Ok(AdminReply::Cluster(Box::new(self.status_of(map))))
            }
            _ if !self.leader.is_leading() => Err(Elsewhere(self.leader.not_leader())),
            request => self.as_leader(caller, request).await,
        }
    }

    async fn as_leader(&self, caller: &Caller, request: AdminRequest) -> Answer {
        let who = caller.identity.member();
        match request {
            AdminRequest::ClusterStatus => {
                let map = self.current(|view| read::cluster_map(view, None)).await?;
                Ok(AdminReply::Cluster(Box::new(self.status_of(map))))
            }
            AdminRequest::ListVolumes => self.current(|view| read::volumes(view)).await.map(AdminReply::Volumes),
            AdminRequest::ListSessions => {
                let mut sessions = self.current(|view| read::sessions(view)).await?;
                let silent = self.leader.status().silent_sessions;
                sessions.iter_mut().for_each(|session| session.silent_ms = silent.get(&session.session).copied());
                Ok(AdminReply::Sessions(sessions))
            }
            AdminRequest::EarlierMounts => {
                let mut sessions = self.current(|view| read::sessions(view)).await?;
                let earlier = self.leader.earlier_mounts();
                sessions.retain(|session| earlier.contains(&session.session));
                Ok(AdminReply::Sessions(sessions))
            }
            AdminRequest::ListLocks { volume } => {
                self.current(|view| locks::list(view, volume)).await.map(AdminReply::Locks)
            }
            AdminRequest::ListTokens => self.current(|view| read::tokens(view)).await.map(AdminReply::Tokens),
            AdminRequest::Events { after, max } => {
                let mut events = self.current(|view| read::typed_events(view, after, max)).await?;
                for event in &mut events {
                    event.kind = event.kind.filter(|kind| kind.is_known_at(caller.features));
                }
                Ok(AdminReply::TypedEvents(events))
            }

            AdminRequest::CreateVolume { name, replicas, chunk_size, ack, pg_count } => {
                self.change(who, Command::CreateVolume { name, replicas, chunk_size, ack, pg_count }).await
            }
            AdminRequest::Provisioning => self
                .current(|view| provisioning::report(view))
                .await
                .map(|report| AdminReply::Provisioning(Box::new(report))),
            AdminRequest::Provision(change) => self.change(who, Command::Provision(change)).await,
            AdminRequest::DeleteVolume { name } => self.delete_volume(who, name).await,
            AdminRequest::EvictSession { session } => {
                if self.current(|view| read::session(view, session)).await?.is_none() {
                    return Ok(AdminReply::Failed(ErrorKind::NotFound));
                }
                self.leader.step(LeaderEvent::EvictSession { session });
                let what = format!("session {session} is evicted");
                self.change(who, Command::Event { node: self.local.id, kind: EventKind::SessionEvicted, what }).await
            }
            AdminRequest::CreateToken { role, valid_seconds, name } => {
                self.create_token(who, NewToken { role, valid_seconds, name, rights: Rights::Everything }).await
            }
            AdminRequest::CreateClientToken { valid_seconds, name, rights } => {
                self.create_token(who, NewToken { role: TokenRole::Client, valid_seconds, name, rights }).await
            }
            AdminRequest::ListIdentities => {
                self.current(|view| read::identities(view)).await.map(AdminReply::Identities)
            }
            AdminRequest::ReplaceAuthority { former } => Ok(match self.ca_rotation.replace(who, former).await {
                Ok(waits_for) => AdminReply::AuthorityReplaced { waits_for },
                Err(why) => AdminReply::Failed(ErrorKind::Io(why)),
            }),
            AdminRequest::RevokeIdentity { member, key } => {
                if let Some(why) = refusal_to_revoke(caller, &member, key) {
                    return Ok(AdminReply::Failed(why));
                }
                self.change_for_good(who, Command::RevokeIdentity { member, key }).await
            }
            AdminRequest::RevokeToken { id } => self.change(who, Command::RevokeToken { id }).await,
            AdminRequest::RemoveNode { node: of } => {
                if of == self.local.id {
                    let why = format!("node {of} leads the metadata group and is live: stop it first");
                    return Ok(AdminReply::Failed(ErrorKind::Busy(why)));
                }
                self.change(who, Command::RemoveNode { node: of }).await
            }
            AdminRequest::ForceReplica { pg, disk, loss_generation } => {
                self.change(who, Command::ForceStale { pg, disk, loss_generation }).await
            }
            AdminRequest::Use => Ok(AdminReply::Use(self.file_activity.lately(boot_time()))),
            AdminRequest::Waits => Ok(AdminReply::Waits(self.file_activity.waits(boot_time()))),
            AdminRequest::Upkeep => self.upkeep().await,
            AdminRequest::ContestedImages => {
                let written = self.file_activity.written_in_turn(boot_time());
                let contested = self.current(|view| {
                    let mut contested = Vec::new();
                    for image in written {
                        if weft_meta::writers::is_contested(view, image.volume, &image.path, image.sessions)? {
                            contested.push(image);
                        }
                    }
                    Ok(contested)
                });
                contested.await.map(AdminReply::ContestedImages)
            }
            AdminRequest::RecordDestruction { what } => {
                let kind = EventKind::Destruction;
                let (node, what) = (weft_types::NodeId(0), what.replace(char::is_control, " "));
                if kind.is_known_at(features_in_use(&self.group)) {
                    self.change(who, Command::Event { node, kind, what }).await
                } else {
                    self.change(who, Command::Note { node, what }).await
                }
            }
            AdminRequest::Programs => Ok(AdminReply::Programs(self.programs.lately(boot_time()))),
            AdminRequest::Placement { drain } => self.placement(drain).await,
            AdminRequest::Sickness => Ok(AdminReply::Sickness(Box::new(self.leader.sickness()))),
            AdminRequest::Readmit { node: of } => self.change(who, Command::Readmit { node: of }).await,
            AdminRequest::SetQuarantine { on } => self.change(who, Command::SetQuarantine { on }).await,
            AdminRequest::QuarantineSetting => self
                .current(|view| weft_meta::quarantine::is_on(view))
                .await
                .map(|on| AdminReply::QuarantineSetting { on }),
            AdminRequest::PendingRebuilds => Ok(AdminReply::PendingRebuilds(self.leader.pending_rebuilds())),
            AdminRequest::DrainDisks { disks, drain } => self.change(who, Command::DrainDisks { disks, drain }).await,
            AdminRequest::SetMaintenance { node: of, on } => {
                self.change(who, Command::SetMaintenance { node: of, on }).await
            }
            AdminRequest::SetFailureDomain { node: of, failure_domain } => {
                self.change(who, Command::SetFailureDomain { node: of, failure_domain }).await
            }
            AdminRequest::SetReplicas { name, replicas } => {
                self.change(who, Command::SetReplicas { name, replicas }).await
            }
            AdminRequest::SetBalancing { automatic } => {
                let balancing = if automatic { Balancing::Automatic } else { Balancing::Off };
                self.change(who, Command::SetBalancing(balancing)).await
            }
            AdminRequest::RemoveDisk { disk } => self.change(who, Command::RemoveDisk { disk }).await,
            AdminRequest::AddAdministrator { name, signing_request } => {
                self.ca_rotation.administrator(who, &name, &signing_request).await.map_err(Elsewhere)
            }
            AdminRequest::SaveMetadata { snapshot, offset } => Ok(self.save(snapshot, offset).await),
            AdminRequest::BeginAnew => Ok(self.begin_anew(caller).await),
            AdminRequest::Check { id, action, skip } => Ok(self.checks.ask(who, id, action, skip)),
            AdminRequest::OfferMap { had_map, saved } => match caller.identity.as_node() {
                Some(of) => self.change(who, Command::Recovery(Step::Offer { node: of, had_map, saved })).await,
                None => Ok(AdminReply::Failed(ErrorKind::Refused("only a node has a saved map".to_owned()))),
            },
            AdminRequest::HealStatus { .. }
            | AdminRequest::Holdings { .. }
            | AdminRequest::ReplicaDigests { .. }
            | AdminRequest::Digest { .. }
            | AdminRequest::VerifyReplica(_)
            | AdminRequest::Scrub { .. }
            | AdminRequest::DryRun(_)
            | AdminRequest::AddDisk { .. }
            | AdminRequest::AddDiskWith(_)
            | AdminRequest::LetGoOfDisk { .. }
            | AdminRequest::MeasureDisk { .. }
            | AdminRequest::NodeReport
            | AdminRequest::Describe
            | AdminRequest::BackgroundWork => Ok(AdminReply::Failed(ErrorKind::NotSupported)),
        }
    }

    pub(super) async fn current<T>(
        &self,
        question: impl FnOnce(&StateView<'_>) -> Result<T, StateError>,
    ) -> Result<T, Elsewhere> {
        self.leader.current(question).await.map_err(Elsewhere)
    }

    /// Carries out what `who` asked for.
    async fn change(&self, who: String, command: Command) -> Answer {
        match self.leader.commit(Command::By { who, command: Box::new(command) }).await {
            Ok(CommandReply::Volume(record)) => Ok(AdminReply::Volume(record)),
            Ok(CommandReply::Refused(why)) => Ok(AdminReply::Failed(why)),
            Ok(CommandReply::SetRefused(why)) => Ok(AdminReply::Failed(why.into())),
            Ok(_) => Ok(AdminReply::Done),
            Err(error) => Err(Elsewhere(self.leader.unavailable(&error))),
        }
    }

    /// The same, for a change that a recovery from an older backup takes from the saved map.
    async fn change_for_good(&self, who: String, command: Command) -> Answer {
        let asked = tokio::time::Instant::now();
        let reply = self.change(who, command).await?;
        self.copies.until_map_is_saved(asked).await;
        Ok(reply)
    }

    async fn save(&self, snapshot: Option<String>, offset: u64) -> AdminReply {
        match self.group.saved_piece(snapshot, offset).await {
            Ok(Some(SavedPiece { snapshot, total_bytes, bytes })) => AdminReply::Saved { snapshot, total_bytes, bytes },
            Ok(None) => AdminReply::Failed(ErrorKind::NotFound),
            Err(why) => AdminReply::Failed(ErrorKind::Io(why)),
        }
    }

    async fn begin_anew(&self, caller: &Caller) -> AdminReply {
        let Some(member) = caller.identity.as_node() else {
            return AdminReply::Failed(ErrorKind::Refused("only a node can have lost its metadata".to_owned()));
        };
        match self.group.let_begin_anew(member).await {
            Ok(()) => AdminReply::Done,
            // The membership is being brought to what the map asks for.
            Err(GroupError::Refused(_)) => AdminReply::Failed(ErrorKind::WouldBlock),
            Err(error) => AdminReply::Failed(ErrorKind::Unavailable(error.to_string())),
        }
    }

    /// A volume that only silent hosts have mounted is deleted when they are fenced; until then the answer is "ask again" (decision 0036).
    async fn delete_volume(&self, who: String, name: String) -> Answer {
        if let Some(refusal) = self.current(|view| refusal_for_protected_snapshot(view, &name)).await? {
            return Ok(AdminReply::Failed(refusal));
        }
        let question = |view: &StateView<'_>| {
            let volume = read::volume(view, &name)?.map(|volume| volume.id);
            Ok((volume, read::sessions(view)?))
        };
        let (volume, sessions) = self.current(question).await?;
        let mut asked = JoinSet::new();
        for mount in sessions.into_iter().filter(|mount| Some(mount.volume) == volume) {
            let leader = Rc::clone(&self.leader);
            asked.spawn_local(async move {
                let session = mount.session;
                let holder = leader.ask(|ticket| LeaderEvent::HolderAsked { ticket, session }).await;
                (mount, holder)
            });
        }
        let mut silent = false;
        while let Some(answer) = asked.join_next().await {
            match answer {
                Ok((mount, Some(ControlReply::SessionAlive { .. }))) => {
                    return Ok(AdminReply::Failed(still_mounted(&name, &mount)));
                }
                Ok((_, Some(ControlReply::Refused(ErrorKind::WouldBlock)))) => silent = true,
                Ok((_, Some(elsewhere))) => return Err(Elsewhere(elsewhere)),
                Ok((_, None)) | Err(_) => return Err(Elsewhere(self.leader.not_leader())),
            }
        }
        if silent {
            return Ok(AdminReply::Failed(ErrorKind::WouldBlock));
        }
        self.change(who, Command::DeleteVolume { name }).await
    }

    fn status_of(&self, map: weft_types::map::ClusterMap) -> ClusterStatus {
        let leader = self.leader.status();
        ClusterStatus {
            map,
            leader: self.group.status().leader.map(|(id, _)| id),
            answering: self.local.id,
            last_heartbeat_ms: leader.last_heartbeat_ms,
            free_bytes: leader.free_bytes,
        }
    }

    async fn placement(&self, drain: Vec<DiskId>) -> Answer {
        let state = self.current(|view| Ok((read::cluster_map(view, None)?, read::wishes(view)?)));
        let (map, mut wishes) = state.await?;
        let drained = wishes.drained.iter().copied().collect();
        wishes.drained.extend(drain);
        wishes.space = self.leader.disk_space();
        // Heartbeats wait for nobody who only looks.
        let looked = tokio::task::spawn_blocking(move || (balance::forecast(&map, &wishes), map, wishes)).await;
        let (forecast, map, wishes) = match looked {
            Ok(looked) => looked,
            Err(error) => return Ok(AdminReply::Failed(ErrorKind::Io(error.to_string()))),
        };
        let ahead = forecast.moves.iter().map(|next| ReplicaMove { pg: next.pg, from: next.from, to: next.to });
        let is_under_way = |pg: &&PgRecord| {
            wishes.leaving.contains_key(&pg.pg) || pg.members.iter().any(|member| !member.is_in_sync())
        };
        Ok(AdminReply::Placement(Box::new(PlacementReport {
            automatic: wishes.balancing == Balancing::Automatic,
            drained,
            in_maintenance: wishes.in_maintenance.iter().copied().collect(),
            under_way: map.pgs.iter().filter(is_under_way).map(|pg| pg.pg).collect(),
            ahead: ahead.collect(),
            without_place: [forecast.without_place, forecast.without_space].concat(),
        })))
    }

    async fn create_token(&self, who: String, new: NewToken) -> Answer {
        let NewToken { role, valid_seconds, name, rights } = new;
        if !(1..=MAX_TOKEN_SECONDS).contains(&valid_seconds) {
            let why = format!("a token is valid for 1 to {MAX_TOKEN_SECONDS} seconds, not {valid_seconds}");
            return Ok(AdminReply::Failed(ErrorKind::Invalid(why)));
        }
        // It becomes part of the certificate.
        if role == TokenRole::Client && PeerName::new(&name).is_err() {
            let why = format!(
                "`{name}` is not a valid client name: use lower-case letters, digits and inner hyphens, \
                 {MAX_PEER_NAME_BYTES} at most"
            );
            return Ok(AdminReply::Failed(ErrorKind::Invalid(why)));
        }
        let cluster = self.group.read(|view| read::cluster(view)).map_err(|error| Elsewhere(unreadable(&error)))?;
        let Some(cluster) = cluster else { return Ok(AdminReply::Failed(ErrorKind::NotFound)) };
        let token = match Token::create(fingerprint(&cluster.authority_certificate), &self.join_addresses()) {
            Ok(token) => token,
            Err(error) => return Ok(AdminReply::Failed(ErrorKind::Io(error.to_string()))),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let (id, hash) = (token.id.to_string(), token.secret_hash().0);
        let expires_at_seconds = i64::try_from(now + valid_seconds).unwrap_or(i64::MAX);
        let command = if role == TokenRole::Client {
            Command::CreateClientToken { id, hash, name, expires_at_seconds, rights }
        } else {
            Command::CreateToken { id, hash, role, name, expires_at_seconds }
        };
        match self.change(who, command).await? {
            AdminReply::Done => Ok(AdminReply::Token { text: token.to_text(), id: token.id.to_string() }),
            other => Ok(other),
        }
    }

    /// Where a token may be presented: here, and at the other live nodes that use the same ports, as is usual.
    fn join_addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = vec![self.local.join_address];
        let map = self.maps.current();
        for other in map.nodes.iter().filter(|other| other.id != self.local.id && other.state == NodeState::Live) {
            if other.control_address.port() == self.local.control_address.port() {
                addresses.push(SocketAddr::new(other.control_address.ip(), self.local.join_address.port()));
            }
        }
        addresses.truncate(MAX_TOKEN_ADDRESSES);
        addresses
    }
}

pub(super) fn refusal_to_revoke(caller: &Caller, member: &str, key: Option<KeyId>) -> Option<ErrorKind> {
    let is_own = member == caller.identity.member() && key.is_none_or(|key| key == caller.key());
    is_own.then(|| {
        ErrorKind::Invalid(format!("{member} is the identity that this command uses: use another administrator's"))
    })
}

pub(super) fn still_mounted(name: &str, mount: &SessionSummary) -> ErrorKind {
    ErrorKind::Busy(format!("volume {name} is mounted on {} at {}", mount.host, mount.mount_point))
}

pub(super) fn no_data() -> AdminReply {
    AdminReply::Failed(ErrorKind::Unavailable("the data thread of this node does not answer".to_owned()))
}
