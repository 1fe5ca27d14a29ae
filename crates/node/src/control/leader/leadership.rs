//! Metadata leadership: runs `weft_meta::leader::Leader`, carries out its actions, and commits and reads on behalf of requests.
//!
//! Guarantees: this node leads only after a quorum round and with the facts of everything committed before (design 3); the
//! machine knows of every map change before any reply that could rely on it; every ticket is answered or dropped.
//! Must not know: why the machine asks for an action.

use super::extents::Extents;
use super::fenced_mounts::FencedMounts;
use super::name_leases::NameLeases;
use super::repeats::Repeats;
use super::replies::{self, unreadable};
use crate::bridge::{ReclaimTo, ToData};
use crate::control::cluster::maps::Maps;
use crate::control::cluster::peers::Peers;
use crate::control::data_link::DataLink;
use crate::control::exit::{Exit, ExitSignal};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{broadcast, oneshot};
use weft_local::clock::{boot_time, until_multiple_of};
use weft_meta::leader::{Leader, LeaderAction, LeaderEvent, LeaderStatus, Patience, Reclaimed, RoundId, Ticket};
use weft_meta::records::ReclaimItem;
use weft_meta::{Command, CommandReply, StateError, read, replay};
use weft_proto::admin::PendingRebuild;
use weft_proto::control::ControlReply;
use weft_raft::{Changes, GroupError, MetaGroup, StateView};
use weft_types::limits::{HEARTBEAT_INTERVAL, TIDY_TIMEOUT};
use weft_types::{ErrorKind, EventKind, SessionId};

/// Precision of the leader's decisions while somebody is silent. Otherwise it ticks on the common beat, when the thread wakes anyway.
const ALERT_TICK: Duration = HEARTBEAT_INTERVAL.checked_div(2).expect("two is not zero");
/// The heartbeats of one beat come within this time, where the clocks of the nodes agree.
const GATHERING: Duration = Duration::from_millis(4);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A deletion over all placement groups of a volume; the leader machine tries again.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// Sessions that are asked for a sign of life and not read yet by a watch; one that missed some gives a sign too many.
const SIGNS_QUEUED: usize = 64;

pub(crate) struct Leadership {
    machine: RefCell<Leader>,
    /// The term in which this node leads.
    term: Cell<Option<u64>>,
    /// When that term began.
    began: Cell<weft_types::BootTime>,
    is_freeing_space: Cell<bool>,
    /// What the machine's facts are of.
    seen: Cell<Changes>,
    tickets: RefCell<BTreeMap<Ticket, oneshot::Sender<ControlReply>>>,
    last_ticket: Cell<u64>,
    /// Heartbeats that the machine has yet to get.
    gathered: RefCell<Vec<LeaderEvent>>,
    /// Reset when a term begins or ends.
    name_leases: RefCell<NameLeases>,
    fenced_mounts: RefCell<FencedMounts>,
    signs: broadcast::Sender<SessionId>,
    repeats: Repeats,
    extents: Extents,
    group: MetaGroup,
    peers: Rc<Peers>,
    maps: Rc<Maps>,
    data: Rc<DataLink>,
    exit: Rc<ExitSignal>,
}

impl Leadership {
    pub(crate) fn new(
        extents: Extents,
        group: MetaGroup,
        peers: Rc<Peers>,
        maps: Rc<Maps>,
        data: Rc<DataLink>,
        exit: Rc<ExitSignal>,
    ) -> Self {
        Self {
            machine: RefCell::default(),
            began: Cell::new(boot_time()),
            is_freeing_space: Cell::new(false),
            term: Cell::new(None),
            seen: Cell::default(),
            tickets: RefCell::default(),
            last_ticket: Cell::new(0),
            gathered: RefCell::default(),
            name_leases: RefCell::default(),
            fenced_mounts: RefCell::default(),
            signs: broadcast::Sender::new(SIGNS_QUEUED),
            repeats: Repeats::default(),
            extents,
            group,
            peers,
            maps,
            data,
            exit,
        }
    }

