//! Clones are stored once, and stay whole when the backups that they share with go.

use super::model::{BLOCK, Image, Shop};
use super::{block_on, certify, require};
use crate::Browser;
use crate::format::PAGE_SPAN_BYTES;
use crate::mutants::Mutant;
use std::time::Duration;

/// One block in each of 64 segments.
fn template() -> Image {
    Image::of(0).write((0..64).map(|segment| segment * 16))
}

#[test]
fn clones_in_one_backup_and_in_those_of_other_paths_are_stored_once() {
    certify(&[Mutant::ShareBadPack], async || {
        let (shop, mut both) = (Shop::new().await, template());
        both.twin = Some(Box::new(template().next().write([1, 17])));
        let first = shop.back_up(&both, None).await.unwrap();
        require(first.added_bytes < 90 * BLOCK, format!("two clones take {} bytes", first.added_bytes))?;

        let (mut other, clone) = (shop.clone(), template().next().next().write([33]));
        other.volume = "other";
        tokio::time::sleep(Duration::from_millis(2)).await;
        let second = other.back_up(&clone, None).await.unwrap();
        require(second.added_bytes < 8 * BLOCK, format!("a third takes {} bytes", second.added_bytes))?;
        shop.check(&first).await?;
        shop.prune(&[first.id]).await.unwrap();
        shop.check(&second).await?;

        let bucket = &shop.repository.bucket;
        bucket.delete(&bucket.list("packs").await.unwrap()[0].name).await.unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
        shop.check(&shop.back_up(&clone.next(), None).await.map_err(|error| error.to_string())?).await
    });
}

#[test]
fn a_clone_keeps_its_packs_when_its_source_is_overwritten() {
    certify(&[Mutant::CountPagesOnce], async || {
        let (shop, source) = (Shop::new().await, Image::of(0).write(0..16));
        let first = shop.back_up(&source, None).await.unwrap();
        let mut cloned = source.next();
        cloned.twin = Some(Box::new(source.next()));
        let second = shop.back_up(&cloned, Some(&first)).await.unwrap();
        let third = shop.back_up(&cloned.next().write(0..16), Some(&second)).await.unwrap();
        shop.prune(&[first.id, second.id]).await.unwrap();
        shop.check(&third).await
    });
}

#[test]
fn a_file_that_is_written_anew_with_the_same_bytes_is_not_uploaded_again() {
    block_on(async {
        let shop = Shop::new().await;
        shop.back_up(&template(), None).await.unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
        let again = shop.back_up(&template().next(), None).await.unwrap();
        assert!(again.added_bytes < 4 * BLOCK, "{}", again.added_bytes);
        shop.check(&again).await.unwrap();
    });
}

#[test]
fn any_range_of_a_backup_is_read_right_and_lost_data_give_an_error() {
    block_on(tokio::task::LocalSet::new().run_until(async {
        let border = PAGE_SPAN_BYTES / BLOCK;
        let image =
            Image::of(0).write((0..20).chain(250..260).chain(border - 2..border + 2)).resize(PAGE_SPAN_BYTES + 5000);
        let shop = Shop::new().await;
        let backup = shop.back_up(&image, None).await.unwrap();
        let read = async |range| {
            let browser = Browser::new(shop.repository.clone());
            let tree = browser.tree(backup.id).await.unwrap();
            browser.read(&tree, tree.number_of(&super::model::path("link")).unwrap(), range).await
        };
        for (start, bytes) in
            [(0, 1), (65_000, 70_000), (1_000_000, 200_000), (5 << 20, 9), (PAGE_SPAN_BYTES - 9, 9000), (1 << 40, 1)]
        {
            let all = (start / BLOCK * BLOCK).min(image.size_bytes)..(start + bytes).min(image.size_bytes);
            let expected = image.read(&all).get((start - all.start) as usize..).unwrap_or_default().to_vec();
            assert!(read(start..start + bytes).await.unwrap() == expected, "{bytes} at {start}");
        }
        let bucket = &shop.repository.bucket;
        bucket.delete(&bucket.list("packs").await.unwrap()[0].name).await.unwrap();
        read(0..1).await.unwrap_err();
    }));
}
