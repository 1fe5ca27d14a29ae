//! A disk image with one writer. It writes through one mount and reads through both, and knows exactly what every block holds.

use super::{Pulse, Worker, pattern};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use weft_tests::random::Random;

const BLOCK: usize = 4096;
pub const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_BLOCKS: usize = CHUNK_BYTES / BLOCK;
/// Writes visit them in turn, so a writer that makes progress has used every placement group of its file.
pub const CHUNKS: usize = 16;

/// For each block, the number of the write that it holds.
pub type Versions = Vec<u64>;

pub struct Image {
    name: String,
    /// The writer's mount, then the reader's.
    mounts: [PathBuf; 2],
    files: Option<[File; 2]>,
    /// Without a second writer, the first mount reads from the node on its machine.
    reader_may_write: bool,
    pub versions: Versions,
    /// Numbers of writes begin at another value in each image, so a block of another file never passes.
    last_write: u64,
    random: Random,
}

fn block(index: usize, version: u64) -> Vec<u8> {
    pattern([index as u64, version], BLOCK)
}

/// The write that a block comes from, if it is whole and in its place.
fn version_of(index: usize, bytes: &[u8]) -> Option<u64> {
    let version = u64::from_le_bytes(bytes.get(8..16)?.try_into().ok()?);
    (bytes == block(index, version)).then_some(version)
}

fn describe(index: usize, bytes: &[u8]) -> String {
    match version_of(index, bytes) {
        _ if bytes.iter().all(|byte| *byte == 0) => "zeros".to_owned(),
        Some(version) => format!("write {version}"),
        None => format!("foreign or torn bytes, beginning with {:02x?}", &bytes[..bytes.len().min(16)]),
    }
}

impl Image {
    pub fn create(number: u64, mounts: [PathBuf; 2], seed: u64, pulse: &Pulse) -> Result<Self, String> {
        let name = format!("image{number}");
        pulse.call(format_args!("create {name}"), || File::create_new(mounts[0].join(&name)))?;
        let (last_write, random) = ((number + 1) * 1_000_000_000, Random::new(seed ^ number));
        let mut this =
            Self { name, mounts, files: None, reader_may_write: number == 0, versions: Vec::new(), last_write, random };
        (0..CHUNKS).try_for_each(|chunk| this.write(chunk * CHUNK_BLOCKS, CHUNK_BLOCKS, pulse))?;
        this.sync(pulse)?;
        Ok(this)
    }

    fn files(&mut self, pulse: &Pulse) -> Result<&[File; 2], String> {
        let open = |mount: &PathBuf, may_write: bool| {
            let path = mount.join(&self.name);
            pulse.call(format_args!("open {}", path.display()), || {
                OpenOptions::new().read(true).write(may_write).open(&path)
            })
        };
        let files = match self.files.take() {
            Some(files) => files,
            None => [open(&self.mounts[0], true)?, open(&self.mounts[1], self.reader_may_write)?],
        };
        Ok(self.files.insert(files))
    }

    fn write(&mut self, first: usize, count: usize, pulse: &Pulse) -> Result<(), String> {
        self.last_write += 1;
        let version = self.last_write;
        let bytes: Vec<u8> = (first..first + count).map(|index| block(index, version)).collect::<Vec<_>>().concat();
        let what = format!("write {version} to {count} blocks of {} from block {first}", self.name);
        let [file, _] = self.files(pulse)?;
        pulse.call(what, || file.write_all_at(&bytes, (first * BLOCK) as u64))?;
        self.versions.resize(self.versions.len().max(first + count), 0);
        self.versions[first..first + count].fill(version);
        Ok(())
    }

    fn sync(&mut self, pulse: &Pulse) -> Result<(), String> {
        let what = format!("fsync of {}", self.name);
        let [file, _] = self.files(pulse)?;
        pulse.call(what, || file.sync_data())
    }

