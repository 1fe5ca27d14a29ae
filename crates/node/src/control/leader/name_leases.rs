//! Which mount has which names in its cache, and whom an answer has to wait for (design 9.1).
//!
//! Guarantees: when a [`Barrier`] is passed, no mount answers from a state before the one in which the barrier was made. It is passed after one
//! lease at the latest. Bounded: inodes and changes of a holder. Must not know: how anybody waits. Node and simulator run it.

use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_meta::namespace::cached::{self, NameChange, Subject};
use weft_meta::{StateError, View, read};
use weft_proto::control::ControlReply;
use weft_proto::names::{Fact, NameLease, NamesVersion, Tenant};
use weft_proto::namespace::{NamespaceReply, Notice};
use weft_types::limits::{MAX_CACHED_INODES, MAX_NAME_CHANGES, NAME_LEASE, NAME_LEASE_MARGIN};
use weft_types::{BootTime, ErrorKind, FileKind, InodeNumber, SessionId, VolumeId};

/// The cache of a mount that asks nothing for so long is not followed any more.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// What one leader knows in one term.
#[derive(Default)]
pub struct NameLeases {
    version: NamesVersion,
    /// The leases that earlier leaders gave are over by then.
    earlier_end: BootTime,
    holders: BTreeMap<SessionId, Holder>,
}

#[derive(Default)]
struct Holder {
    volume: VolumeId,
    since: NamesVersion,
    /// A directory stands for all its names.
    inodes: BTreeSet<InodeNumber>,
    /// Those of them that no other session has had open for writing, and since when (design 15.1).
    unshared: BTreeMap<InodeNumber, NamesVersion>,
    /// What it has not confirmed, with the version of the last change.
    unheard: BTreeMap<Subject, NamesVersion>,
    /// Its last lease: of which version it is, when it ends, and whether it came back.
    granted: NamesVersion,
    lease_end: BootTime,
    has_returned: bool,
    /// It answers from no version before this one.
    confirmed: NamesVersion,
    debt: Debt,
    /// The last debt that somebody waited for, and the last one that the holder was told of.
    recalled: NamesVersion,
    told: NamesVersion,
}

/// A holder may give old answers until it confirms this version, or until this time.
#[derive(Clone, Copy, Default, Debug)]
struct Debt {
    version: NamesVersion,
    end: BootTime,
}

/// A request about the namespace, as far as caches care.
pub struct Asker {
    pub volume: VolumeId,
    pub tenant: Option<Tenant>,
    pub subject: Option<Subject>,
}

impl Asker {
    /// The names in a page of a directory: a tenant that lists them is about to look them up.
    fn listed(&self, reply: &Result<NamespaceReply, ErrorKind>) -> Vec<Subject> {
        let (Some(_), Some(directory), Ok(NamespaceReply::Directory { entries, .. })) =
            (self.tenant, &self.subject, reply)
        else {
            return Vec::new();
        };
        entries.iter().map(|entry| Subject { inode: directory.inode, name: Some(entry.name.clone()) }).collect()
    }
}

/// What one answer waits for.
#[derive(Default, Debug)]
pub struct Barrier {
    debts: Vec<(SessionId, Debt)>,
    earlier_end: BootTime,
}

fn lease_end(now: BootTime) -> BootTime {
    now + NAME_LEASE + NAME_LEASE_MARGIN
}

impl Holder {
    fn owe(&mut self, version: NamesVersion) {
        if !self.has_returned {
            self.debt = Debt { version, end: self.lease_end };
        }
    }

    /// Nobody knows from here on what is old in its cache, so all of it counts as old.
    fn begin_anew(&mut self, version: NamesVersion) {
        self.inodes.clear();
        self.unshared.retain(|_, _| planted(Mutant::UnsharedWhileUnfollowed));
        self.unheard.clear();
        self.since = version;
        self.owe(version);
    }
}

