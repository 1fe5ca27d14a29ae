//! Runs and prunes that are killed or overtaken at each of their requests.

use super::model::{BLOCK, Image, Shop};
use super::{Verdict, certify, require};
use crate::mutants::Mutant;
use crate::{Progress, Strays, Summary, Sweep};
use jiff::{SignedDuration, Timestamp};
use std::pin::pin;
use std::sync::atomic::Ordering;

/// A first backup, and the snapshot for the second, which takes half of it over.
async fn with_a_backup() -> (Shop, Summary, Image) {
    let (shop, first) = (Shop::new().await, Image::of(64 * BLOCK).write(0..64));
    let parent = shop.back_up(&first, None).await.unwrap();
    (shop, parent, first.next().write(32..96))
}

#[test]
fn a_run_that_is_killed_after_any_request_resumes_and_sends_no_pack_twice() {
    certify(&[Mutant::CountWithoutMarker], async || {
        for requests in 0.. {
            let (shop, parent, image) = with_a_backup().await;
            let (before, progress) = (shop.pack_bytes().await, Progress::default());
            if shop.killed_after(requests).back_up_with(&image, Some(&parent), &progress).await.is_ok() {
                return require(requests > 8, "the run was hardly killed");
            }
            let markers = shop.repository.bucket.list("commits").await.unwrap().len();
            require(shop.check_all().await?.len() == markers, "a backup without a marker is listed")?;
            if markers == 2 {
                continue;
            }
            shop.prune(&[]).await.unwrap();
            let made = shop.back_up_with(&image, Some(&parent), &progress).await.map_err(|error| error.to_string())?;
            require(shop.check_all().await? == [parent.id, made.id], format!("killed after {requests}"))?;
            let sent_bytes = progress.transferred_bytes.load(Ordering::Relaxed);
            require(
                sent_bytes < 70 * BLOCK + 3 * crate::parity::GUARD_BYTES as u64
                    && shop.pack_bytes().await == before + sent_bytes,
                format!("{sent_bytes} bytes were sent"),
            )?;
        }
        Ok(())
    });
}

#[test]
fn the_packs_of_a_run_for_another_snapshot_are_swept_and_not_used() {
    certify(&[Mutant::ResumeOtherSnapshot], async || {
        let (shop, parent, abandoned) = with_a_backup().await;
        let before = shop.pack_bytes().await;
        for requests in 0.. {
            shop.killed_after(requests).back_up(&abandoned, Some(&parent)).await.unwrap_err();
            if shop.pack_bytes().await > before {
                break;
            }
        }
        let made = shop.back_up(&abandoned.next().write(32..96), Some(&parent)).await.unwrap();
        shop.check_all().await?;
        shop.prune(&[]).await.unwrap();
        require(shop.pack_bytes().await == before + made.added_bytes, "packs of the first run are left")?;
        shop.check_all().await.map(drop)
    });
}

#[derive(Clone, Copy, Debug)]
enum Prune {
    SweepsOnly,
    DeletesParent,
    /// The run has no parent, and shares the segments of that backup.
    DeletesLender,
    GivesTheRunUp,
}

