//! Leases of sessions: when one has lapsed, when it is struck, when its fence is complete (design 4.4).

use super::events::Facts;
use super::holders::{Presence, SIGN_COUNTS};
use super::nodes::NodeLeases;
use super::patience::Patience;
use super::proposals::{Proposer, Topic};
use crate::command::Command;
use crate::kept::{Deleter, Keeper};
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_types::limits::{
    DELETED_FILE_PATIENCE, GUEST_HOST_PATIENCE, LEASE_MARGIN, RECALL_DEADLINE, SESSION_ABANDONED, SESSION_SILENT_AFTER,
    SESSION_TTL,
};
use weft_types::{BootTime, SessionId, VolumeId};

#[derive(Clone, Copy, Debug)]
struct SessionLease {
    ttl: Duration,
    /// Receipt of the last heartbeat that was answered, later by as long as nobody could be answered since.
    answered: BootTime,
    /// Receipt of its last sign of life, answered or not.
    heard: Option<BootTime>,
    /// Somebody asked for what it holds since it was last answered.
    wanted: bool,
    /// Its host has protected VMs whose grace time is not over (design 14).
    spared_until: BootTime,
    evicted: bool,
    /// Its strike was proposed; it is never answered again.
    condemned: bool,
    struck: bool,
}

/// How long a session has had for what it owes.
#[derive(Clone, Copy, Debug)]
struct Owed {
    /// Since when this leader knows of it, later by as long as another session has held it up.
    since: BootTime,
    /// Another session holds it up since then (decision 0014).
    held_up_since: Option<BootTime>,
}

impl SessionLease {
    fn has_lapsed(&self, now: BootTime, patience: Patience) -> bool {
        now.since(self.answered) >= self.ttl + LEASE_MARGIN + patience.silent || planted(Mutant::StrikeWanted)
    }

    /// Whether another session needs what this one holds, and no grace time protects it.
    fn is_in_the_way(&self, now: BootTime, holds_needed_space: bool) -> bool {
        let is_spared = now < self.spared_until && !planted(Mutant::StrikeSpared);
        self.wanted && !is_spared || holds_needed_space && (!is_spared || planted(Mutant::DeletedFileEndsGrace))
    }
}

impl Owed {
    /// What is held up now was not before, or the other way round, or nothing has changed.
    fn follow(mut self, held_up: bool, now: BootTime) -> Self {
        match self.held_up_since {
            None if held_up => self.held_up_since = Some(now),
            Some(from) if !held_up => {
                self.since = self.since + now.since(from);
                self.held_up_since = None;
            }
            _ => {}
        }
        self
    }

    /// Nobody is blamed for what somebody else holds up: that one is struck first, and leaves the time that is left.
    fn is_overdue(&self, now: BootTime, patience: Patience) -> bool {
        self.held_up_since.is_none() && now.since(self.since) >= RECALL_DEADLINE + patience.lagging
    }
}

#[derive(Debug)]
pub(super) struct SessionLeases {
    leases: BTreeMap<SessionId, SessionLease>,
    /// What sessions owe, by the debt's number.
    debts: BTreeMap<(SessionId, u64), Owed>,
    /// Deleted files that sessions have open, file by file.
    keepers: Vec<Keeper>,
    keepers_with_guests: BTreeSet<SessionId>,
    /// When a write last found no room in a volume.
    full: BTreeMap<VolumeId, BootTime>,
    /// Highest id known; one above was opened by a command that is not in the facts yet.
    highest: SessionId,
}

#[derive(Debug)]
pub(super) enum NoAnswer {
    Silence,
    Fenced,
}

impl SessionLeases {
    /// A new leader waits a whole TTL before it calls a session lapsed (attack new-leader-haste).
    pub fn begin(facts: &Facts, now: BootTime) -> Self {
        let mut leases = Self {
            leases: BTreeMap::new(),
            debts: BTreeMap::new(),
            keepers: Vec::new(),
            keepers_with_guests: BTreeSet::new(),
            full: BTreeMap::new(),
            highest: SessionId(0),
        };
        leases.sync(facts, if planted(Mutant::HastyLeader) { BootTime::ZERO } else { now });
        leases
    }

