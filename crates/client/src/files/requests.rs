//! What is asked for a file, whether it is open or not, and what the answers mean.
//!
//! Responsible for: one request at a time, or one question that is asked until it has its answer, in the order that decisions 0013 and
//! 0014 give. Guarantees: nothing is remembered here. Must not know: which files are open.

use crate::core::retry::{pause, timed_out};
use crate::core::{FileKey, Life, Operation, Outcome, Placement};
use crate::mutants::{Mutant, planted};
use crate::session::Session;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest, Readers, ToldSize};
use weft_proto::names::LeasedRequest;
use weft_proto::namespace::{FileRecord, Mutation, NamespaceReply, Query, Room, SizeKnowledge, TimeChange};
use weft_types::limits::GROWTH_PATIENCE;
use weft_types::{ErrorKind, InodeNumber, Lineage, ObjectId, PgId, TruncateGeneration};

/// Whoever waits for another session asks again after this, should a word of it have been lost.
pub const ASK_AGAIN: Duration = Duration::from_millis(500);
/// What an answer may take beyond the time that the leader waits for.
const ANSWER_MARGIN: Duration = Duration::from_millis(500);
/// Between two questions after sessions that do not know of a truncation yet.
const FIRST_TRUNCATION_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_TRUNCATION_PAUSE: Duration = Duration::from_millis(50);

pub fn unexpected(reply: &NamespaceReply) -> ErrorKind {
    ErrorKind::Io(format!("the metadata leader answered with {reply:?}, which was not asked for"))
}

pub fn record_in(reply: NamespaceReply) -> Result<FileRecord, ErrorKind> {
    match reply {
        NamespaceReply::Record(record)
        | NamespaceReply::Opened { record, .. }
        | NamespaceReply::Changed { record, .. } => Ok(record),
        other => Err(unexpected(&other)),
    }
}

pub async fn record_of(session: &impl Session, query: Query) -> Result<FileRecord, ErrorKind> {
    record_in(session.query(query).await?)
}

/// The answer of the session's cache of names, or of the leader, who then fills the cache.
///
/// # Errors
/// As `Session::query`.
pub async fn cached_query(session: &impl Session, query: Query) -> Result<NamespaceReply, ErrorKind> {
    session.check_fence()?;
    if let Some(found) = session.names().borrow().find(&query, session.now()) {
        return found;
    }
    leased_query(session, query).await
}

/// Asks the leader whatever the cache holds, and so renews the lease.
pub async fn leased_query(session: &impl Session, query: Query) -> Result<NamespaceReply, ErrorKind> {
    let names = session.names();
    let asked = names.borrow().asked(session.now());
    let request = names.borrow().request(session.id(), session.volume().id, LeasedRequest::Query(query));
    let reply = session.ask(request).await?;
    names.borrow_mut().answered(asked, reply)
}

/// The record of a file, and what lies below the object that it names.
pub async fn layered_record(session: &impl Session, inode: InodeNumber) -> Result<(FileRecord, Lineage), ErrorKind> {
    match session.query(Query::Lineage { inode }).await? {
        NamespaceReply::Layered { record, lineage } => Ok((record, lineage)),
        other => Err(unexpected(&other)),
    }
}

/// As [`sized_record`], with the size that a reader is shown. No open file may learn its size from it.
pub async fn exact_record(session: &impl Session, inode: InodeNumber) -> Result<FileRecord, ErrorKind> {
    let (mut record, reached_bytes) = sized_record(session, inode).await?;
    record.attributes.size_bytes = record.attributes.size_bytes.max(reached_bytes.unwrap_or(0));
    Ok(record)
}

