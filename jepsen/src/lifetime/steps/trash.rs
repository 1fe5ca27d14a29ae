//! The trash. It stays on for the rest of the life, so what the writers delete and truncate passes through it under every later accident.

use super::repository::compare;
use crate::lifetime::lock;
use crate::lifetime::report::{Doing, Outcome};
use crate::lifetime::rig::VOLUME;
use crate::lifetime::round::Turn;
use std::time::{Duration, Instant};
use weft_tests::cluster::pattern;

/// The trash counts the nodes' hours, which last 20 ms here. So 20 days are ten seconds.
const YEAR_OF_THE_RIG: Duration = Duration::from_millis(20 * 24 * 365);

pub fn undelete(turn: &mut Turn<'_>) -> Outcome {
    let (cluster, name) = (turn.cluster, format!("deleted-{}", turn.cluster.next_number()));
    let (source, image) = (cluster.root.join(&name), format!("{VOLUME}/{name}"));
    std::fs::write(&source, pattern(1, 0, 1 << 20)).doing("write an image")?;
    cluster.administer(&["volume", "set", VOLUME, "--trash", "366d"])?;
    cluster
        .administer_unless(&["image", "import", &source.to_string_lossy(), &image], |said| said.contains("exists"))?;
    let deleted = Instant::now();
    cluster.administer_unless(&["image", "delete", &image, "--yes"], |said| said.contains("there is no"))?;
    turn.expect_progress()?;
    cluster.administer_unless(&["image", "undelete", &image], |said| said.contains("there is no"))?;
    // Another step may have filled a disk.
    if deleted.elapsed() < YEAR_OF_THE_RIG
        && !cluster.administer(&["events", "--json", "--max", "1000"])?.stdout.contains("trash_purged")
    {
        let restored = lock(&turn.life.hosts)[0].mount_point.join(name);
        compare(turn, &source, &restored)?;
    }
    cluster.administer(&["volume", "set", VOLUME, "--trash", "20d", "--yes"]).map(drop)
}