    pub fn sync(&mut self, facts: &Facts, now: BootTime) {
        let known: BTreeMap<SessionId, (bool, Duration)> =
            facts.sessions.iter().map(|s| (s.session, (s.struck_since.is_some(), s.ttl))).collect();
        self.leases.retain(|session, _| known.contains_key(session));
        for (session, (struck, ttl)) in known {
            self.highest = self.highest.max(session);
            let fresh = SessionLease {
                ttl,
                answered: now,
                heard: None,
                wanted: false,
                spared_until: BootTime::ZERO,
                evicted: false,
                condemned: false,
                struck,
            };
            self.leases.entry(session).or_insert(fresh).struck = struck;
        }
        let held_up = if planted(Mutant::BlameWhoIsHeldUp) { BTreeSet::new() } else { facts.held_up() };
        let debts = facts.debts.iter().map(|debt| {
            let key = (debt.session, debt.number);
            let owed = self.debts.get(&key).copied().unwrap_or(Owed { since: now, held_up_since: None });
            (key, owed.follow(held_up.contains(&key), now))
        });
        self.debts = debts.collect();
        self.keepers.clone_from(&facts.keepers);
        self.keepers_with_guests.clone_from(&facts.keepers_with_guests);
    }

    /// A write found no room: what silent sessions keep of deleted files is wanted, for a while.
    pub fn want_room(&mut self, volume: VolumeId, now: BootTime) {
        self.full.insert(volume, now);
    }

    /// Sessions that were not heard of for a while, and for how many milliseconds.
    pub fn silent(&self, now: BootTime) -> BTreeMap<SessionId, u64> {
        let silence = |lease: &SessionLease| now.since(lease.heard.map_or(lease.answered, |at| at.max(lease.answered)));
        let silent = self.leases.iter().map(|(session, lease)| (*session, silence(lease)));
        let silent = silent.filter(|(_, silence)| *silence >= SESSION_SILENT_AFTER);
        silent.map(|(session, silence)| (session, u64::try_from(silence.as_millis()).unwrap_or(u64::MAX))).collect()
    }

    /// Sessions without which a deleted file would be gone: nobody has it open who was heard of lately. A file that its own session
    /// deleted is its own affair, until there is no room (decision 0036).
    fn in_the_way_of_room(&mut self, now: BootTime) -> BTreeSet<SessionId> {
        self.full.retain(|_, at| now.since(*at) < DELETED_FILE_PATIENCE);
        let silent_for = |session| self.leases.get(&session).map(|lease| now.since(lease.answered));
        let mut found = BTreeSet::new();
        for file in self.keepers.chunk_by(|one, next| (one.volume, one.inode) == (next.volume, next.inode)) {
            let full = file.first().is_some_and(|keeper| self.full.contains_key(&keeper.volume));
            let has_guests = file.iter().any(|keeper| self.keepers_with_guests.contains(&keeper.session));
            let patience = match (full, has_guests && !planted(Mutant::DeletedFileEvictsGuests)) {
                (true, _) => SESSION_TTL + LEASE_MARGIN,
                (false, true) => GUEST_HOST_PATIENCE,
                (false, false) => DELETED_FILE_PATIENCE,
            };
            let wanted = full || file.iter().any(|keeper| keeper.deleter == Deleter::Another);
            let all_silent = file.iter().all(|keeper| silent_for(keeper.session).is_none_or(|time| time >= patience));
            if wanted && all_silent {
                found.extend(file.iter().map(|keeper| keeper.session));
            }
        }
        found
    }

    pub fn receive(&self, session: SessionId) -> Result<(), NoAnswer> {
        match self.leases.get(&session) {
            Some(lease) if lease.struck => Err(NoAnswer::Fenced),
            Some(lease) if lease.condemned => Err(NoAnswer::Silence),
            Some(_) => Ok(()),
            None if session > self.highest => Err(NoAnswer::Silence),
            None => Err(NoAnswer::Fenced),
        }
    }