/// The record with the size as it is now, wherever that is known. Answered within the fence time even if the only one
/// who knows it is dead: then the placement groups are asked (attack stat-dead-holder). If that host runs guests and this session only reads,
/// the host is not fenced. The record then has the committed size, and beside it is how far the writes have reached (design 4.4).
pub async fn sized_record(session: &impl Session, inode: InodeNumber) -> Result<(FileRecord, Option<u64>), ErrorKind> {
    let began = session.now();
    let mut tries = 0u32;
    loop {
        let query = Query::Attributes { inode };
        // The end of a fence is no answer to anybody, so nobody recalls a lease for it.
        let mut record =
            record_in(if tries == 0 { cached_query(session, query).await? } else { session.query(query).await? })?;
        match record.knowledge {
            SizeKnowledge::Exact => return Ok((record, None)),
            SizeKnowledge::Holder { session: holder, .. } if holder == session.id() => return Ok((record, None)),
            SizeKnowledge::Holder { session: holder, .. } => {
                let volume = session.volume().id;
                let request = ControlRequest::AskSize { session: session.id(), volume, inode, holder };
                match session.ask(request).await? {
                    ControlReply::SizeTold(told) if take_word(&mut record, &told) => return Ok((record, None)),
                    ControlReply::SizeReached(told)
                        if (told.object, told.generation) == (record.object, record.generation) =>
                    {
                        return Ok((record, Some(told.size_bytes)));
                    }
                    _ => {}
                }
            }
            SizeKnowledge::Collecting => {}
        }
        let waited = session.now().since(began);
        if session.fail_after().is_some_and(|limit| waited >= limit) {
            return Err(timed_out(waited, "the host that knows the size of the file does not answer"));
        }
        tries = tries.saturating_add(1);
        session.sleep(pause(tries)).await;
    }
}

/// Adds the holder's word to the record; false when the record is older than the word.
fn take_word(record: &mut FileRecord, told: &ToldSize) -> bool {
    let (of, known) = ((told.generation, told.object), (record.generation, record.object));
    if of > known {
        return false;
    }
    if of == known {
        record.attributes.size_bytes = record.attributes.size_bytes.max(told.size_bytes);
        if let Some(written) = told.written {
            record.attributes.modified = record.attributes.modified.max(written);
            record.attributes.changed = record.attributes.changed.max(written);
        }
    }
    // A holder that has not heard of the truncation yet has made nothing longer since.
    true
}

/// Tells the metadata group a size and a time.
pub async fn commit_size(
    session: &impl Session,
    inode: InodeNumber,
    life: Life,
    size_bytes: u64,
    modified: TimeChange,
    room: Room,
) -> Result<(), ErrorKind> {
    let generation = life.generation;
    let mutation = Mutation::CommitSize { inode, generation, size_bytes, modified, room };
    match room {
        Room::Keep => session.mutate(mutation).await.map(drop),
        // It must not take away room that is asked for later.
        Room::GiveBack => session.mutate_to_the_end(mutation).await.map(drop),
    }
}

/// Returns when every other session that has the file open knows that it is so long, or is silent for long; and whether there are any.
///
/// # Errors
/// `Fenced`.
pub async fn tell_growth(session: &impl Session, inode: InodeNumber, told: ToldSize) -> Result<Readers, ErrorKind> {
    let (id, volume, began) = (session.id(), session.volume().id, session.now());
    let mut tries = 0u32;
    loop {
        session.check_fence()?;
        let request = ControlRequest::TellGrowth { session: id, volume, inode, told };
        let reply = tokio::select! {
            biased;
            reply = session.try_once(request, GROWTH_PATIENCE + ANSWER_MARGIN) => reply,
            // A leader that vanished leaves it hanging.
            () = session.leader_moved() => Err("the leader moved".to_owned()),
        };
        match reply {
            Ok(ControlReply::GrowthTold { readers }) => return Ok(readers),
            Ok(other) => {
                tracing::warn!(%inode, ?other, "unexpected answer to a file's new size");
                return Ok(Readers::Others);
            }
            // What was written stays written: the readers look by themselves when they have a leader again.
            Err(_) if session.fail_after().is_some_and(|limit| session.now().since(began) >= limit) => {
                return Ok(Readers::Others);
            }
            Err(_) => {}
        }
        tries = tries.saturating_add(1);
        session.sleep(pause(tries)).await;
    }
}

/// Cuts the object in every placement group, then says so. A client that dies before is followed up by the
/// metadata leader.
pub async fn cut(session: &impl Session, record: &FileRecord, size_bytes: u64) -> Result<(), ErrorKind> {
    let (object, generation) = (record.object, record.generation);
    let inode = record.attributes.inode;
    let answers: Vec<_> = Placement::of(session.volume())
        .groups()
        .map(|pg| session.submit(Some(inode), Operation::Truncate { pg, object, size_bytes, generation }))
        .collect();
    for answer in answers {
        match answer.await {
            // A later truncation was carried out there: it cut at least as surely.
            Ok(_) | Err(ErrorKind::Stale) => {}
            Err(error) => return Err(error),
        }
    }
    session.mutate(Mutation::FinishTruncate { inode, generation }).await.map(drop)
}