    pub(crate) fn fenced_mounts(&self) -> std::cell::RefMut<'_, FencedMounts> {
        self.fenced_mounts.borrow_mut()
    }

    pub(crate) fn is_leading(&self) -> bool {
        self.term.get().is_some()
    }

    pub(crate) fn leads_in(&self, term: u64) -> bool {
        self.term.get() == Some(term)
    }

    pub(crate) fn status(&self) -> LeaderStatus {
        self.machine.borrow().status(boot_time())
    }

    pub(crate) fn disk_space(&self) -> weft_meta::balance::DiskSpace {
        self.machine.borrow().disk_space(boot_time())
    }

    /// Where the writes to a file end in the placement groups. `None` when some group did not answer.
    pub(crate) async fn highest_end(&self, file: &weft_meta::records::SizeRecovery) -> Option<u64> {
        self.extents.highest_end(&self.maps.current(), file).await
    }

    pub(crate) fn earlier_mounts(&self) -> BTreeSet<SessionId> {
        self.machine.borrow().earlier_mounts(boot_time())
    }

    pub(crate) fn pending_rebuilds(&self) -> Vec<PendingRebuild> {
        self.machine.borrow().pending_rebuilds(boot_time())
    }

    pub(crate) fn frees_space(&self, volume: weft_types::VolumeId) -> bool {
        self.machine.borrow().frees_space(volume, boot_time())
    }

    pub(crate) fn sickness(&self) -> weft_proto::sickness::SicknessReport {
        self.machine.borrow().sickness(boot_time(), weft_local::clock::wall_clock().seconds)
    }

    pub(crate) fn name_leases(&self) -> &RefCell<NameLeases> {
        &self.name_leases
    }

    /// Sessions that the machine wants a sign of life from. The watch of such a session ends:
    /// if its client is alive, it watches again at once.
    pub(crate) fn signs_wanted(&self) -> broadcast::Receiver<SessionId> {
        self.signs.subscribe()
    }

    /// Asks the machine something that it answers later. `None`: it will not answer.
    pub(crate) async fn ask(self: &Rc<Self>, event: impl FnOnce(Ticket) -> LeaderEvent) -> Option<ControlReply> {
        if !self.is_leading() {
            return Some(self.not_leader());
        }
        let (ticket, answer) = self.next_ticket();
        self.step(event(ticket));
        answer.await.ok()
    }

    /// As `ask`, together with the other heartbeats of this beat. To hear one later only makes its lease seem longer here.
    pub(crate) async fn heartbeat(self: &Rc<Self>, event: impl FnOnce(Ticket) -> LeaderEvent) -> Option<ControlReply> {
        if !self.is_leading() {
            return Some(self.not_leader());
        }
        let (ticket, answer) = self.next_ticket();
        if self.gathered.borrow().is_empty() {
            weft_transport::spawn_local(Rc::clone(self).step_gathered());
        }
        self.gathered.borrow_mut().push(event(ticket));
        answer.await.ok()
    }

    fn next_ticket(&self) -> (Ticket, oneshot::Receiver<ControlReply>) {
        let ticket = Ticket(self.last_ticket.get() + 1);
        self.last_ticket.set(ticket.0);
        let (reply, answer) = oneshot::channel();
        self.tickets.borrow_mut().insert(ticket, reply);
        (ticket, answer)
    }

    pub(crate) fn step(self: &Rc<Self>, event: LeaderEvent) {
        let actions = self.machine.borrow_mut().step(event, boot_time());
        for action in actions {
            self.carry_out(action);
        }
    }

    /// Brings the machine up to what is applied. Called before anything is answered from newer state.
    pub(crate) fn on_applied(self: &Rc<Self>) {
        let now = *self.group.changes().borrow();
        let wanted = self.group.take_wanted_sessions();
        if !self.is_leading() {
            return;
        }
        if self.seen.get() != now {
            match self.group.read(|view| read::facts(view)) {
                Ok(facts) => {
                    self.seen.set(now);
                    self.step(LeaderEvent::Applied { facts });
                }
                Err(error) => return self.exit.end(Exit::NeedsAPerson(error.to_string())),
            }
        }
        for session in wanted {
            self.step(LeaderEvent::SessionWanted { session });
        }
    }

    /// Of a node that leads.
    pub(crate) fn has_led_for(&self) -> Duration {
        boot_time().since(self.began.get())
    }

    fn answer(&self, ticket: Ticket, reply: ControlReply) {
        if let Some(waiting) = self.tickets.borrow_mut().remove(&ticket) {
            // The caller may have gone.
            drop(waiting.send(reply));
        }
    }

    fn carry_out(self: &Rc<Self>, action: LeaderAction) {
        match action {
            LeaderAction::StartQuorumRound { round } => self.start_round(round),
            LeaderAction::AnswerHeartbeat { ticket, map_version, .. } => {
                self.answer(ticket, ControlReply::HeartbeatAnswer { map_version });
            }
            LeaderAction::AnswerSession { ticket, map_version, .. } => {
                self.answer(ticket, ControlReply::SessionAlive { map_version });
            }
            LeaderAction::Refuse { ticket, why } => self.answer(ticket, ControlReply::Refused(why)),
            LeaderAction::AskForSign { session } => {
                // It fails when no session is watching.
                let _ = self.signs.send(session);
            }
            LeaderAction::Drop { ticket } => drop(self.tickets.borrow_mut().remove(&ticket)),
            LeaderAction::Propose(command) => self.propose(command),
            LeaderAction::ProposeFor { ticket, command } => self.propose_for(ticket, command),
            LeaderAction::StartReclaim(item) => self.start_reclaim(item),
            LeaderAction::FreeSpace(_) if self.is_freeing_space.replace(true) => {}
            LeaderAction::FreeSpace(wanted) => {
                let leader = Rc::clone(self);
                weft_transport::spawn_local(async move {
                    super::trash_space::free(&leader, (&leader.group, &leader.maps, &leader.extents), wanted).await;
                    leader.is_freeing_space.set(false);
                });
            }
            LeaderAction::RecoverSize(recovery) => {
                let leader = Rc::clone(self);
                weft_transport::spawn_local(async move {
                    let end_bytes = leader.extents.highest_end(&leader.maps.current(), &recovery).await;
                    leader.step(LeaderEvent::SizeCollected { recovery, end_bytes });
                });
            }
        }
    }

    fn begin(self: &Rc<Self>, term: u64) {
        let seen = *self.group.changes().borrow();
        match self.group.read(|view| read::facts(view)) {
            Ok(facts) => {
                tracing::info!(term, "this node leads the metadata group");
                self.seen.set(seen);
                self.term.set(Some(term));
                self.began.set(boot_time());
                self.name_leases.replace(NameLeases::new(term, boot_time()));
                self.step(LeaderEvent::BecameLeader { facts });
            }
            Err(error) => self.exit.end(Exit::NeedsAPerson(error.to_string())),
        }
    }

    fn lose(self: &Rc<Self>) {
        tracing::info!(term = ?self.term.get(), "this node does not lead any more");
        self.term.set(None);
        self.name_leases.take();
        self.fenced_mounts.take();
        self.gathered.take();
        self.step(LeaderEvent::LostLeadership);
        let waiting = std::mem::take(&mut *self.tickets.borrow_mut());
        for reply in waiting.into_values() {
            drop(reply.send(self.not_leader()));
        }
    }

    async fn step_gathered(self: Rc<Self>) {
        tokio::time::sleep(GATHERING).await;
        let actions = self.machine.borrow_mut().step_together(self.gathered.take(), boot_time());
        for action in actions {
            self.carry_out(action);
        }
    }

    /// Begins to lead after an election that this node won, ends when it is over.
    pub(crate) async fn follow_leadership(self: Rc<Self>) {
        let mut status = self.group.watch_status();
        loop {
            let now = status.borrow_and_update().clone();
            if let Some(why) = now.failed {
                return self.exit.end(Exit::Restart(format!("Raft has ended: {why}")));
            }
            let leads = now.role == weft_raft::GroupRole::Leader;
            if self.term.get().is_some_and(|term| !leads || term != now.term) {
                self.lose();
            }
            if leads && !self.is_leading() {
                // Everything that was committed before is applied after this.
                let confirmed = self.group.linearizable().await.is_ok() && self.leave_old_levels().await;
                let still = self.group.status();
                if confirmed && still.is_leader() && still.term == now.term {
                    self.begin(now.term);
                } else {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                continue;
            }
            if status.changed().await.is_err() {
                return;
            }
        }
    }

    /// Whether the cluster has the lowest feature level that this release serves. Metadata of an older release are raised to it.
    async fn leave_old_levels(&self) -> bool {
        match self.group.read(|view| replay::raise_to_oldest_peer(view)) {
            Ok(None) => true,
            Ok(Some(raise)) => {
                let reply = self.group.propose(raise).await;
                tracing::info!(
                    ?reply,
                    "the metadata are of a release before 0.4.0, and are raised to its feature level"
                );
                matches!(reply, Ok(CommandReply::Done))
            }
            Err(error) => {
                self.exit.end(Exit::NeedsAPerson(error.to_string()));
                false
            }
        }
    }

    pub(crate) async fn tick(self: Rc<Self>) {
        loop {
            let is_alert = self.machine.borrow().misses_somebody(boot_time());
            tokio::time::sleep(until_multiple_of(if is_alert { ALERT_TICK } else { HEARTBEAT_INTERVAL })).await;
            if self.is_leading() {
                let patience = Patience::new(self.group.commit_allowance(), crate::overload::is_overloaded());
                self.machine.borrow_mut().set_patience(patience);
                self.step(LeaderEvent::Tick);
            } else {
                until_elected(&self.group).await;
            }
        }
    }

    fn start_round(self: &Rc<Self>, round: RoundId) {
        let Some(term) = self.term.get() else { return };
        let leader = Rc::clone(self);
        weft_transport::spawn_local(async move {
            let event = match leader.group.confirm_lead(term).await {
                Ok(()) => {
                    // An answer names the newest version: a change that was answered to anybody is in it.
                    leader.on_applied();
                    LeaderEvent::QuorumRoundDone { round }
                }
                Err(error) => {
                    tracing::debug!(%error, "a quorum round failed");
                    LeaderEvent::QuorumRoundFailed { round }
                }
            };
            leader.step(event);
        });
    }

    fn propose(self: &Rc<Self>, command: Command) {
        let Some(waiting) = self.repeats.admit(&command, self.group.slowness()) else { return };
        if let Command::StrikeSession { session } = command
            && let Ok(Some(record)) = self.group.read(|view| read::session(view, session))
            && let Ok(locks) = self.group.read(|view| weft_meta::locks::list(view, Some(record.volume)))
        {
            self.fenced_mounts().evicting(session, &locks, boot_time());
        }
        let leader = Rc::clone(self);
        weft_transport::spawn_local(async move {
            let _waiting = waiting;
            let (shown, silence) = (format!("{command:?}"), leader.word_of_silence(&command));
            match leader.commit(command).await {
                Ok(CommandReply::Refused(why)) => tracing::debug!(command = %shown, %why, "a proposal had no effect"),
                Ok(CommandReply::SetRefused(why)) => {
                    tracing::debug!(command = %shown, %why, "a proposal had no effect")
                }
                Ok(_) => {
                    if let Some((kind, what)) = silence
                        && let Err(error) =
                            leader.commit(Command::Event { node: leader.group.node(), kind, what }).await
                    {
                        tracing::debug!(%error, "an event was not recorded");
                    }
                }
                // The machine proposes again what is still due.
                Err(error) => tracing::debug!(command = %shown, %error, "a proposal was not committed"),
            }
        });
    }

    /// For `weft events`: why a silent host loses what it has, and how long it took until others could have it.
    fn word_of_silence(&self, command: &Command) -> Option<(EventKind, String)> {
        let (Command::StrikeSession { session } | Command::FenceComplete { session, .. }) = command else {
            return None;
        };
        let silent_ms = *self.status().silent_sessions.get(session)?;
        let host = self.group.read(|view| read::session(view, *session)).ok()??.host;
        let seconds = format!("{}.{} s", silent_ms / 1000, silent_ms % 1000 / 100);
        Some(match command {
            Command::StrikeSession { .. } => (
                EventKind::SessionUnresponsive,
                format!(
                    "{host} was silent for {seconds}, and another client needs what session {session} holds: the session is fenced"
                ),
            ),
            _ => (
                EventKind::SessionReleased,
                format!("what session {session} of {host} held is released, {seconds} after its last heartbeat"),
            ),
        })
    }

    fn propose_for(self: &Rc<Self>, ticket: Ticket, command: Command) {
        let Some(waiting) = self.repeats.admit(&command, self.group.slowness()) else {
            let why = ErrorKind::Unavailable("the same change is being committed".to_owned());
            return self.answer(ticket, ControlReply::Refused(why));
        };
        let leader = Rc::clone(self);
        weft_transport::spawn_local(async move {
            let reply = leader.change(command).await;
            drop(waiting);
            leader.answer(ticket, reply);
        });
    }

    fn start_reclaim(self: &Rc<Self>, item: ReclaimItem) {
        let leader = Rc::clone(self);
        weft_transport::spawn_local(async move {
            let keep = ReclaimTo::from(item.what);
            let (done, finished) = oneshot::channel();
            leader.data.send(ToData::Reclaim { volume: item.volume, object: item.object, keep, done }).await;
            let longest = if matches!(keep, ReclaimTo::Shown(_)) { TIDY_TIMEOUT } else { RECLAIM_TIMEOUT };
            let outcome = match tokio::time::timeout(longest, finished).await {
                Ok(Ok(Ok(outcome))) => outcome,
                Ok(Ok(Err(why))) => {
                    tracing::debug!(object = %item.object, %why, "a deletion is not finished");
                    Reclaimed::Failed
                }
                Ok(Err(_)) | Err(_) => Reclaimed::Failed,
            };
            let (volume, object, generation) = (item.volume, item.object, item.generation());
            leader.step(LeaderEvent::ReclaimFinished { volume, object, generation, outcome });
        });
    }

    /// Commits a command; the leader machine knows of its effect before the caller does.
    pub(crate) async fn commit(self: &Rc<Self>, command: Command) -> Result<CommandReply, GroupError> {
        let reply = self.group.propose(command).await;
        self.on_applied();
        reply
    }

    /// Commits a command and says what came of it.
    pub(crate) async fn change(self: &Rc<Self>, command: Command) -> ControlReply {
        self.committed(self.commit(command).await)
    }

    /// As [`Self::change`] for a mutation, which `wrap` prepares for the log. A mount retries after 1.5 s, so if each retry waited for a commit of
    /// its own, none would be answered on slow disks (design 3.5).
    pub(crate) async fn mutate(
        self: &Rc<Self>,
        command: Command,
        wrap: impl FnOnce(Command) -> Command,
    ) -> ControlReply {
        let waiting = self.repeats.admit(&command, self.group.slowness());
        if waiting.is_none() {
            self.repeats.until_settled(&command).await;
        }
        match (self.group.read(|view| read::stored_reply(view, &command)), self.term.get()) {
            (Err(error), _) => unreadable(&error),
            (_, None) => self.not_leader(),
            (Ok(Some(reply)), Some(term)) => {
                // The reply may carry a lease on names, which only the present leader can give.
                let confirmed = self.group.confirm_lead(term).await;
                self.on_applied();
                self.committed(confirmed.map(|()| reply))
            }
            (Ok(None), _) if waiting.is_some() => self.change(wrap(command)).await,
            (Ok(None), _) => {
                ControlReply::Refused(ErrorKind::Unavailable("the change has not been made yet".to_owned()))
            }
        }
    }

    /// The answer for a command that was proposed.
    pub(crate) fn committed(&self, result: Result<CommandReply, GroupError>) -> ControlReply {
        match result {
            Ok(reply) => replies::of_command(reply),
            Err(error) => self.unavailable(&error),
        }
    }

    /// Asks the state as it is now, all earlier commits included.
    pub(crate) async fn current<T>(
        self: &Rc<Self>,
        question: impl FnOnce(&StateView<'_>) -> Result<T, StateError>,
    ) -> Result<T, ControlReply> {
        self.group.current().await.map_err(|error| self.unavailable(&error))?;
        self.on_applied();
        self.group.read(question).map_err(|error| unreadable(&error))
    }

    pub(crate) fn not_leader(&self) -> ControlReply {
        let leader = self.group.status().leader;
        let known = leader.and_then(|(id, address)| Some((id, self.peers.address(id).or(address)?)));
        // Not yet leading although elected, or just deposed: the caller tries again here.
        ControlReply::NotLeader {
            leader: known.filter(|(id, _)| *id != self.group.node() || self.group.status().is_leader()),
        }
    }

    /// No answer of the group: the caller tries again, elsewhere if somebody else leads.
    pub(crate) fn unavailable(&self, error: &GroupError) -> ControlReply {
        match error {
            GroupError::NotLeader { .. } => self.not_leader(),
            GroupError::Refused(why) => ControlReply::Refused(ErrorKind::Refused(why.clone())),
            GroupError::TimedOut { .. } | GroupError::Overloaded | GroupError::Stopped(_) => {
                ControlReply::Refused(ErrorKind::Unavailable(error.to_string()))
            }
        }
    }
}

/// For what only a leader looks after from time to time: an idle follower is not woken for it.
pub(crate) async fn until_elected(group: &MetaGroup) {
    // When Raft has ended, so does the node.
    drop(group.watch_status().wait_for(weft_raft::GroupStatus::is_leader).await);
}
