//! What programs see of files where leases on names or layers matter, in fixed sequences with and without a planted bug.

mod allocation;
mod groups;
mod leases;
mod local_lease;
mod rig;
mod snapshots;

use super::FileHandle;
use crate::{Access, Durability, OpenContents};
use rig::{Files, Mount};
use weft_proto::namespace::Credentials;
use weft_types::{BLOCK_SIZE, InodeNumber};

type File = FileHandle<Mount>;

const ROOT: InodeNumber = InodeNumber::ROOT;
const NAME: &[u8] = b"disk";
const BLOCK: u64 = BLOCK_SIZE as u64;
const OLD: u8 = 7;
const NEW: u8 = 9;

/// A file of so many blocks of `OLD`, which are not flushed.
async fn create(mount: &Files, blocks: u64) -> File {
    let (_, file) = File::create(mount, ROOT, NAME, 0o600, Credentials::default(), Access::Write).await.unwrap();
    for block in 0..blocks {
        write(&file, block, OLD).await;
    }
    file
}

/// The same, closed again.
async fn leave_file(mount: &Files, blocks: u64) -> InodeNumber {
    let file = create(mount, blocks).await;
    let inode = file.inode();
    file.close().await.unwrap();
    inode
}

async fn open(mount: &Files, inode: InodeNumber, access: Access) -> File {
    File::open(mount, inode, access, OpenContents::Keep).await.unwrap()
}

async fn write(file: &File, block: u64, byte: u8) {
    file.write(block * BLOCK, vec![byte; BLOCK_SIZE].into(), Durability::Volume).await.unwrap();
}

/// The first byte of each block.
async fn contents(file: &File) -> Vec<u8> {
    file.read(0, file.size_bytes() as u32).await.unwrap().iter().step_by(BLOCK_SIZE).copied().collect()
}