/// Waits until every other session that has the file open works under its newest truncate generation, or is fenced.
pub async fn until_truncation_is_known(session: &impl Session, inode: InodeNumber) -> Result<(), ErrorKind> {
    let mut wait = FIRST_TRUNCATION_PAUSE;
    loop {
        match session.query(Query::TruncationUnknownTo { inode }).await? {
            NamespaceReply::Sessions(unknown) if unknown.iter().all(|other| *other == session.id()) => return Ok(()),
            NamespaceReply::Sessions(_) => {}
            other => return Err(unexpected(&other)),
        }
        session.sleep(wait).await;
        wait = (wait * 2).min(LONGEST_TRUNCATION_PAUSE);
    }
}

/// Says that this session does nothing under an earlier generation any more.
pub async fn acknowledge_truncation(
    session: &impl Session,
    inode: InodeNumber,
    generation: TruncateGeneration,
) -> Result<(), ErrorKind> {
    match session.mutate(Mutation::AcknowledgeTruncate { inode, generation }).await {
        Ok(_) | Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Gives up a cap of a file that is not open here (any more).
pub async fn release_unknown_cap(session: &impl Session, inode: InodeNumber) -> Result<(), ErrorKind> {
    let generation = TruncateGeneration(0);
    let mutation = Mutation::ReleaseSizeCap { inode, generation, size_bytes: 0, modified: None };
    match session.mutate_to_the_end(mutation).await {
        Ok(_) | Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Waits for the earlier operations of a file, or of the whole session: also for those whose callers were told that they have
/// timed out.
pub async fn settle(session: &impl Session, file: FileKey) -> Result<(), ErrorKind> {
    session.submit(file, Operation::Settle).await.map(drop)
}

/// Waits for changes of the file that began under an earlier life of its contents.
pub async fn settle_older(session: &impl Session, inode: InodeNumber, life: Life) -> Result<(), ErrorKind> {
    let operation = Operation::SettleOlder { object: life.object, generation: life.generation };
    session.submit(Some(inode), operation).await.map(drop)
}

/// The bytes that an object takes in these placement groups.
pub async fn allocated_in_groups(
    session: &impl Session,
    object: ObjectId,
    lineage: &Lineage,
    groups: Vec<PgId>,
) -> Result<u64, ErrorKind> {
    let lineage = if planted(Mutant::CountTopOnly) { &Lineage::NONE } else { lineage };
    let asked: Vec<_> =
        groups.into_iter().map(|pg| session.submit(None, Operation::ObjectExtent { pg, object }.on(lineage))).collect();
    let mut bytes = 0;
    for answer in asked {
        let Outcome::Extent { allocated_bytes, .. } = answer.await? else {
            return Err(ErrorKind::Io("an extent was answered with something else".into()));
        };
        bytes += allocated_bytes;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{Attributes, FileKind, Timestamp};

    fn record(generation: u64, size_bytes: u64) -> FileRecord {
        let time = Timestamp::default();
        FileRecord {
            attributes: Attributes {
                inode: InodeNumber(5),
                kind: FileKind::Regular,
                size_bytes,
                allocated_bytes: 0,
                mode: 0o644,
                links: 1,
                uid: 0,
                gid: 0,
                device: 0,
                accessed: time,
                modified: time,
                changed: time,
                created: time,
            },
            object: ObjectId(1),
            generation: TruncateGeneration(generation),
            knowledge: SizeKnowledge::Exact,
        }
    }

    fn told(generation: u64, size_bytes: u64) -> ToldSize {
        ToldSize { object: ObjectId(1), generation: TruncateGeneration(generation), size_bytes, written: None }
    }

    #[test]
    fn the_holders_word_counts_for_the_life_it_is_of() {
        let mut of_now = record(1, 100);
        assert!(take_word(&mut of_now, &told(1, 500)) && of_now.attributes.size_bytes == 500);
        let mut after_a_cut = record(2, 100);
        assert!(take_word(&mut after_a_cut, &told(1, 500)) && after_a_cut.attributes.size_bytes == 100);
        assert!(!take_word(&mut record(1, 100), &told(2, 50)), "the record is of an earlier life");
    }
}