    /// Whether a heartbeat whose round is done is answered.
    pub fn answer(&mut self, session: SessionId, received: BootTime) -> bool {
        match self.leases.get_mut(&session) {
            Some(lease) if !lease.struck && !lease.condemned => {
                lease.answered = lease.answered.max(received);
                // It is alive; who still wants something of it asks again.
                lease.wanted = false;
                true
            }
            _ => false,
        }
    }

    /// For so long up to now nobody could be answered, nor give anything up: that time does not count. It is taken off and nothing begins
    /// anew, or else what a dead session holds would never be free where a round is slow every few seconds.
    pub fn was_deaf(&mut self, now: BootTime, deaf_for: Duration) {
        for lease in self.leases.values_mut() {
            lease.answered =
                if planted(Mutant::SlowRoundRenewsSessions) { now } else { now.min(lease.answered + deaf_for) };
        }
        for owed in self.debts.values_mut() {
            owed.since = now.min(owed.since + deaf_for);
        }
    }

    pub fn want(&mut self, session: SessionId) {
        if let Some(lease) = self.leases.get_mut(&session) {
            lease.wanted = true;
        }
    }

    pub fn spare(&mut self, session: SessionId, until: BootTime) {
        if let Some(lease) = self.leases.get_mut(&session) {
            lease.spared_until = until;
        }
    }

    /// A sign of life. Whether it counts: who is being fenced keeps nothing by it.
    pub fn hear(&mut self, session: SessionId, now: BootTime) -> bool {
        match self.leases.get_mut(&session) {
            Some(lease) if !lease.struck && !lease.condemned => {
                lease.heard = Some(now);
                true
            }
            _ => false,
        }
    }

    pub fn presence(&self, session: SessionId, now: BootTime) -> Presence {
        let Some(lease) = self.leases.get(&session) else { return Presence::Gone };
        let lately = lease.heard.is_some_and(|at| now.since(at) < SIGN_COUNTS);
        if lately && !lease.struck && !lease.condemned || planted(Mutant::BelieveSilentHolder) {
            Presence::Here
        } else {
            Presence::Unknown
        }
    }

    pub fn is_gone(&self, session: SessionId) -> bool {
        !self.leases.contains_key(&session)
    }

    pub fn evict(&mut self, session: SessionId) {
        if let Some(lease) = self.leases.get_mut(&session) {
            lease.evicted = true;
        }
    }

    /// A lapsed session is left alone until somebody asks for what it holds (attack lapsed-not-struck).
    pub fn strike(&mut self, now: BootTime, patience: Patience, propose: &mut Proposer<'_>) {
        let keep_room = self.in_the_way_of_room(now);
        for (session, lease) in self.leases.iter_mut().filter(|(_, lease)| !lease.struck) {
            let silent_for = now.since(lease.answered);
            let mut owed = self.debts.range((*session, 0)..=(*session, u64::MAX)).map(|(_, owed)| owed).peekable();
            let asked = lease.is_in_the_way(now, keep_room.contains(session)) || owed.peek().is_some();
            // A live one that was asked for its cap has had time to give it up (decision 0014).
            lease.condemned |= owed.any(|owed| owed.is_overdue(now, patience)) && !planted(Mutant::NoRecallDeadline);
            let (lapsed, asked) = (lease.has_lapsed(now, patience), asked || planted(Mutant::StrikeLapsed));
            if lease.condemned || lease.evicted || (lapsed && asked) || silent_for >= SESSION_ABANDONED {
                lease.condemned = true;
                propose.propose(Topic::Strike(*session), Command::StrikeSession { session: *session });
            }
        }
    }

    /// A fence is complete when every live node has acknowledged that the session is struck (design 4.3, 4.4).
    pub fn complete_fences(&self, facts: &Facts, nodes: &NodeLeases, propose: &mut Proposer<'_>) {
        for fact in &facts.sessions {
            if let Some(since) = fact.struck_since
                && nodes.acknowledged(since)
            {
                let command = Command::FenceComplete { session: fact.session, since };
                propose.propose(Topic::Fence(fact.session), command);
            }
        }
    }
}
