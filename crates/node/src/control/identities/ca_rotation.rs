//! Rotation of the cluster's certificate authority, and the certificates that the metadata leader issues to members (decision 0043).
//!
//! Responsible for: new certificates for known members; which members have yet to finish the current step; taking the next step when
//! all have. Guarantees: a rotation locks out no member that is running; a caller whose key is not known gets no certificate, so a
//! stolen key of the authority does not outlast the rotation.

use super::key_usage::KeyUsage;
use crate::control::access::authorization::Caller;
use crate::control::cluster::maps::Maps;
use crate::control::leader::leadership::{Leadership, until_elected};
use crate::control::leader::replies::unreadable;
use crate::control::local_node::LocalNode;
use crate::mutants::{Mutant, planted};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use weft_local::clock::{boot_time, until_multiple_of};
use weft_meta::authority::{self, Exchange};
use weft_meta::{Command, StateError, read};
use weft_proto::admin::AdminReply;
use weft_proto::control::ControlReply;
use weft_raft::MetaGroup;
use weft_transport::ca::{Authority, key_of};
use weft_transport::identity::{MAX_PEER_NAME_BYTES, PeerName};
use weft_transport::{PeerIdentity, PeerRole};
use weft_types::limits::SESSION_TTL;
use weft_types::map::NodeState;
use weft_types::{AuthorityId, BootTime, ErrorKind, KeyId, SessionOwner};

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

struct Told {
    member: SessionOwner,
    trusts: Vec<AuthorityId>,
    at: BootTime,
}

pub(crate) struct CaRotation {
    /// What members said of their certificates since this node leads.
    told: RefCell<BTreeMap<(KeyId, Option<SocketAddr>), Told>>,
    /// Administrators that asked for the status lately, such as a monitor. A step can be shorter than the pause between their questions.
    watchers: RefCell<BTreeMap<KeyId, (String, BootTime)>>,
    local: Rc<LocalNode>,
    group: MetaGroup,
    maps: Rc<Maps>,
    leader: Rc<Leadership>,
    key_usage: Rc<KeyUsage>,
}

impl CaRotation {
    pub(crate) fn new(
        local: Rc<LocalNode>,
        group: MetaGroup,
        maps: Rc<Maps>,
        leader: Rc<Leadership>,
        key_usage: Rc<KeyUsage>,
    ) -> Self {
        Self { told: RefCell::default(), watchers: RefCell::default(), local, group, maps, leader, key_usage }
    }

    pub(crate) fn note_watcher(&self, caller: &Caller) {
        if matches!(caller.identity.role, PeerRole::Admin(_)) {
            let (mut watchers, now) = (self.watchers.borrow_mut(), boot_time());
            watchers.retain(|_, (_, at)| now.since(*at) < SESSION_TTL);
            watchers.insert(caller.key(), (caller.identity.member(), now));
        }
    }

    /// A certificate for the caller, by the authority that signs now, and the key that it is for.
    fn signed(&self, caller: &Caller, request: &[u8]) -> Result<(KeyId, ControlReply), ControlReply> {
        let state = self
            .group
            .read(|view| Ok((read::member_of(view, caller.key())?, read::cluster(view)?, authority::trusted(view)?)));
        let (member, cluster, authorities) = state.map_err(|error| unreadable(&error))?;
        let Some(cluster) = cluster.filter(|_| member == Some(caller.identity.member())) else {
            return Err(refused("this key is not known: join again with a new token"));
        };
        let certificate = Authority::load(cluster.id, &cluster.authority_certificate, &cluster.authority_key)
            .and_then(|authority| authority.sign(request, &caller.identity))
            .map_err(|error| refused(&error.to_string()))?;
        let key = key_of(&certificate).map_err(|error| refused(&error.to_string()))?;
        Ok((key, ControlReply::CertificateRenewed { certificate, authorities }))
    }

    /// A member asks for a certificate of its key, and says what it has.
    pub(crate) fn renew(&self, caller: &Caller, request: &[u8], trusts: Vec<AuthorityId>) -> ControlReply {
        match self.signed(caller, request) {
            Ok((key, reply)) if key == caller.key() => {
                let told = Told { member: caller.identity.session_owner(), trusts, at: boot_time() };
                self.told.borrow_mut().insert((caller.key(), caller.address), told);
                reply
            }
            Ok(_) => refused("a certificate is renewed for the key that asks"),
            Err(refusal) => refusal,
        }
    }

    /// The same for a key that it has just made.
    pub(crate) async fn another_key(&self, caller: &Caller, request: &[u8]) -> ControlReply {
        let (key, reply) = match self.signed(caller, request) {
            Ok(signed) => signed,
            Err(refusal) => return refusal,
        };
        match self.leader.change(Command::AddKey { of: caller.key(), key }).await {
            ControlReply::Done => reply,
            refusal => refusal,
        }
    }

