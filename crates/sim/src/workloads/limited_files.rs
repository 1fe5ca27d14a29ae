//! Clients that run into the volume's quota with sparse files, and into the IOPS limit of a file (design 12.3, 12.4).
//!
//! Checked here: a limit holds and releases every request. `crate::faults::provisioning` compares the quota's count with the files.

use super::images::{Done, User};
use super::read_ahead::find_or_make;
use super::sim_session::Files;
use crate::failure::Oracle;
use crate::world::SECOND;
use std::rc::Rc;
use weft_client::{Access, Durability};
use weft_proto::namespace::{Mutation, XattrMode};
use weft_types::io_limits::LIMITS_ATTRIBUTE;
use weft_types::{BLOCK_SIZE, ErrorKind, InodeNumber};

/// The large files grow by this much, so half of it is always free for all other workloads.
const STEP_BYTES: u64 = 1 << 40;
pub const QUOTA_BYTES: u64 = 4 * STEP_BYTES + STEP_BYTES / 2;
const IOPS: u64 = 40;
const LIMITED_WRITES: u64 = 50;

pub fn start_filling(files: &Rc<Files>) {
    User::start_rounds(files, 10, 1200, fill);
}

async fn fill(user: &User) -> Done {
    let ledger = &user.session.ledger;
    let name = ["large 0", "large 1", "large 2"][ledger.below(3) as usize];
    let file = user.open(find_or_make(user, name).await?, Access::Write).await?;
    let end_bytes = (1 + ledger.below(4)) * STEP_BYTES;
    let changed = match ledger.below(4) {
        0 => user.session.mutate(Mutation::Unlink { parent: InodeNumber::ROOT, name: name.into() }).await.map(drop),
        1 => file.truncate(end_bytes).await,
        _ => file.write(end_bytes - BLOCK_SIZE as u64, vec![1; BLOCK_SIZE].into(), Durability::Volume).await.map(drop),
    };
    if changed == Err(ErrorKind::NoSpace) {
        ledger.count("changes refused by the quota");
    }
    file.close().await.and(changed)
}

pub fn start_limited_writes(files: &Rc<Files>) {
    User::start_rounds(files, 3, 3000, write_limited);
}

async fn write_limited(user: &User) -> Done {
    let (session, inode) = (&user.session, find_or_make(user, "limited").await?);
    let (name, value) = (LIMITS_ATTRIBUTE.into(), format!("iops={IOPS}").into());
    session.mutate(Mutation::SetXattr { inode, name, value, mode: XattrMode::CreateOrReplace }).await?;
    let file = user.open(inode, Access::Write).await?;
    // From the first request that was held back: before, the limit may not have been looked up.
    let mut first_held = None;
    for index in 0..LIMITED_WRITES {
        let (began, delay) = (session.now(), file.charge(BLOCK_SIZE as u64));
        file.write(0, vec![1; BLOCK_SIZE].into(), Durability::Volume).await?;
        if let Some(delay) = delay {
            session.ledger.count("requests held back by a limit");
            first_held.get_or_insert((index, began));
            delay.wait().await;
        }
        if let Some((first, at)) = first_held
            && (index - first) * SECOND * 95 > (session.now() - at) * IOPS * 100
        {
            let what = format!("{} writes in {} ns exceed {IOPS} IOPS", index - first, session.now() - at);
            session.ledger.fail(Oracle::Rights, what);
        }
    }
    file.close().await
}
