//! What a backup holds and costs over a long history, with damage, and as the first release has stored it.

use super::model::{BLOCK, Image, PASSPHRASE, Shop};
use super::{block_on, certify, require};
use crate::bucket::Bucket;
use crate::format::PAGE_SPAN_BYTES;
use crate::mutants::Mutant;
use crate::{Error, Repository};
use object_store::memory::InMemory;
use std::sync::Arc;

const PAGE: u64 = PAGE_SPAN_BYTES / BLOCK;

#[test]
fn each_backup_of_an_image_that_is_written_trimmed_and_cut_restores_and_old_packs_go() {
    certify(&[Mutant::KeepCutSegment], async || {
        let (shop, mut image, mut kept) = (Shop::new().await, Image::of(3 * PAGE_SPAN_BYTES), Vec::new());
        let mut state = 1u64;
        let mut below = |limit: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % limit
        };
        for _ in 0..150 {
            image = image.next();
            for _ in 0..3 {
                // Around the borders of the pages.
                let first = (1 + below(2)) * PAGE - 40 + below(80);
                image = match below(8) {
                    0 => image.resize(first * BLOCK + below(BLOCK)).resize(3 * PAGE_SPAN_BYTES - below(BLOCK)),
                    1 => image.discard(first..first + below(50)),
                    _ => image.write(first..first + below(30)),
                };
            }
            kept.push(shop.back_up(&image, kept.last()).await.unwrap());
            shop.check(&kept[kept.len() - 1]).await?;
            let old: Vec<_> = kept.drain(..kept.len().saturating_sub(2)).map(|old| old.id).collect();
            shop.prune(&old).await.unwrap();
            let (stored, needed) =
                (shop.pack_bytes().await, kept.iter().map(|backup| backup.stored_bytes).sum::<u64>());
            require(stored <= 2 * needed + (1 << 20), format!("{stored} bytes are stored for {needed}"))?;
        }
        shop.check_all().await.map(drop)
    });
}

#[test]
fn a_flipped_bit_in_any_object_is_found_spoils_no_restore_and_is_repaired_by_the_next_run() {
    block_on(async {
        let (shop, mut image) = (Shop::new().await, Image::of(0).write(0..40));
        let mut last = shop.back_up(&image, None).await.unwrap();
        let bucket = &shop.repository.bucket;
        for object in bucket.list("").await.unwrap() {
            let whole = bucket.get(&object.name).await.unwrap();
            for at in [0, whole.len() / 2, whole.len() - 1100, whole.len() - 1] {
                let mut damaged = whole.to_vec();
                damaged[at] ^= 4;
                bucket.put(&object.name, damaged.into()).await.unwrap();
                let found = shop.verify(100).await.unwrap().damage;
                assert!(matches!(&found[..], [one] if one.object == object.name && one.repairable), "{found:?}");
                shop.reopened(bucket.clone()).await.unwrap().check(&last).await.unwrap();
                image = image.next();
                last = shop.back_up(&image, Some(&last)).await.unwrap();
                assert_eq!(bucket.get(&object.name).await.unwrap(), whole);
            }
        }
        assert!(bucket.list("damaged").await.unwrap().is_empty());
    });
}

#[test]
fn the_next_run_uploads_again_what_a_lost_pack_held() {
    certify(&[Mutant::KeepBadPack], async || {
        for (nth, is_deleted) in (0..3).flat_map(|nth| [(nth, false), (nth, true)]) {
            // So short that a lost page costs few reads. The last pack has the page.
            let (shop, image) = (Shop::new().await, Image::of(0).write(0..70));
            let first = shop.back_up(&image, None).await.unwrap();
            let bucket = &shop.repository.bucket;
            let pack = bucket.list("packs").await.unwrap().remove(nth);
            if is_deleted {
                bucket.delete(&pack.name).await
            } else {
                bucket.put(&pack.name, vec![7; pack.bytes as usize].into()).await
            }
            .unwrap();
            let percent = if is_deleted { 0 } else { 100 };
            let found = shop.verify(percent).await.unwrap().damage;
            assert!(matches!(&found[..], [one] if !one.repairable && one.backups == [first.id.short()]), "{found:?}");
            shop.check(&first).await.unwrap_err();
            shop.check(&shop.back_up(&image.next(), Some(&first)).await.map_err(|error| error.to_string())?).await?;
            shop.prune(&[first.id]).await.unwrap();
            assert!(shop.verify(100).await.unwrap().damage.is_empty());
            assert!(bucket.list("damaged").await.unwrap().is_empty());
        }
        Ok(())
    });
}

#[test]
fn a_repository_without_its_key_gets_no_new_one_and_no_object_passes_for_another() {
    block_on(async {
        let (shop, image) = (Shop::new().await, Image::of(0).write(0..1));
        let first = shop.back_up(&image, None).await.unwrap();
        let second = shop.back_up(&image.next().write(0..1), Some(&first)).await.unwrap();
        let bucket = &shop.repository.bucket;
        for prefix in ["manifests", "copies"] {
            bucket.put(&second.id.name_in(prefix), bucket.get(&first.id.name_in(prefix)).await.unwrap()).await.unwrap();
        }
        assert!(matches!(shop.repository.manifest(second.id).await, Err(Error::Damaged(_))));
        let init =
            async || Repository::init_in(bucket.clone(), "memory", "other", crate::keys::Cost::USUAL).await.err();
        assert!(matches!(init().await, Some(Error::WrongPassphrase)));
        for name in ["config", "copies/config"] {
            bucket.delete(name).await.unwrap();
        }
        assert!(matches!(init().await, Some(Error::KeyMissing(_))));
    });
}

/// Backups outlive releases: this file never changes. It holds the names and bytes of all objects.
const RELEASED: &[u8] = include_bytes!("../../released/repository-1.bin");

#[test]
fn a_repository_of_format_1_restores_and_takes_further_backups() {
    block_on(async {
        let first = Image::of(2 * PAGE_SPAN_BYTES - 5).write([3]);
        let second = first.next().write([PAGE]);
        let bucket = Bucket::of(Arc::new(InMemory::new()));
        for (name, bytes) in postcard::from_bytes::<Vec<(String, Vec<u8>)>>(RELEASED).unwrap() {
            bucket.put(&name, bytes.into()).await.unwrap();
        }
        let shop = Shop::of(Repository::open_in(bucket, "memory", PASSPHRASE).await.unwrap());
        [&first, &second].into_iter().for_each(|image| shop.expect(image));
        let parent = shop.repository.list().await.unwrap().backups.pop();
        shop.back_up(&second.next().write([4]), parent.as_ref()).await.unwrap();
        let all = shop.check_all().await.unwrap();
        assert!(all.len() == 3 && shop.verify(100).await.unwrap().damage.is_empty());
        for name in ["config".to_owned(), all[0].name_in("manifests")] {
            shop.repository.bucket.delete(&name).await.unwrap();
        }
        let shop = shop.reopened(shop.repository.bucket.clone()).await.unwrap();
        assert_eq!(shop.check_all().await.unwrap(), all, "the run has given the old objects their copies");
        assert_eq!(shop.prune(&all[..2]).await.unwrap().stray_bytes, 0);
        assert_eq!(shop.check_all().await.unwrap(), all[2..]);
    });
}