    fn verify_block(&mut self, mount: usize, index: usize, pulse: &Pulse) -> Result<(), String> {
        let (what, expected) = (format!("block {index} of {}", self.name), self.versions[index]);
        let (mut bytes, file) = (vec![0; BLOCK], &self.files(pulse)?[mount]);
        pulse.call(format_args!("read {what}"), || file.read_exact_at(&mut bytes, (index * BLOCK) as u64))?;
        if version_of(index, &bytes) == Some(expected) {
            return Ok(());
        }
        Err(format!("{what} holds {}, but write {expected} was acknowledged", describe(index, &bytes)))
    }

    /// Reads this image in `directory`. Its size and each block have to be between two states that it had.
    pub fn read_between(
        &self,
        directory: &Path,
        (oldest, newest): (&Versions, &Versions),
        pulse: &Pulse,
    ) -> Result<Versions, String> {
        let path = directory.join(&self.name);
        let bytes = pulse.call(format_args!("read {}", path.display()), || std::fs::read(&path))?;
        if !(oldest.len() * BLOCK..=newest.len() * BLOCK).contains(&bytes.len()) {
            let (path, size, acknowledged) = (path.display(), bytes.len(), oldest.len() * BLOCK);
            return Err(format!("{path} has {size} bytes, but {acknowledged} were acknowledged"));
        }
        let check = |(index, bytes): (usize, &[u8])| {
            let least = oldest.get(index).copied().unwrap_or_default();
            version_of(index, bytes).filter(|version| (least..=newest[index]).contains(version)).ok_or_else(|| {
                let (path, found) = (path.display(), describe(index, bytes));
                format!("block {index} of {path} holds {found}, but write {least} was acknowledged")
            })
        };
        bytes.chunks(BLOCK).enumerate().map(check).collect()
    }
}

impl Worker for Image {
    fn step(&mut self, pulse: &Pulse) -> Result<(), String> {
        let chunk = (self.last_write % CHUNKS as u64) as usize * CHUNK_BLOCKS;
        let (first, count) = match self.random.index(64) {
            0 => (chunk, CHUNK_BLOCKS),
            1..=3 => (self.versions.len(), 1),
            _ => (chunk + self.random.index(CHUNK_BLOCKS), 1 + self.random.index(3)),
        };
        self.write(first, count, pulse)?;
        if self.random.index(8) == 0 {
            self.sync(pulse)?;
        }
        let index = if self.random.index(2) == 0 { first } else { self.random.index(self.versions.len()) };
        (0..2).try_for_each(|mount| self.verify_block(mount, index, pulse))
    }

    fn audit(&mut self, pulse: &Pulse) -> Result<(), String> {
        self.read_between(&self.mounts[1], (&self.versions, &self.versions), pulse).map(drop)
    }

    fn close(&mut self, pulse: &Pulse) -> Result<(), String> {
        self.sync(pulse)?;
        self.files = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Directory;
    use super::*;

    #[test]
    fn stale_zeroed_misplaced_and_missing_blocks_are_noticed() {
        let (directory, pulse) = (Directory::new("blocks"), Pulse::default());
        let mut image = Image::create(0, [directory.0.clone(), directory.0.clone()], 1, &pulse).unwrap();
        let path = directory.0.join("image0");
        let old = std::fs::read(&path).unwrap();
        (0..200).try_for_each(|_| image.step(&pulse)).unwrap();
        image.audit(&pulse).unwrap();
        let good = std::fs::read(&path).unwrap();
        let mut finds = |bytes: &[&[u8]]| {
            std::fs::write(&path, bytes.concat()).unwrap();
            image.audit(&pulse).unwrap_err()
        };
        assert!(finds(&[&old, &good[old.len()..]]).contains("holds write"));
        assert!(finds(&[&[0; BLOCK], &good[BLOCK..]]).contains("holds zeros"));
        assert!(finds(&[&good[BLOCK..2 * BLOCK], &good[BLOCK..]]).contains("foreign or torn"));
        assert!(finds(&[&good[..old.len()]]).contains("bytes, but"));
    }
}
