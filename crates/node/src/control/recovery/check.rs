//! Runs the check of the metadata against the disks on the leader: by itself after a recovery, and for `weft cluster check`.
//!
//! Guarantees: a volume is judged only when the primary of each of its groups has answered; the metadata are read in pages, so heartbeats go
//! on; a leader commits no repair that it has planned in an earlier term. Must not know: the rules (`weft_meta::recovery`).

use super::metadata_copies::MetadataCopies;
use crate::bridge::ToData;
use crate::control::cluster::maps::Maps;
use crate::control::cluster::peers::Peers;
use crate::control::data_link::DataLink;
use crate::control::leader::leadership::Leadership;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use weft_meta::recovery::notes::{self, NoteList, Paths};
use weft_meta::recovery::{self, Examination, Repair, Step, Survey};
use weft_meta::{Command, CommandReply, StateError, View, read};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::check::{
    CheckAction, CheckFinding, CheckReport, FindingKind, FindingState, HeldObject, Holdings, UncheckedVolume, counters,
};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::MetaGroup;
use weft_types::map::{VolumeRecord, VolumeState};
use weft_types::{ChunkId, Epoch, ErrorKind, PgId, VolumeId};

const LOOK: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// For a group that has no primary: longer than a failover takes.
const GROUP_PATIENCE: Duration = Duration::from_secs(10);
const REPAIRS_PER_COMMAND: usize = 64;
const FINDINGS_PER_REPLY: usize = 256;
const REPORTS_KEPT: usize = 4;

pub(crate) struct Checks {
    is_running: Cell<bool>,
    reports: RefCell<VecDeque<(u64, Result<CheckReport, ErrorKind>)>>,
    /// Why the last attempt at a volume failed after a recovery.
    obstacles: RefCell<BTreeMap<VolumeId, String>>,
    group: MetaGroup,
    peers: Rc<Peers>,
    maps: Rc<Maps>,
    data: Rc<DataLink>,
    leader: Rc<Leadership>,
}

impl Checks {
    pub(crate) fn new(
        group: MetaGroup,
        peers: Rc<Peers>,
        maps: Rc<Maps>,
        data: Rc<DataLink>,
        leader: Rc<Leadership>,
    ) -> Self {
        Self {
            is_running: Cell::new(false),
            reports: RefCell::default(),
            obstacles: RefCell::default(),
            group,
            peers,
            maps,
            data,
            leader,
        }
    }

    /// For the node's report.
    pub(crate) fn counters(&self, copies: &MetadataCopies) -> Vec<(String, u64)> {
        let of_state = self.group.read(|view| {
            let volumes = self.maps.current();
            let blocked = volumes.volumes.iter().map(|volume| notes::count_blocked(view, volume.id));
            Ok::<_, StateError>((recovery::unchecked(view)?.len() as u64, blocked.sum::<Result<u64, _>>()?))
        });
        let (unchecked, blocked) = of_state.unwrap_or_default();
        vec![
            (counters::VOLUMES_UNCHECKED.to_owned(), unchecked),
            (counters::FILES_BLOCKED.to_owned(), blocked),
            (counters::METADATA_COPY_AGE_SECONDS.to_owned(), copies.copy_age().as_secs()),
        ]
    }

    /// Checks the volumes that a recovery has left, whenever this node leads.
    pub(crate) async fn after_recovery(self: Rc<Self>) {
        let mut maps = self.maps.watch();
        loop {
            maps.mark_unchanged();
            let unchecked = self.group.read(|view| recovery::unchecked(view)).unwrap_or_default();
            if unchecked.is_empty() && maps.changed().await.is_err() {
                return;
            }
            for &volume in &unchecked {
                let Ok(run) = Run::begin(&self, None) else { break };
                if !matches!(run.awaited(volume), Ok(None)) {
                    continue;
                }
                if let Err(why) = run.recover(volume).await {
                    tracing::warn!(%volume, %why, "the check after the recovery begins again");
                    self.obstacles.borrow_mut().insert(volume, why);
                    sleep(RETRY).await;
                }
            }
            if !unchecked.is_empty() {
                sleep(LOOK).await;
            }
        }
    }

