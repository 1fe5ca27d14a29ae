//! Directories as they are: with files of others in them, and on disks that go away.

use super::model::{Image, PASSPHRASE, Shop};
use super::{block_on, certify, require};
use crate::bucket::Bucket;
use crate::keys::Cost;
use crate::mutants::Mutant;
use crate::{Access, Error, Location, Repository, Summary};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use tempfile::TempDir;

async fn with_a_backup() -> (TempDir, Shop, Summary) {
    let (top, cost) = (tempfile::tempdir().unwrap(), Cost { memory_kib: 8, passes: 1 });
    let bucket = Bucket::open(&Location::Directory(top.path().to_owned()), Access::default()).await.unwrap();
    let shop = Shop::of(Repository::init_in(bucket, "disk", PASSPHRASE, cost).await.unwrap().0);
    let backup = shop.back_up(&Image::of(0).write(0..9), None).await.unwrap();
    (top, shop, backup)
}

#[test]
fn files_with_odd_names_stop_no_command_and_stay() {
    block_on(async {
        let (top, shop, backup) = with_a_backup().await;
        let odd = [&b"packs/Icon\r"[..], b"commits/\xff", b"manifests/\x01"]
            .map(|name| top.path().join(OsStr::from_bytes(name)));
        for path in &odd {
            fs::write(path, "foreign").unwrap();
        }
        assert_eq!(shop.check_all().await.unwrap(), [backup.id]);
        assert!(shop.verify(100).await.unwrap().damage.is_empty());
        assert!(shop.prune(&[backup.id]).await.unwrap().deleted_packs > 0 && odd.iter().all(|path| path.exists()));
    });
}

#[test]
fn an_empty_mount_point_is_neither_read_as_the_repository_nor_written_to() {
    certify(&[Mutant::UseUnmountedDirectory], async || {
        let (top, shop, backup) = with_a_backup().await;
        fs::remove_dir_all(&top).and_then(|()| fs::create_dir(&top)).unwrap();
        let errors = [
            shop.repository.list().await.err(),
            shop.restore(&backup, "disk", 0, None).await.err(),
            shop.repository.protect(backup.id, true).await.err(),
            shop.back_up(&Image::of(0).next().write(0..9), None).await.err(),
            shop.verify(100).await.err(),
        ];
        require(errors.iter().all(|error| matches!(error, Some(Error::Vanished))), format!("{errors:?}"))?;
        require(fs::read_dir(&top).unwrap().next().is_none(), "it has written below the mount point")
    });
}
