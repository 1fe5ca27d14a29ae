//! Any one object is damaged, removed or withheld, or any one request fails: nothing needed is deleted, and each command tells the truth.

use super::model::{BLOCK, Image, Shop, path};
use super::{Verdict, block_on, certify, require};
use crate::format::{Origin, SEGMENT_BYTES, Tombstone};
use crate::mutants::Mutant;
use crate::{Error, Losses, Strays, Summary, Sweep, choose, expired};
use bytes::Bytes;
use jiff::Timestamp;

/// Two backups that both need packs of a deleted one, and the snapshot for the next.
async fn history() -> (Shop, [Summary; 2], Image) {
    let (shop, first) = (Shop::new().await, Image::of(0).write(0..48));
    let deleted = shop.back_up(&first, None).await.unwrap();
    let second = first.next().write([16]);
    let older = shop.back_up(&second, Some(&deleted)).await.unwrap();
    let third = second.next().write([17, 60]);
    let newer = shop.back_up(&third, Some(&older)).await.unwrap();
    shop.prune(&[deleted.id]).await.unwrap();
    (shop, [older, newer], third.next().write([61]))
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Accident {
    Removed,
    Overwritten,
    Truncated,
    Sector(usize),
}

impl Accident {
    fn strike(self, object: &Bytes) -> Option<Bytes> {
        let mut bytes = object.to_vec();
        match self {
            Self::Removed => return None,
            Self::Overwritten => bytes.fill(7),
            Self::Truncated => bytes.truncate(object.len() / 2),
            Self::Sector(number) => bytes.chunks_mut(4096).nth(number).into_iter().for_each(|sector| sector.fill(0)),
        }
        Some(bytes.into())
    }
}

async fn after(accident: Accident, name: &str, (start, backups, next): &(Shop, [Summary; 2], Image)) -> Verdict {
    let whole = start.repository.bucket.get(name).await.unwrap();
    let struck = async || {
        let bucket = start.copy_of_bucket().await;
        match accident.strike(&whole) {
            Some(bytes) => bucket.put(name, bytes).await.unwrap(),
            None => bucket.delete(name).await.unwrap(),
        }
        start.reopened(bucket).await
    };
    let (shop, may_lose) = (struck().await?, name.starts_with("packs") && !matches!(accident, Accident::Sector(_)));

    let (damage, listing) = (shop.verify(100).await.unwrap().damage, shop.repository.list().await.unwrap());
    require(listing.backups.len() + listing.unconfirmed.len() == 2, "a backup is not listed")?;
    let is_spare = name.starts_with("swept") || (name.starts_with("copies") && accident == Accident::Removed);
    require(is_spare || matches!(&damage[..], [one] if one.object == name), format!("verify finds {damage:?}"))?;
    for backup in backups {
        let is_named = damage.iter().any(|damage| !damage.repairable && damage.backups.contains(&backup.id.short()));
        require(may_lose || !is_named, "it is beyond repair")?;
        require(is_named || shop.check(backup).await.is_ok(), "verify calls a backup good that does not restore")?;
    }
    let chosen = choose(&listing, "vms", &path("disk"), None, Timestamp::now());
    require(!chosen.is_ok_and(|chosen| chosen.map(|one| one.id) != Some(backups[1].id)), "an older backup is chosen")?;

    // Only a run after a verification can know of wrong bytes.
    let unaware = if accident == Accident::Overwritten { shop } else { struck().await? };
    unaware.check(&unaware.back_up(next, Some(&backups[1])).await.map_err(|error| error.to_string())?).await?;
    if !may_lose {
        unaware.verify(100).await.unwrap();
        unaware.repository.repair_all().await.unwrap();
        require(unaware.verify(100).await.unwrap().damage.is_empty(), "it is not repaired")?;
        require(unaware.check_all().await?.len() == 3, "a backup is gone")?;
    }

    let shop = struck().await?;
    shop.prune(&[]).await.map_err(|error| error.to_string())?;
    shop.prune(&[backups[0].id]).await.map_err(|error| error.to_string())?;
    shop.repository.bucket.put(name, whole.clone()).await.unwrap();
    shop.reopened(shop.repository.bucket.clone()).await?.check(&backups[1]).await
}

#[test]
fn no_accident_of_one_object_makes_a_command_delete_what_is_needed_or_lie() {
    certify(&[Mutant::TrustParentPacks, Mutant::EraseWithoutTombstone, Mutant::SweepManifestsOnly], async || {
        let start = history().await;
        for object in start.0.repository.bucket.list("").await.unwrap() {
            let last = (object.bytes as usize - 1) / 4096;
            let sectors =
                [0, 1, 2, last / 2, last.saturating_sub(1), last].into_iter().filter(|sector| *sector <= last);
            let sectors = sectors.collect::<std::collections::BTreeSet<_>>().into_iter().map(Accident::Sector);
            for accident in [Accident::Removed, Accident::Overwritten, Accident::Truncated].into_iter().chain(sectors) {
                after(accident, &object.name, &start)
                    .await
                    .map_err(|why| format!("{} {accident:?}: {why}", object.name))?;
            }
        }
        Ok(())
    });
}

#[test]
fn a_prune_of_a_copy_that_is_under_way_deletes_nothing() {
    certify(&[Mutant::SweepStrays], async || {
        let (start, ..) = history().await;
        for late in 1..8 {
            let shop = start.reopened(start.copy_of_bucket().await).await?;
            let (bucket, mut withheld) = (&shop.repository.bucket, Vec::new());
            for (_, prefix) in
                ["manifests", "commits", "copies"].iter().enumerate().filter(|(bit, _)| late >> bit & 1 == 1)
            {
                for object in bucket.list(prefix).await.unwrap() {
                    withheld.push((object.name.clone(), bucket.get(&object.name).await.unwrap()));
                    bucket.delete(&object.name).await.unwrap();
                }
            }
            let is_content = shop.verify(0).await.is_ok_and(|verdict| verdict.damage.is_empty());
            require(late == 4 || !is_content, format!("verify is content without the parts {late:03b}"))?;
            let _ = shop.prune(&[]).await;
            for (name, bytes) in withheld {
                bucket.put(&name, bytes).await.unwrap();
            }
            require(shop.check_all().await?.len() == 2, "a backup is gone")?;
        }
        Ok(())
    });
}

#[test]
fn a_command_of_which_any_one_request_fails_says_so_or_has_done_its_work() {
    block_on(async {
        let (start, backups, next) = history().await;
        for command in ["run", "prune", "verify"] {
            for request in 0.. {
                let shop = start.reopened(start.copy_of_bucket().await).await.unwrap();
                let (bucket, (failing, made)) = (&shop.repository.bucket, shop.failing_at(request));
                match command {
                    "run" => {
                        let made = failing.back_up(&next, Some(&backups[1])).await;
                        let listed = shop.check_all().await.unwrap();
                        assert!(listed.len() >= 2 && made.iter().all(|made| listed.contains(&made.id)));
                    }
                    "prune" => {
                        let pruned = failing.prune(&[backups[0].id]).await;
                        let listed = shop.check_all().await.unwrap();
                        assert!(listed.contains(&backups[1].id) && (pruned.is_err() || listed.len() == 1));
                    }
                    _ => {
                        bucket.delete(&bucket.list("packs").await.unwrap()[0].name).await.unwrap();
                        assert!(failing.verify(100).await.iter().all(|verdict| verdict.damage.len() == 1), "{request}");
                    }
                }
                assert_eq!(shop.prune(&[]).await.unwrap().stray_bytes, 0, "{command} {request}");
                if made.get() <= request {
                    break;
                }
            }
        }
    });
}

#[test]
fn a_run_whose_pack_the_server_has_dropped_is_no_backup() {
    certify(&[Mutant::TrustOwnPacks], async || {
        let image = Image::of(0).write(0..16);
        for requests in 0.. {
            let shop = Shop::new().await;
            let (runner, pause) = shop.paused_after(requests);
            let mut running = std::pin::pin!(runner.back_up(&image, None));
            require(pause.until_reached(&mut running).await.is_none(), "it wrote no pack")?;
            if let Some(pack) = shop.repository.bucket.list("packs").await.unwrap().first() {
                shop.repository.bucket.delete(&pack.name).await.unwrap();
                pause.end();
                require(running.await.is_err(), "the run succeeds")?;
                return shop.check(&shop.back_up(&image, None).await.unwrap()).await;
            }
        }
        Ok(())
    });
}

#[test]
fn keys_that_only_add_make_backups_and_cannot_have_a_prune_delete_one() {
    certify(&[Mutant::TombstoneBeatsMarker], async || {
        let (pruner, backups, next) = history().await;
        let mut adder = pruner.clone();
        adder.repository.bucket.access.is_append_only = true;
        adder.killed_after(16).back_up(&next, Some(&backups[1])).await.unwrap_err();
        require(pruner.repository.bucket.list("intents").await.unwrap().len() == 1, "no run was interrupted")?;
        adder.back_up(&next.next().write([61]), Some(&backups[1])).await.unwrap();
        require(matches!(adder.prune(&[backups[0].id]).await, Err(Error::AppendOnly)), "it prunes")?;
        let runs = backups.iter().map(|backup| backup.id).collect();
        adder.repository.write(&backups[0].id.name_in("deleted"), &Tombstone { runs }).await.unwrap();
        let in_two_days = Timestamp::now() + jiff::SignedDuration::from_hours(48);
        let pruned = pruner.repository.prune(&[], Sweep::Always, Strays::Keep, in_two_days).await.unwrap();
        require(
            pruned.stray_bytes == 0 && pruner.repository.bucket.list("intents").await.unwrap().is_empty(),
            "runs are left",
        )?;
        require(pruner.check_all().await?.len() == 3, "a backup is gone")
    });
}

#[test]
fn a_block_that_the_volume_cannot_read_costs_its_segment_until_it_can() {
    certify(&[Mutant::KeepUnreadable, Mutant::ExpireLastComplete], async || {
        let (shop, good) = (Shop::new().await, Image::of(0).write(0..64));
        let complete = shop.back_up(&good, None).await.unwrap();
        let mut bad = good.next().write(0..64);
        bad.unreadable = Some(20);
        let lacking = shop.back_up(&bad, Some(&complete)).await.unwrap();
        require(lacking.facts.unreadable == [(path("disk"), SEGMENT_BYTES)], "the backup does not say so")?;
        require(shop.verify(0).await.unwrap().incomplete == [lacking.id.short()], "verify does not say so")?;
        require(
            matches!(shop.restore(&lacking, "disk", 0, None).await, Err(Error::Lost { .. })),
            "zeros are restored",
        )?;
        let losses = Losses::default();
        let rest = shop.restore(&lacking, "disk", 0, Some(&losses)).await.unwrap();
        require(rest.has_bytes_of(&bad.clone().discard(16..32)), "the rest is not restored")?;
        require(*losses.ranges.borrow() == [(path("disk"), 16 * BLOCK..32 * BLOCK)], "the range is not named")?;
        let both = [complete, lacking];
        require(
            expired(&both, (&"1".parse().unwrap(), None), Timestamp::now()).is_empty(),
            "the complete one expires",
        )?;
        let mut healed = bad.next();
        healed.unreadable = None;
        shop.check(&shop.back_up(&healed, Some(&both[1])).await.unwrap()).await
    });
}

#[test]
fn a_restore_goes_on_from_any_segment_and_past_a_lost_pack() {
    block_on(async {
        let (shop, image) = (Shop::new().await, Image::of(0).write(0..96));
        let backup = shop.back_up(&image, None).await.unwrap();
        let rest = shop.restore(&backup, "disk", 48 * BLOCK, None).await.unwrap();
        assert!(rest.has_bytes_of(&image.clone().discard(0..48)));
        let (bucket, losses) = (&shop.repository.bucket, Losses::default());
        bucket.delete(&bucket.list("packs").await.unwrap()[1].name).await.unwrap();
        let rest = shop.restore(&backup, "disk", 0, Some(&losses)).await.unwrap();
        assert_eq!(*losses.ranges.borrow(), [(path("disk"), 32 * BLOCK..64 * BLOCK)]);
        assert!(rest.has_bytes_of(&image.discard(32..64)));
    });
}

#[test]
fn no_backup_is_chosen_by_a_guess_and_a_protected_one_stays() {
    block_on(async {
        let (shop, backups, _) = history().await;
        let chosen = async |sites: &[&str], now: Timestamp| {
            let mut listing = shop.repository.list().await.unwrap();
            let of = |site: &&str| Summary {
                origin: Origin { site: (*site).to_owned(), ..backups[1].origin.clone() },
                ..backups[1].clone()
            };
            listing.backups = sites.iter().map(of).collect();
            choose(&listing, "vms", &path("disk"), None, now).is_ok()
        };
        assert!(chosen(&["lost", "lost", "new"], Timestamp::now()).await);
        assert!(!chosen(&["live", "test", "live"], Timestamp::now()).await);
        assert!(!chosen(&["live", "live"], Timestamp::from_second(-7200).unwrap()).await);

        shop.repository.protect(backups[0].id, true).await.unwrap();
        let listed = shop.repository.list().await.unwrap().backups;
        assert!(expired(&listed, (&"1".parse().unwrap(), None), Timestamp::now()).is_empty());
        assert!(matches!(shop.prune(&[backups[0].id]).await, Err(Error::Protected(_))));
    });
}

#[test]
fn retention_keeps_the_last_backup_that_restores() {
    certify(&[Mutant::ExpireOnTrust], async || {
        let (shop, [_, newer], _) = history().await;
        let bucket = &shop.repository.bucket;
        bucket.delete(&bucket.list(&newer.id.name_in("packs")).await.unwrap()[0].name).await.unwrap();
        let mut listed = shop.repository.list().await.unwrap().backups;
        shop.repository.find_last_whole(&mut listed).await.unwrap();
        require(expired(&listed, (&"1".parse().unwrap(), None), Timestamp::now()).is_empty(), "the whole one expires")
    });
}

#[test]
fn the_backups_of_another_cluster_neither_replace_nor_expire_those_of_this_one() {
    certify(&[Mutant::ChooseOtherCluster], async || {
        let (mut listing, now) = (history().await.0.repository.list().await.unwrap(), Timestamp::now());
        for (backup, site) in listing.backups.iter_mut().zip(["live/1", "drill/1"]) {
            site.clone_into(&mut backup.origin.site);
        }
        assert!(expired(&listing.backups, (&"1".parse().unwrap(), None), now).is_empty());
        let chosen = |cluster| choose(&listing, "vms", &path("disk"), cluster, now).map(|one| one.unwrap().id);
        for cluster in [None, Some("drill"), Some("new")] {
            assert_eq!(chosen(cluster).unwrap(), listing.backups[1].id);
        }
        require(matches!(chosen(Some("live")), Err(Error::NotClear(_))), "the drill's image is restored")
    });
}

#[test]
fn a_damaged_repository_that_disappears_at_any_request_does_not_verify() {
    certify(&[Mutant::VerifyVanished], async || {
        let (start, ..) = history().await;
        let bucket = &start.repository.bucket;
        bucket.put(&bucket.list("packs").await.unwrap()[0].name, "damaged".into()).await.unwrap();
        let mut requests = 0;
        loop {
            for kept in [None, Some("config")] {
                let shop = start.reopened(start.copy_of_bucket().await).await?;
                let ((paused, pause), bucket) = (shop.paused_after(requests), &shop.repository.bucket);
                let mut verifying = std::pin::pin!(paused.verify(100));
                if pause.until_reached(&mut verifying).await.is_some() {
                    return Ok(());
                }
                for object in bucket.list("").await.unwrap().iter().filter(|object| Some(&*object.name) != kept) {
                    bucket.delete(&object.name).await.unwrap();
                }
                pause.end();
                let passes = verifying.await.is_ok_and(|verdict| verdict.backups > 0 && verdict.damage.is_empty());
                require(!passes, format!("it passes if the objects go after {requests} requests"))?;
            }
            requests += 1;
        }
    });
}
