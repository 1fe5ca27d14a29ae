//! Entries that the primary sends.
//!
//! Owns: the first entry that found no room here. Guarantees: what is taken follows our log without a gap, verifies, and finds
//! room in the journal. Must not know: who leads, and how it is told what was taken.

use crate::actions::{Action, Report};
use crate::core::Context;
use crate::entries::{ENTRY_COST_BYTES, verifies};
use crate::mutants::{Mutant, planted};
use crate::tuning::{APPEND_PART_BYTES, SETTLE_BELOW_BYTES};
use bytes::Bytes;
use std::sync::Arc;
use weft_proto::replication::{Append, Resend};
use weft_types::{DiskId, Entry, LogPosition};

#[derive(Default)]
pub(super) struct Intake {
    /// We take part as a resync's target that nobody believes in yet, so our log is nobody's: what it holds may be settled
    /// here (decision 0021). Over with the dedupe table, behind which we are a candidate.
    pub settles: bool,
    /// The first entry that we had no room for, without its data. Until it finds room nothing after it is asked for.
    declined: Option<Arc<Entry>>,
}

impl Intake {
    /// Appends what follows our log. Returns what is asked of the primary.
    pub fn take(&mut self, cx: &mut Context<'_>, append: &Append, from: DiskId) -> Resend {
        let had = append.entries.partition_point(|e| e.header.position.sequence <= cx.core.log_end.sequence);
        let new = &append.entries[had..];
        let (takes, mut resend) = self.how_many(cx, new);
        let (mut part, mut part_bytes, mut taken_bytes) = (Vec::with_capacity(new.len()), 0, 0);
        for (at, entry) in new.iter().enumerate() {
            let header = &entry.header;
            if at >= takes {
                // No progress is told, so we leave the set when it takes long (design 5.3).
                self.decline(entry);
                resend = Resend::No;
                break;
            }
            if !follows_and_verifies(cx, entry, from) {
                resend = Resend::FromEnd;
                break;
            }
            cx.core.log_end = header.position;
            resend = Resend::No;
            part.push(Arc::clone(entry));
            part_bytes += entry.data.len() + ENTRY_COST_BYTES;
            if part_bytes >= APPEND_PART_BYTES && !planted(Mutant::AppendInOnePiece) {
                cx.act(Action::Append(std::mem::take(&mut part)));
                taken_bytes += part_bytes;
                part_bytes = 0;
                self.commit(cx, append.committed, taken_bytes);
            }
        }
        if !part.is_empty() {
            cx.act(Action::Append(part));
        }
        self.commit(cx, append.committed, taken_bytes + part_bytes);
        resend
    }

    /// How many of these entries are taken, and what is asked of the primary when none of them follows our log.
    ///
    /// A journal that is full of what no checkpoint may free yet, or whose disk is full too, would refuse an append, which costs
    /// the replica its place: such entries are left to be sent again (decision 0021).
    fn how_many(&mut self, cx: &Context<'_>, new: &[Arc<Entry>]) -> (usize, Resend) {
        let any = planted(Mutant::TakeIntoFullJournal);
        let fit = |entries: &[Arc<Entry>]| if any { entries.len() } else { cx.view.journal_takes(entries) };
        match self.declined.take() {
            None => (fit(new), Resend::No),
            Some(first) if fit(std::slice::from_ref(&first)) == 0 => {
                self.declined = Some(first);
                (0, Resend::No)
            }
            // There is room: we want what we declined.
            Some(_) => (fit(new), Resend::FromEnd),
        }
    }

    fn decline(&mut self, entry: &Entry) {
        let without_data = || Arc::new(Entry { header: entry.header.clone(), data: Bytes::new() });
        self.declined.get_or_insert_with(without_data);
    }

    /// Tells the store what is never cut again.
    ///
    /// A resync's target that is short of room in its journal settles what it holds by itself. Its log is nobody's: should
    /// another primary not have these entries, the log is begun anew, and what they changed is compared (decision 0021).
    fn commit(&self, cx: &mut Context<'_>, committed: LogPosition, taken_bytes: usize) {
        let settles = cx.core.saved.complete_to.is_some()
            && self.settles
            && cx.view.journal_room_bytes() < SETTLE_BELOW_BYTES + taken_bytes as u64
            && !planted(Mutant::CopiesAwaitCommitment);
        let end = cx.core.log_end;
        cx.set_committed(if settles { end } else { committed.min(end) });
    }
}

fn follows_and_verifies(cx: &mut Context<'_>, entry: &Entry, from: DiskId) -> bool {
    // design 5.2: contiguous, or not at all.
    if entry.header.previous != cx.core.log_end && !planted(Mutant::AcceptGap) {
        return false;
    }
    let is_damaged = !verifies(cx.core.config.pg.volume, entry) && !planted(Mutant::UnverifiedAppend);
    if is_damaged {
        cx.report(Report::DamagedOnTheWay { from });
    }
    !is_damaged
}
