//! What a schedule does besides its backups: it expires its own, reads a share of them back, and tells the cluster which are damaged.

use crate::error::{Error, Result};
use crate::format::{Author, Origin, Summary};
use crate::prune::{Strays, Sweep, expired};
use crate::repository::Repository;
use crate::upload::Progress;
use crate::verify::{Scope, Share};
use jiff::Timestamp;
use weft_backup::backups::{Backup, Verification};
use weft_backup::{Interval, LongRetention, TimeOfDay};
use weft_volume::Volume;

/// Of a round that reads everything.
const STEPS: u16 = 30;
/// The cluster's record of a path is an extended attribute.
const DAMAGED_NAMED: usize = 8;

pub struct Upkeep<'a> {
    pub repository: &'a Repository,
    pub volume: &'a Volume,
    pub backup: &'a Backup,
    pub origin: &'a Origin,
}

/// How many steps of the round should be done by now. The first is due a thirtieth of `every` after the round has begun.
fn steps_due(verification: Verification, every: Interval, now: Timestamp) -> u16 {
    let elapsed_seconds = verification.round_seconds.map_or(0, |began| now.as_second().saturating_sub(began).max(0));
    (elapsed_seconds.unsigned_abs().saturating_mul(STEPS.into()) / every.seconds()).min(STEPS.into()) as u16
}

#[must_use]
pub fn is_verification_due(verification: Verification, every: Interval, now: Timestamp) -> bool {
    steps_due(verification, every, now) > verification.steps_done
}

impl Upkeep<'_> {
    /// Deletes the schedule's own backups that `keep` does not retain.
    ///
    /// # Errors
    /// As [`Repository::prune`].
    pub async fn expire(&self, keep: &LongRetention, at: Option<&TimeOfDay>) -> Result {
        // Of a backup without an author, only the name of its snapshot can tell that a person has made it.
        let is_own = |backup: &&Summary| match backup.facts.author {
            Some(author) => author == Author::Schedule,
            None => weft_backup::backups::is_keeper(&backup.snapshot.name),
        };
        let (mut backups, now) = (self.repository.list_of(self.origin).await?, Timestamp::now());
        // The cluster's clock has dated them, and this machine's may be behind.
        let newest = backups
            .iter()
            .max_by_key(|backup| backup.id)
            .and_then(|last| Timestamp::from_second(last.taken.seconds + 1).ok());
        backups.retain(|backup| is_own(&backup));
        self.repository.find_last_whole(&mut backups).await?;
        let old = expired(&backups, (keep, at), newest.unwrap_or(now));
        let old: Vec<_> = old.iter().map(|backup| backup.id).collect();
        if old.is_empty() {
            Ok(())
        } else {
            self.repository.prune(&old, Sweep::IfDue, Strays::Keep, now).await.map(drop)
        }
    }

    /// Reads the share that is due, unless another machine is at it, and repairs what it can.
    ///
    /// # Errors
    /// When the repository or the cluster does not answer.
    pub async fn verify(&self, every: Interval) -> Result {
        let now = Timestamp::now();
        let begin = |backup: &mut Backup| {
            // A round from a clock that was ahead would never go on.
            if backup.verification.round_seconds.is_none_or(|began| began > now.as_second() + 86_400) {
                backup.verification =
                    Verification { round_seconds: Some(now.as_second()), steps_done: 0, complete_seconds: None };
            }
        };
        if !is_verification_due(self.backup.update(self.volume, begin).await?.verification, every, now) {
            return Ok(());
        }
        let lock = match self.backup.lock_verification(self.volume).await {
            Err(weft_backup::Error::UnderWay) => return Ok(()),
            lock => lock?,
        };
        let verified = self.verify_alone(every, now).await;
        lock.remove().await;
        verified
    }

    async fn verify_alone(&self, every: Interval, now: Timestamp) -> Result {
        let before = self.backup.update(self.volume, |_| {}).await?.verification;
        // After a long pause it catches up over several runs, so that backups are made in between.
        let done = steps_due(before, every, now).min(before.steps_done + STEPS / 10);
        let Some(count) = done.checked_sub(before.steps_done).filter(|count| *count > 0) else { return Ok(()) };
        let share = Share { first: before.steps_done, count, of: STEPS };
        self.repository.verify(Scope::Origin(self.origin), share, &Progress::default()).await?;
        self.repository.repair_all().await?;
        let after = match done {
            STEPS => Verification {
                round_seconds: Some(now.as_second()),
                steps_done: 0,
                complete_seconds: before.round_seconds.max(before.complete_seconds),
            },
            _ => Verification { steps_done: done, ..before },
        };
        self.backup.update(self.volume, |backup| backup.verification = after).await.map(drop).map_err(Error::from)
    }

    /// Stores what the repository has now: its newest backup that is not known to be damaged, those that are, and when all were last
    /// verified. A path that has lost its newest backup becomes due by that. Returns the cluster's record.
    ///
    /// # Errors
    /// When the repository or the cluster does not answer.
    pub async fn record(&self) -> Result<Backup> {
        let (before, now) = (self.backup.update(self.volume, |_| {}).await?.last_seconds, Timestamp::now());
        let (damaged, backups) =
            (self.repository.damaged_of(self.origin).await?, self.repository.list_of(self.origin).await?);
        let last_good = backups.iter().filter(|backup| !damaged.contains(&backup.id)).max_by_key(|backup| backup.id);
        let verified_seconds = self.repository.verified_seconds(now).await?;
        let record = |backup: &mut Backup| {
            // Otherwise another machine has made one since the listing.
            if backup.last_seconds == before {
                backup.last_seconds = last_good.map(|last| last.taken.seconds);
                backup.unreadable = last_good.and_then(Summary::lack);
            }
            backup.damaged = damaged.iter().rev().take(DAMAGED_NAMED).map(|id| id.short()).collect();
            backup.verification.complete_seconds = backup.verification.complete_seconds.max(verified_seconds);
            backup.compared_milliseconds = Some(now.as_millisecond());
        };
        Ok(self.backup.update(self.volume, record).await?)
    }

    /// Whether one of the damaged backups in the cluster's record has been deleted. It takes only listings.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub async fn is_record_outdated(&self) -> Result<bool> {
        let left: Vec<String> = self.repository.census().await?.backups().into_iter().map(|id| id.short()).collect();
        Ok(self.backup.damaged.iter().any(|id| !left.contains(id))
            || self.repository.bucket.list(crate::format::DAMAGED).await?.is_empty())
    }
}