impl NameLeases {
    /// This node begins to lead.
    #[must_use]
    pub fn new(term: u64, now: BootTime) -> Self {
        let earlier_end = if planted(Mutant::ForgetEarlierLeases) { BootTime::ZERO } else { lease_end(now) };
        Self { version: NamesVersion { term, changes: 0 }, earlier_end, holders: BTreeMap::new() }
    }

    /// What was applied since the last call. `None`: anything may have changed.
    pub fn changed(&mut self, changes: Option<&[NameChange]>) {
        if changes.is_some_and(<[_]>::is_empty) {
            return;
        }
        self.version.changes += 1;
        for (session, holder) in &mut self.holders {
            for change in changes.into_iter().flatten() {
                if change.volume == holder.volume && holder.inodes.contains(&change.subject.inode) {
                    holder.unheard.insert(change.subject.clone(), self.version);
                    if change.new_writer.is_some_and(|writer| writer != *session)
                        && !planted(Mutant::OverlookPassingWriter)
                    {
                        holder.unshared.remove(&change.subject.inode);
                    }
                    if change.expected_by != Some(*session) {
                        holder.owe(self.version);
                    }
                }
            }
            if changes.is_none() || holder.unheard.len() > MAX_NAME_CHANGES {
                holder.begin_anew(self.version);
            }
        }
    }

    /// Adds a lease to an answer about the namespace, and says what the answer waits for. [`Self::changed`] has heard of all that is in `view`,
    /// and this node has led at some moment since the request came.
    ///
    /// # Errors
    /// When the state cannot be read.
    pub fn answer(
        &mut self,
        view: &dyn View,
        asker: &Asker,
        reply: ControlReply,
        now: BootTime,
    ) -> Result<(ControlReply, Barrier), StateError> {
        let ControlReply::Namespace(reply) = reply else { return Ok((reply, Barrier::default())) };
        self.holders.retain(|_, holder| now < holder.lease_end + FORGET_AFTER);
        // The lease brings its own tenant up to date.
        let (reply, up_to_date) = match self.grant(view, asker, &asker.listed(&reply), now)? {
            Some(lease) => (ControlReply::Leased { lease, reply }, asker.tenant.map(|tenant| tenant.session)),
            None => (ControlReply::Namespace(reply), None),
        };
        let mut debts = Vec::new();
        for (session, holder) in &mut self.holders {
            let owes = holder.confirmed < holder.debt.version && now < holder.debt.end;
            if owes
                && holder.volume == asker.volume
                && Some(*session) != up_to_date
                && !planted(Mutant::AnswerBeforeRecall)
            {
                holder.recalled = holder.debt.version;
                debts.push((*session, holder.debt));
            }
        }
        Ok((reply, Barrier { debts, earlier_end: self.earlier_end }))
    }

    fn grant(
        &mut self,
        view: &dyn View,
        asker: &Asker,
        listed: &[Subject],
        now: BootTime,
    ) -> Result<Option<NameLease>, StateError> {
        let (Some(Tenant { session, heard }), volume) = (asker.tenant, asker.volume) else { return Ok(None) };
        if !self.holders.contains_key(&session)
            && read::session(view, session)?.is_some_and(|record| record.volume == volume)
        {
            self.version.changes += 1;
            self.holders.insert(session, Holder { volume, since: self.version, ..Holder::default() });
        }
        let Some(holder) = self.holders.get_mut(&session).filter(|holder| holder.volume == volume) else {
            return Ok(None);
        };
        if holder.inodes.len() >= MAX_CACHED_INODES {
            self.version.changes += 1;
            holder.begin_anew(self.version);
        }
        holder.confirmed = holder.confirmed.max(heard);
        holder.unheard.retain(|_, changed| *changed > heard);
        let mut facts = cached::facts(view, volume, holder.unheard.keys().chain(&asker.subject).chain(listed))?;
        let mut alone = Vec::new();
        for fact in &facts {
            match fact {
                Fact::Inode { record, .. } => {
                    let (inode, is_file) = (record.attributes.inode, record.attributes.kind == FileKind::Regular);
                    holder.inodes.insert(inode);
                    if is_file && cached::is_alone(view, volume, session, inode)? {
                        alone.push(Fact::Alone(inode));
                    }
                    if is_file
                        && (cached::has_no_other_writer(view, volume, session, inode)?
                            || planted(Mutant::OverlookOpenWriter))
                    {
                        alone.push(Fact::NoOtherWriter {
                            inode,
                            since: *holder.unshared.entry(inode).or_insert(self.version),
                        });
                    }
                }
                Fact::Gone(inode) => {
                    holder.inodes.remove(inode);
                    holder.unshared.remove(inode);
                }
                Fact::Name { .. } | Fact::Alone(_) | Fact::NoOtherWriter { .. } | Fact::Map(_) => {}
            }
        }
        facts.append(&mut alone);
        facts.push(Fact::Map(read::map_version(view)?));
        if planted(Mutant::TellChangesOnce) {
            holder.unheard.clear();
        }
        (holder.granted, holder.lease_end, holder.has_returned) = (self.version, lease_end(now), false);
        Ok(Some(NameLease { since: holder.since, version: self.version, facts }))
    }