    /// `AdminRequest::Check`. One check runs at a time, and the others ask again.
    pub(crate) fn ask(self: &Rc<Self>, who: String, id: u64, action: CheckAction, skip: u64) -> AdminReply {
        match self.reports.borrow().iter().find(|(known, _)| *known == id) {
            Some((_, Ok(report))) => {
                let findings = report.findings.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX));
                let findings = findings.take(FINDINGS_PER_REPLY).cloned().collect();
                return AdminReply::Check(Some(CheckReport {
                    findings,
                    unchecked: report.unchecked.clone(),
                    ..*report
                }));
            }
            Some((_, Err(why))) => return AdminReply::Failed(why.clone()),
            None if skip > 0 => {
                return AdminReply::Failed(ErrorKind::Busy("the leader has changed: check again".to_owned()));
            }
            None => {}
        }
        if !self.is_running.replace(true) {
            let checks = Rc::clone(self);
            weft_transport::spawn_local(async move {
                let report = match Run::begin(&checks, Some(who)) {
                    Ok(run) => run.for_administrator(&action).await,
                    Err(why) => Err(ErrorKind::Unavailable(why)),
                };
                let mut reports = checks.reports.borrow_mut();
                reports.truncate(REPORTS_KEPT - 1);
                reports.push_front((id, report));
                checks.is_running.set(false);
            });
        }
        AdminReply::Check(None)
    }

    pub(crate) async fn own_holdings(&self, pg: PgId, epoch: Epoch, from: Option<ChunkId>) -> AdminReply {
        match self.data.ask(PAGE_TIMEOUT, |reply| ToData::Holdings { pg, epoch, from, reply }).await.flatten() {
            Some(page) => AdminReply::Holdings(page),
            None => {
                AdminReply::Failed(ErrorKind::Busy(format!("this node does not serve group {pg} in epoch {epoch}")))
            }
        }
    }
}

/// One check, within one term. Errors are sentences for the administrator.
struct Run<'c> {
    checks: &'c Checks,
    term: u64,
    who: Option<String>,
}

impl<'c> Run<'c> {
    fn begin(checks: &'c Checks, who: Option<String>) -> Result<Self, String> {
        let run = Self { checks, term: checks.group.status().term, who };
        run.still_leads().map(|()| run)
    }

    fn still_leads(&self) -> Result<(), String> {
        if self.checks.leader.leads_in(self.term) { Ok(()) } else { Err("the metadata leader has changed".to_owned()) }
    }

    fn read<T>(&self, question: impl FnOnce(&dyn View) -> Result<T, StateError>) -> Result<T, String> {
        self.checks.group.read(|view| question(view)).map_err(|error| error.to_string())
    }