/// The run pauses, the prune begins and pauses, the run ends, the prune ends. Returns which of them did pause.
async fn race(
    (start, parent, image): &(Shop, Summary, Image),
    prune: Prune,
    run_requests: usize,
    prune_requests: usize,
) -> Verdict<(bool, bool)> {
    let (parent, image) = (parent.clone(), image.clone());
    let shop = start.reopened(start.copy_of_bucket().await).await?;
    let ((runner, run_pause), (pruner, prune_pause)) =
        (shop.paused_after(run_requests), shop.paused_after(prune_requests));
    let (deleted, now) = match prune {
        Prune::SweepsOnly => (vec![], Timestamp::now()),
        Prune::DeletesParent | Prune::DeletesLender => (vec![parent.id], Timestamp::now()),
        Prune::GivesTheRunUp => (vec![], Timestamp::now() + SignedDuration::from_hours(24 * 8)),
    };
    let base = (!matches!(prune, Prune::DeletesLender)).then_some(&parent);
    let (mut running, mut pruning) = (
        pin!(runner.back_up(&image, base)),
        pin!(pruner.repository.prune(&deleted, Sweep::Always, Strays::Delete, now)),
    );
    let ran = run_pause.until_reached(&mut running).await;
    let pruned = prune_pause.until_reached(&mut pruning).await;
    let paused = (ran.is_none(), pruned.is_none());
    run_pause.end();
    let made = if let Some(made) = ran { made } else { running.await };
    prune_pause.end();
    if pruned.is_none() {
        pruning.await.unwrap();
    }
    let case = format!("{prune:?}, run paused after {run_requests}, prune after {prune_requests}");
    let listed = shop.check_all().await.map_err(|why| format!("{case}: {why}"))?;
    match made {
        Ok(made) => require(listed.contains(&made.id), format!("{case}: a backup that was reported is gone")),
        Err(error) => require(!matches!(prune, Prune::SweepsOnly), format!("{case}: {error}")),
    }
    .map(|()| paused)
}

async fn race_at_every_pair_of_requests(prune: Prune) -> Verdict {
    let start = match prune {
        Prune::DeletesLender => {
            let (shop, first) = (Shop::new().await, Image::of(0).write((0..16).map(|segment| segment * 16)));
            let lender = shop.back_up(&first, None).await.unwrap();
            // A lender has to be of an earlier millisecond.
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            (shop, lender, first.next().write([1]))
        }
        _ => with_a_backup().await,
    };
    for run_requests in 0.. {
        for prune_requests in 0.. {
            match race(&start, prune, run_requests, prune_requests).await? {
                (_, true) => {}
                (true, false) => break,
                (false, false) => return Ok(()),
            }
        }
    }
    Ok(())
}

#[test]
fn a_sweep_takes_nothing_from_a_run() {
    certify(&[Mutant::ListPacksLast], async || race_at_every_pair_of_requests(Prune::SweepsOnly).await);
}

#[test]
fn a_run_whose_parent_expires_is_whole_or_fails() {
    certify(&[Mutant::CommitWithoutParent], async || race_at_every_pair_of_requests(Prune::DeletesParent).await);
}

#[test]
fn a_prune_that_is_killed_or_cannot_read_a_manifest_deletes_nothing_that_is_needed() {
    certify(&[Mutant::SweepPastError], async || {
        for requests in 0.. {
            let (shop, parent, image) = with_a_backup().await;
            let made = shop.back_up(&image, Some(&parent)).await.unwrap();
            if shop.killed_after(requests).prune(&[parent.id]).await.is_ok() {
                let (bucket, name) = (&shop.repository.bucket, made.id.name_in("manifests"));
                let manifest = bucket.get(&name).await.unwrap();
                bucket.put(&name, manifest.slice(..100)).await.unwrap();
                bucket.delete(&made.id.name_in("copies")).await.unwrap();
                let swept = shop.repository.prune(&[], Sweep::Always, Strays::Delete, Timestamp::now()).await;
                bucket.put(&name, manifest).await.unwrap();
                return shop.check(&made).await.and(require(swept.is_err(), "the sweep went on"));
            }
            require(shop.check_all().await?.contains(&made.id), "the backup is gone")?;
        }
        Ok(())
    });
}

mod second_tier {
    use super::*;

    #[test]
    fn a_run_whose_lender_expires_is_whole_or_fails() {
        certify(&[Mutant::CommitWithoutLender], async || race_at_every_pair_of_requests(Prune::DeletesLender).await);
    }

    #[test]
    fn a_run_that_was_given_up_is_whole_or_fails() {
        certify(&[Mutant::CommitWithoutIntent], async || race_at_every_pair_of_requests(Prune::GivesTheRunUp).await);
    }
}