    /// Until when an answer waits, unless a holder is heard before. `None`: it may go.
    #[must_use]
    pub fn waits_until(&self, barrier: &Barrier, now: BootTime) -> Option<BootTime> {
        let is_open = |(session, debt): &&(SessionId, Debt)| {
            self.holders.get(session).is_none_or(|holder| holder.confirmed < debt.version)
        };
        let end = barrier.debts.iter().filter(is_open).map(|(_, debt)| debt.end).fold(barrier.earlier_end, Ord::max);
        (now < end).then_some(end)
    }

    /// What a session that watches has to hear. It is told once: if that is lost, its lease ends by itself.
    pub fn news(&mut self, session: SessionId) -> Option<Notice> {
        let holder = self.holders.get_mut(&session).filter(|holder| holder.told < holder.recalled)?;
        holder.told = holder.recalled;
        Some(Notice::NamesRecalled { version: holder.told })
    }

    /// The answer to that. A host that only looked once is not asked again at each further change.
    pub fn returned(&mut self, session: SessionId, version: NamesVersion) {
        if let Some(holder) = self.holders.get_mut(&session) {
            holder.confirmed = holder.confirmed.max(version);
            holder.has_returned |= holder.granted < version || planted(Mutant::ReturnLaterLease);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    const NOW: BootTime = BootTime::from_millis(10_000);

    #[test]
    fn a_new_leader_answers_only_after_the_leases_of_the_earlier_one_have_ended() {
        let waits_until = |mutant| {
            plant(mutant);
            let leases = NameLeases::new(2, NOW);
            leases.waits_until(&Barrier { debts: Vec::new(), earlier_end: leases.earlier_end }, NOW)
        };
        assert!(waits_until(None) > Some(NOW + NAME_LEASE));
        assert_eq!(waits_until(Some(Mutant::ForgetEarlierLeases)), None);
    }

    #[test]
    fn a_late_answer_to_a_recall_does_not_end_a_later_lease() {
        let next_change_waits = |mutant| {
            plant(mutant);
            let (session, version) = (SessionId(1), |changes| NamesVersion { term: 1, changes });
            let mut leases = NameLeases::new(1, BootTime::ZERO);
            // The mount was recalled at version 3, and got a new lease at version 5 before its answer arrives.
            leases.version = version(5);
            leases
                .holders
                .insert(session, Holder { granted: version(5), lease_end: lease_end(NOW), ..Holder::default() });
            leases.returned(session, version(3));
            leases.changed(None);
            let debts = vec![(session, leases.holders[&session].debt)];
            leases.waits_until(&Barrier { debts, earlier_end: BootTime::ZERO }, NOW).is_some()
        };
        assert!(next_change_waits(None));
        assert!(!next_change_waits(Some(Mutant::ReturnLaterLease)), "the planted bug has no effect");
    }
}