    /// Another administrator, at the wish of one, or of who is root on a node.
    pub(crate) async fn administrator(
        &self,
        who: String,
        name: &str,
        request: &[u8],
    ) -> Result<AdminReply, ControlReply> {
        let invalid = |why: String| Ok(AdminReply::Failed(ErrorKind::Invalid(why)));
        let Ok(name) = PeerName::new(name) else {
            return invalid(format!(
                "`{name}` is not a valid administrator name: use lower-case letters, digits and inner hyphens, \
                 {MAX_PEER_NAME_BYTES} at most"
            ));
        };
        let state = self.group.read(|view| Ok((read::cluster(view)?, authority::trusted(view)?)));
        let (cluster, authorities) = state.map_err(|error| unreadable(&error))?;
        let Some(cluster) = cluster else { return Ok(AdminReply::Failed(ErrorKind::NotFound)) };
        let identity = PeerIdentity::admin(cluster.id, name);
        let signed = Authority::load(cluster.id, &cluster.authority_certificate, &cluster.authority_key)
            .and_then(|authority| authority.sign(request, &identity))
            .and_then(|certificate| Ok((key_of(&certificate)?, certificate)));
        let (key, certificate) = match signed {
            Ok(signed) => signed,
            Err(error) => return invalid(error.to_string()),
        };
        let admit = Command::AdmitAdministrator { member: identity.member(), key };
        match self.leader.change(Command::By { who, command: Box::new(admit) }).await {
            ControlReply::Done => Ok(AdminReply::Certificate { certificate, authorities }),
            ControlReply::Refused(why) => Ok(AdminReply::Failed(why)),
            elsewhere => Err(elsewhere),
        }
    }

    /// Begins the exchange if it is to; who has yet to do something.
    ///
    /// # Errors
    /// When the state cannot be read, or no key can be made.
    pub(crate) async fn replace(&self, who: String, former: Option<AuthorityId>) -> Result<Vec<String>, String> {
        let text = |error: &dyn std::fmt::Display| error.to_string();
        let idle = self.group.read(|view| authority::exchange(view)).map_err(|error| text(&error))? == Exchange::None;
        if idle && former.is_some() && self.maps.current().authorities.first() == former.as_ref() {
            // From now on nobody is believed who was not heard before.
            self.key_usage.commit_now().await.map_err(|error| text(&error))?;
            let next = Authority::create(self.local.identity().cluster).map_err(|error| text(&error))?;
            let command =
                Command::AnnounceAuthority { certificate: next.certificate().to_vec(), key: next.key().to_vec() };
            self.leader.commit(Command::By { who, command: Box::new(command) }).await.map_err(|error| text(&error))?;
        }
        self.waits_for().map_err(|error| text(&error))
    }

    /// Members that are there, or have to be, and have not done the present step.
    fn waits_for(&self) -> Result<Vec<String>, StateError> {
        let (exchange, sessions) = self.group.read(|view| Ok((authority::exchange(view)?, read::sessions(view)?)))?;
        if exchange == Exchange::None {
            return Ok(Vec::new());
        }
        let map = self.maps.current();
        let told = self.told.borrow();
        let now = boot_time();
        // All that it said lately, for a member may have several keys and several mounts.
        let is_done = |member: SessionOwner| {
            let mut of_it =
                told.values().filter(|told| told.member == member && now.since(told.at) < SESSION_TTL).peekable();
            of_it.peek().is_some() && of_it.all(|told| told.trusts == map.authorities)
        };
        let mut missing = Vec::new();
        for other in map.nodes.iter().filter(|other| other.state != NodeState::Removed) {
            let member = SessionOwner::of_certificate(&format!("node-{}.{}.weft", other.id, map.cluster));
            if other.state != NodeState::Live {
                missing.push(format!("node {}, which is down: start it, or remove it", other.name));
            } else if !is_done(member) {
                missing.push(format!("node {}", other.name));
            }
        }
        let silent = self.leader.status().silent_sessions;
        for live in map.live_sessions.iter().filter(|live| !silent.contains_key(&live.id) && !is_done(live.owner)) {
            let session = sessions.iter().find(|session| session.session == live.id);
            missing.push(session.map_or_else(String::new, |s| format!("the mount on {} at {}", s.host, s.mount_point)));
        }
        // An administrator that watches gets its certificate, too.
        for (key, (member, at)) in self.watchers.borrow().iter() {
            let has_done = told.iter().any(|((of, _), told)| of == key && told.trusts == map.authorities);
            if now.since(*at) < SESSION_TTL && !has_done {
                missing.push(format!("a monitor or command of {member}"));
            }
        }
        if missing.is_empty() && told.values().any(|told| !is_done(told.member) && now.since(told.at) < SESSION_TTL) {
            missing.push("a command that is connected to the cluster".to_owned());
        }
        Ok(missing)
    }

    /// Takes each step when everybody has done the one before.
    pub(crate) async fn advance(self: Rc<Self>) {
        loop {
            tokio::time::sleep(until_multiple_of(LOOK_INTERVAL)).await;
            if !self.leader.is_leading() {
                self.told.take();
                until_elected(&self.group).await;
                continue;
            }
            let is_done = || planted(Mutant::HurryExchange) || self.waits_for().is_ok_and(|missing| missing.is_empty());
            if self.maps.current().authorities.len() < 2 || !is_done() {
                continue;
            }
            let command = match self.group.read(|view| authority::exchange(view)) {
                Ok(Exchange::Announced) => Command::TurnAuthority,
                Ok(Exchange::Signing) => Command::EndAuthority,
                Ok(Exchange::None) | Err(_) => continue,
            };
            tracing::info!(?command, "the replacement of the certificate authority continues");
            if let Err(error) = self.leader.commit(command).await {
                tracing::debug!(%error, "the replacement of the certificate authority is retried");
            }
        }
    }
}

fn refused(why: &str) -> ControlReply {
    ControlReply::Refused(ErrorKind::Refused(why.to_owned()))
}