    async fn in_steps(&self, mut step: impl FnMut(&dyn View) -> Result<bool, StateError>) -> Result<(), String> {
        while !self.read(&mut step)? {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn commit(&self, step: Step) -> Result<(), String> {
        self.still_leads()?;
        let command = match self.who.clone() {
            Some(who) => Command::By { who, command: Box::new(Command::Recovery(step)) },
            None => Command::Recovery(step),
        };
        match self.checks.leader.commit(command).await.map_err(|error| error.to_string())? {
            CommandReply::Refused(ErrorKind::WouldBlock) => Err("a snapshot is being taken: try again".to_owned()),
            CommandReply::Refused(why) => Err(why.to_string()),
            _ => Ok(()),
        }
    }

    async fn repair(&self, volume: VolumeId, repairs: &[Repair]) -> Result<(), String> {
        for repairs in repairs.chunks(REPAIRS_PER_COMMAND) {
            self.commit(Step::Repair { volume, repairs: repairs.to_vec() }).await?;
        }
        Ok(())
    }

    /// What the check after a recovery waits for.
    fn awaited(&self, volume: VolumeId) -> Result<Option<String>, String> {
        if let Some(nodes) = self.read(recovery::awaited_nodes)?.remove(&volume) {
            return Ok(Some(format!(
                "its newest data may be only on {}: start them (`weft cluster recover --dir DIR` first, where the \
                 metadata are lost), or repeat the recovery with --gone for those that are permanently lost",
                nodes.join(", ")
            )));
        }
        let map = self.checks.maps.current();
        let is_waiting = |group: &&weft_types::PgRecord| group.primary.is_none() || group.levelled_epoch != group.epoch;
        if let Some(group) = map.pgs.iter().filter(|group| group.pg.volume == volume).find(is_waiting) {
            return Ok(Some(format!("group {} has no primary yet: see `weft cluster health`", group.pg)));
        }
        let has_mounts = self.read(read::sessions)?.iter().any(|session| session.volume == volume);
        Ok(has_mounts.then(|| "the mounts from before the recovery are being fenced".to_owned()))
    }

    async fn recover(&self, volume: VolumeId) -> Result<(), String> {
        // The leader of an earlier term may have ended this check, and the volume is in use.
        if self.read(recovery::unchecked)?.contains(&volume) {
            let (examination, _) = self.examine(volume).await?;
            self.repair(volume, &examination.repairs).await?;
            self.commit(Step::Checked { volume }).await?;
            let (files, repairs) = (examination.files, examination.repairs.len());
            tracing::info!(%volume, files, repairs, "the volume is checked after the recovery");
        }
        self.checks.obstacles.borrow_mut().remove(&volume);
        Ok(())
    }

    async fn page(&self, pg: PgId, from: Option<ChunkId>) -> Option<Holdings> {
        let map = self.checks.maps.current();
        let group = map.pgs.iter().find(|group| group.pg == pg)?;
        let (primary, epoch) = (group.primary_member()?.node, group.epoch);
        let reply = if primary == self.checks.group.node() {
            self.checks.own_holdings(pg, epoch, from).await
        } else {
            let request = ControlRequest::Admin(AdminRequest::Holdings { pg, epoch, from });
            match self.checks.peers.ask(self.checks.peers.address(primary)?, &request, PAGE_TIMEOUT).await.ok()? {
                ControlReply::Admin(reply) => *reply,
                _ => return None,
            }
        };
        if let AdminReply::Holdings(page) = reply { Some(page) } else { None }
    }

    async fn survey(&self, volume: VolumeId) -> Result<Survey, String> {
        let (map, mut survey) = (self.read(|view| read::cluster_map(view, Some(volume)))?, Survey::default());
        for pg in map.pgs.iter().map(|group| group.pg) {
            let (mut from, mut deadline) = (None, Instant::now() + GROUP_PATIENCE);
            loop {
                match self.page(pg, from).await {
                    Some(page) => {
                        survey.add(&page);
                        let Some(next) = page.next else { break };
                        (from, deadline) = (Some(next), Instant::now() + GROUP_PATIENCE);
                    }
                    None if Instant::now() < deadline => sleep(LOOK).await,
                    None => {
                        let map = self.checks.maps.current();
                        let primary =
                            map.pgs.iter().find(|group| group.pg == pg).and_then(|group| group.primary_member());
                        let node = primary.and_then(|primary| map.nodes.iter().find(|node| node.id == primary.node));
                        let place = node.map(|node| format!(" on node {}", node.name)).unwrap_or_default();
                        return Err(format!(
                            "the primary of group {pg}{place} does not answer: see `weft cluster health`"
                        ));
                    }
                }
            }
        }
        Ok(survey)
    }

    /// With the objects that have no record.
    async fn examine(&self, volume: VolumeId) -> Result<(Examination, Vec<HeldObject>), String> {
        let survey = self.survey(volume).await?;
        // Whatever the groups knew was committed before.
        self.checks.group.current().await.map_err(|error| error.to_string())?;
        let mut examination = self.read(|view| Examination::new(view, volume, survey))?;
        self.in_steps(|view| examination.find_unknown(view)).await?;
        let again = if examination.has_unknown() { self.survey(volume).await? } else { Survey::default() };
        let unknown = examination.confirm(&again);
        self.in_steps(|view| examination.judge(view)).await?;
        Ok((examination, unknown))
    }

    async fn for_administrator(&self, action: &CheckAction) -> Result<CheckReport, ErrorKind> {
        let mut volumes = self.read(|view| read::cluster_map(view, None)).map_err(ErrorKind::Io)?.volumes;
        volumes.retain(|volume| volume.state == VolumeState::Active);
        let mut report = CheckReport::default();
        if let CheckAction::Accept { volume, path } = action {
            let missing = || ErrorKind::Invalid(format!("there is no volume `{volume}`"));
            report.changed =
                self.accept(volumes.iter().find(|known| known.name == *volume).ok_or_else(missing)?, path).await?;
        }
        for volume in &volumes {
            if let Err(why) = self.check_volume(volume, action, &mut report).await {
                report.unchecked.push(UncheckedVolume { volume: volume.name.clone(), why });
            }
        }
        report.findings.sort_by(|a, b| (a.state, &a.volume, &a.path).cmp(&(b.state, &b.volume, &b.path)));
        report.total_findings = report.findings.len() as u64;
        Ok(report)
    }

    /// How many blocked files are at or below the path.
    async fn accept(&self, volume: &VolumeRecord, path: &str) -> Result<u64, ErrorKind> {
        let mut findings = self.findings(volume, &[]).await.map_err(ErrorKind::Io)?;
        findings.retain(|finding| std::path::Path::new(&finding.path).starts_with(path));
        if findings.is_empty() {
            return Err(ErrorKind::Invalid(format!("the check has named no file at or below {}{path}", volume.name)));
        }
        // While the check after a recovery runs, its notes tell a new leader what is done.
        if self.read(recovery::unchecked).map_err(ErrorKind::Io)?.contains(&volume.id) {
            return Err(ErrorKind::Busy(format!("volume {} is not checked yet", volume.name)));
        }
        for findings in findings.chunks(FINDINGS_PER_REPLY) {
            let inodes = findings.iter().filter_map(|finding| finding.inode).collect();
            self.commit(Step::Accept { volume: volume.id, inodes }).await.map_err(ErrorKind::Io)?;
        }
        Ok(findings.iter().filter(|finding| finding.state == FindingState::Blocked).count() as u64)
    }

    async fn check_volume(
        &self,
        volume: &VolumeRecord,
        action: &CheckAction,
        report: &mut CheckReport,
    ) -> Result<(), String> {
        if self.read(recovery::unchecked)?.contains(&volume.id) {
            let obstacle = self.awaited(volume.id)?.or_else(|| self.checks.obstacles.borrow().get(&volume.id).cloned());
            return Err(obstacle.unwrap_or_else(|| "the check after the recovery is running".to_owned()));
        }
        if let Some(pg) = self.checks.maps.current().forced.iter().find(|pg| pg.volume == volume.id) {
            return Err(format!("the forced replica of group {pg} is still catching up on deletions"));
        }
        let (mut examination, mut unknown) = self.examine(volume.id).await?;
        let repairs = match action {
            CheckAction::Repair => std::mem::take(&mut examination.repairs),
            CheckAction::Free => unknown.iter().map(|held| Repair::Free(held.object)).collect(),
            CheckAction::Report | CheckAction::Accept { .. } => Vec::new(),
        };
        if !repairs.is_empty() {
            self.repair(volume.id, &repairs).await?;
            report.changed += repairs.len() as u64;
            (examination, unknown) = self.examine(volume.id).await?;
        }
        report.files += examination.files;
        report.findings.append(&mut self.findings(volume, &examination.repairs).await?);
        report.findings.extend(unknown.iter().map(|held| CheckFinding {
            volume: volume.name.clone(),
            path: String::new(),
            inode: None,
            object: held.object,
            size_bytes: held.end_bytes,
            kind: FindingKind::Unnamed,
            state: FindingState::Found,
        }));
        Ok(())
    }

    /// Of the files that have a note, and of those for which there is a repair.
    async fn findings(&self, volume: &VolumeRecord, repairs: &[Repair]) -> Result<Vec<CheckFinding>, String> {
        let mut list = NoteList::new(volume.id);
        self.in_steps(|view| list.step(view)).await?;
        let mut of_files = BTreeMap::new();
        for (note, file) in &list.notes {
            of_files.insert(note.inode, (file.object, file.size_bytes, note.kind, note.kind.state()));
        }
        for repair in repairs {
            if let Repair::File(repair) = repair
                && let Some(kind) = repair.kind
                && of_files.get(&repair.inode).is_none_or(|(.., state)| *state == FindingState::Repaired)
            {
                of_files.insert(repair.inode, (repair.object, repair.size_bytes, kind, FindingState::Found));
            }
        }
        let mut paths = Paths::new(volume.id, of_files.keys().copied().collect::<BTreeSet<_>>());
        self.in_steps(|view| paths.step(view)).await?;
        let findings = of_files.into_iter().map(|(inode, (object, size_bytes, kind, state))| {
            let (volume, path) = (volume.name.clone(), paths.of(inode));
            CheckFinding { volume, path, inode: Some(inode), object, size_bytes, kind, state }
        });
        Ok(findings.collect())
    }
}
