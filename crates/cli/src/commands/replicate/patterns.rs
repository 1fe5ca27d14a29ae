//! What `weft replicate` does for a pattern. A VM that fails holds up no other.

use crate::commands::snapshot::{Replacing, warn_if_partial};
use crate::commands::{Consent, Context, Decision, dry_run};
use crate::place::Place;
use crate::sessions::{Sessions, fail_with};
use serde_json::json;
use weft_backup::replication::{Destination, Replication, Role};
use weft_backup::{Interval, TreePath, snapshots};
use weft_command::{Failure, Outcome, units};
use weft_volume::Volume;

/// The pattern that covers a path, or that the path is.
pub async fn covering(volume: &Volume, path: &TreePath) -> Outcome<Option<Replication>> {
    Ok(Replication::patterns(volume).await?.into_iter().find(|pattern| path.matches(&pattern.path)))
}

async fn below(volume: &Volume, pattern: &Place) -> Outcome<Vec<Replication>> {
    Ok(Replication::all(volume).await?.into_iter().filter(|one| one.path.matches(&pattern.path)).collect())
}

fn trouble(pattern: &Place, path: &TreePath, why: impl std::fmt::Display) -> String {
    format!("{}: {why}", Place::new(&pattern.volume, path))
}

/// Also turns the direction of the VMs that were promoted. Returns whether anything has changed, and a sentence for each VM that failed.
pub async fn add(
    sides: (&Volume, &Volume),
    place: &Place,
    every: Interval,
    to: Destination,
) -> Outcome<(bool, Vec<String>)> {
    let (pattern, mut is_changed) = Replication::add_pattern(sides, &place.path, every, to).await?;
    pattern.hand_down(sides.0).await?;
    let mut troubles = Vec::new();
    for replication in below(sides.0, place).await? {
        let added = if replication.role == Role::Promoted {
            is_changed = true;
            pattern.add_unnamed_vm(sides, &replication.path).await.map(drop)
        } else {
            replication.announce(sides).await
        };
        troubles.extend(added.err().map(|why| trouble(place, &replication.path, why)));
    }
    Ok((is_changed, troubles))
}

/// For a deleted VM.
///
/// # Errors
/// When the other side cannot be reached.
pub async fn end_receiving(sessions: &Sessions, here: &Volume, replication: &Replication) -> Outcome {
    let Some(to) = replication.destination() else { return Ok(()) };
    sessions.with(&to.identity, &to.volume, async |there| Ok(replication.end_receiving((here, there)).await?)).await
}

/// Gives new VMs their replications, and ends those of deleted VMs. Returns the paths of the deleted VMs, and what went wrong.
pub async fn hand_down(
    sessions: &Sessions,
    (name, here): (&str, &Volume),
    is_ours: impl Fn(&Destination) -> bool,
) -> Outcome<(Vec<TreePath>, Vec<String>)> {
    let (mut gone, mut troubles) = (Vec::new(), Vec::new());
    for pattern in Replication::patterns(here).await? {
        let place = Place::new(name, &pattern.path);
        let deleted = pattern.hand_down(here).await.unwrap_or_else(|why| {
            troubles.push(format!("{place}: {why}"));
            Vec::new()
        });
        for replication in deleted.iter().filter(|one| one.destination().is_some_and(&is_ours)) {
            let end = async {
                end_receiving(sessions, here, replication).await?;
                replication.remove(here).await.map_err(Failure::from)
            };
            troubles.extend(end.await.err().map(|why| trouble(&place, &replication.path, why)));
        }
        gone.extend(deleted.into_iter().map(|replication| replication.path));
    }
    Ok((gone, troubles))
}

pub async fn promote(context: Context<'_>, volume: &Volume, pattern: &Place, replacing: Replacing) -> Outcome {
    let (mut ready, mut troubles, mut oldest_seconds) = (Vec::new(), Vec::new(), i64::MAX);
    for replication in below(volume, pattern).await?.into_iter().filter(|one| one.role == Role::Receives) {
        let check = async {
            let snapshot = replication.to_promote(volume).await?;
            warn_if_partial(volume, &snapshot).await?;
            replication.check_idle(volume).await?;
            replacing.check(context, volume, &Place::new(&pattern.volume, &replication.path), &snapshot).await?;
            Ok::<_, Failure>(snapshot.taken.seconds)
        };
        match check.await {
            Ok(taken_seconds) => {
                oldest_seconds = oldest_seconds.min(taken_seconds);
                ready.push(replication);
            }
            Err(why) => troubles.push(trouble(pattern, &replication.path, why)),
        }
    }
    if ready.is_empty() {
        fail_with(&troubles)?;
        return Err(Failure::input(format!("this side receives no VM in {pattern}: see `weft replicate status`")));
    }
    let (count, oldest) = (ready.len(), units::utc(oldest_seconds));
    let names = snapshots::name_some(ready.iter().map(|one| one.path.clone())).unwrap_or_default();
    let what =
        format!("replaces {count} VMs in {pattern} ({names}) with their newest copies, the oldest of {oldest} UTC");
    let Some(replaced) = replacing.decide_for_all(context, &what)? else { return fail_with(&troubles) };
    let (mut promoted, mut lines) = (Vec::new(), String::new());
    for replication in ready {
        let place = Place::new(&pattern.volume, &replication.path);
        match replication.promote(volume, replaced).await {
            Ok(done) => {
                let kept = done.kept_as.as_ref().map(|name| format!("; what it replaced is in snapshot {name}"));
                lines += &format!("{place} is live here, as of {}{}\n", done.snapshot, kept.unwrap_or_default());
                promoted.push(json!({ "of": place.to_string(), "snapshot": done.snapshot, "kept_as": done.kept_as }));
            }
            Err(why) => troubles.push(format!("{place}: {why}")),
        }
    }
    context.audience.show(&promoted, |_| {
        format!(
            "{lines}make sure that these VMs run on this side only; `weft replicate add '{pattern}'` sends them back"
        )
    })?;
    fail_with(&troubles)
}

/// A VM that sends by settings of its own keeps them.
pub async fn remove(context: Context<'_>, volume: &Volume, place: &Place, consent: Consent) -> Outcome {
    let (pattern, mut ending) = (covering(volume, &place.path).await?, below(volume, place).await?);
    ending.retain(|one| one.is_inherited_sender() || one.destination().is_none());
    if pattern.is_none() && ending.is_empty() {
        return Err(weft_backup::Error::NoReplication(place.path.clone()).into());
    }
    dry_run::check_may_write(volume, &format!("end the replication of {place}")).await?;
    let what = format!("ends the replication of {} VMs in {place} on this side", ending.len());
    if consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    if let Some(pattern) = pattern {
        pattern.remove_pattern(volume).await?;
    }
    let mut troubles = Vec::new();
    for replication in &ending {
        troubles.extend(replication.remove(volume).await.err().map(|why| trouble(place, &replication.path, why)));
    }
    fail_with(&troubles)?;
    context.audience.show(&json!({ "of": place.to_string() }), |_| {
        format!("ended the replication of {place} on this side; its snapshots stay\ntype the same on the other side")
    })
}
