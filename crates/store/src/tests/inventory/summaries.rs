//! A large disk opens by the summaries in its inventory (decision 0053).

use super::{FIRST, Found, OTHER, Rig};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::files::chunk_file::{chunk_in, chunk_path};
use crate::files::inventory::INVENTORY_FILE;
use crate::files::inventory::records::RECORD_BYTES;
use crate::tests::model::{OnFiles, chunk, pg};
use crate::{Mutant, RecoveryReport};

const CHUNKS: u32 = 6;

impl Rig {
    /// It was written as a small disk, or by a release without summaries, and has been opened once as a large one.
    fn large(mutant: Option<Mutant>) -> Self {
        let mut rig = Self::new(mutant);
        (0..CHUNKS - 1).for_each(|index| rig.write(chunk(1, index), 0, 10));
        rig.write(OTHER, 0, 20);
        rig.config.checked_chunks = 2;
        let (rig, report) = rig.reopen();
        assert_eq!(report.trailers_read, u64::from(CHUNKS));
        rig
    }

    fn inventory(&self) -> <crate::fault::SimDisk as Disk>::File {
        self.disk.open(INVENTORY_FILE, OpenMode::Existing).unwrap()
    }

    /// Opens it again, and tells whether it knows of its chunks what it knew.
    fn reopen_and_compare(self) -> (Self, RecoveryReport, bool) {
        let before = self.store.groups()[&pg(0)].chunks.clone();
        let (rig, report) = self.reopen();
        let is_same = rig.store.groups()[&pg(0)].chunks == before;
        (rig, report, is_same)
    }
}

#[test]
fn a_large_disk_opens_without_reading_a_trailer() {
    let _files = OnFiles::begin();
    let mut rig = Rig::large(None);
    // Enough for the inventory to be written anew on the way.
    (0..40).for_each(|turn| rig.write(chunk(1, turn % 7), 3, 13));
    let (rig, report, is_same) = rig.reopen_and_compare();
    assert_eq!((report.trailers_read, is_same), (0, true));
    assert_eq!((rig.read(FIRST, 3), rig.read(OTHER, 0)), (Found::Tag(13), Found::Tag(20)));
}

#[test]
fn summaries_count_for_nothing_when_the_inventory_has_missed_a_checkpoint() {
    let _files = OnFiles::begin();
    let knows_the_last_write = |mutant| {
        let mut rig = Rig::large(mutant);
        let length = rig.inventory().len().unwrap();
        rig.write(FIRST, 1, 11);
        rig.inventory().set_len(length).unwrap();
        rig.inventory().sync_data().unwrap();
        rig.reopen_and_compare().2
    };
    assert!(knows_the_last_write(None));
    assert!(!knows_the_last_write(Some(Mutant::TrustOldSummaries)), "a resync would pass the chunk by");
}

#[test]
fn whichever_record_rots_the_disk_opens_as_it_was() {
    let _files = OnFiles::begin();
    let written = || {
        let mut rig = Rig::large(None);
        rig.write(FIRST, 1, 11);
        rig.write(OTHER, 2, 22);
        rig
    };
    for at in (0..written().inventory().len().unwrap()).step_by(RECORD_BYTES) {
        let rig = written();
        assert!(rig.disk.flip(INVENTORY_FILE, at + 9, 1));
        let (rig, report, is_same) = rig.reopen_and_compare();
        assert!(is_same && report.damaged_chunks.is_empty(), "the record at {at}: {report:?}");
        assert_eq!(rig.reopen().1.trailers_read, 0, "the record at {at} is not made good");
    }
}

#[test]
fn a_large_disk_misses_a_file_at_once_and_a_trailer_when_it_needs_it() {
    let _files = OnFiles::begin();
    let mut rig = Rig::large(None);
    rig.write_and_lose_trailer(FIRST, 1, 11);
    let (rig, _) = rig.reopen();
    assert_eq!(rig.read(FIRST, 1), Found::Bad);
    assert!(rig.is_damaged());
    rig.lose_file(OTHER);
    assert_eq!(rig.reopen().1.damaged_chunks, [(pg(0), OTHER)]);
}

#[test]
fn damage_that_a_trailer_tells_of_is_known_after_each_opening() {
    let _files = OnFiles::begin();
    let is_remembered = |mutant| {
        let mut rig = Rig::large(mutant);
        rig.write_and_lose_trailer(FIRST, 1, 11);
        rig.read(OTHER, 0);
        rig.write(FIRST, 2, 12);
        rig.reopen().0.reopen().0.is_damaged()
    };
    assert!(is_remembered(None));
    assert!(!is_remembered(Some(Mutant::SumUpDamage)));
}

#[test]
fn only_the_name_that_a_chunk_has_is_taken_for_it() {
    let _files = OnFiles::begin();
    let ours = chunk(0xab, 0x1f);
    let path = chunk_path(pg(0), ours);
    let [name, dir] = path.rsplit('/').take(2).collect::<Vec<_>>()[..] else { panic!("{path}") };
    assert_eq!(chunk_in(dir, name), Some(ours));
    for other in [name.to_uppercase(), name[1..].to_owned(), format!("+{}", &name[1..]), format!("{name}0")] {
        assert_eq!(chunk_in(dir, &other), None, "{other}");
    }
    assert_eq!(chunk_in("00", name), None);
}
