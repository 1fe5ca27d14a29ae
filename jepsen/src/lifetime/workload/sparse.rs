//! A sparse file that is shrunk and grown again. It has so many chunks that nodes keep a cut for that, and remove them later (design 6.5).

use super::{CHUNK_BYTES, Pulse, Worker, pattern};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use weft_tests::random::Random;

const NAME: &str = "sparse";
const BLOCK: usize = 4096;
/// Twelve for each placement group.
const CHUNKS: usize = 96;
/// Checkpoints have stored most chunks by then.
const STEPS_BETWEEN_CUTS: u64 = 250;

pub struct SparseFile {
    /// The writer's mount, then the reader's.
    mounts: [PathBuf; 2],
    file: Option<File>,
    /// For each chunk, the step that wrote its first block.
    versions: [Option<u64>; CHUNKS],
    steps: u64,
    random: Random,
}

fn offset_of(chunk: usize) -> u64 {
    (chunk * CHUNK_BYTES) as u64
}

fn block(chunk: usize, version: Option<u64>) -> Vec<u8> {
    pattern(version.map_or([0; 2], |version| [chunk as u64, version]), BLOCK)
}

impl SparseFile {
    pub fn create(mounts: [PathBuf; 2], seed: u64, pulse: &Pulse) -> Result<Self, String> {
        let mut this = Self { mounts, file: None, versions: [None; CHUNKS], steps: 0, random: Random::new(seed) };
        this.replace(pulse).map(|()| this)
    }

    /// A restore of the metadata may have blocked the old file.
    pub fn replace(&mut self, pulse: &Pulse) -> Result<(), String> {
        let path = self.mounts[0].join(NAME);
        let unless_gone = |error: std::io::Error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) };
        pulse.call("delete the sparse file", || fs::remove_file(&path).or_else(unless_gone))?;
        self.file = Some(pulse.call("create the sparse file", || File::create_new(&path))?);
        self.cut(0, pulse)
    }

    fn file(&mut self, pulse: &Pulse) -> Result<&File, String> {
        let open =
            || pulse.call("open the sparse file", || File::options().write(true).open(self.mounts[0].join(NAME)));
        let file = self.file.take().map_or_else(open, Ok)?;
        Ok(self.file.insert(file))
    }

    fn cut(&mut self, kept: usize, pulse: &Pulse) -> Result<(), String> {
        self.versions[kept..].fill(None);
        let file = self.file(pulse)?;
        [kept, CHUNKS].into_iter().try_for_each(|chunks| {
            pulse.call(format_args!("resize the sparse file to {chunks} chunks"), || file.set_len(offset_of(chunks)))
        })
    }

    fn verify(&self, chunks: std::ops::Range<usize>, pulse: &Pulse) -> Result<(), String> {
        let (file, mut bytes) =
            (pulse.call("open the sparse file", || File::open(self.mounts[1].join(NAME)))?, [0; BLOCK]);
        for chunk in chunks {
            pulse.call("read the sparse file", || file.read_exact_at(&mut bytes, offset_of(chunk)))?;
            let version = self.versions[chunk];
            if bytes[..] != block(chunk, version) {
                return Err(format!(
                    "chunk {chunk} of the sparse file begins with {:02x?}, and not with write {version:?}",
                    &bytes[..16]
                ));
            }
        }
        Ok(())
    }
}

impl Worker for SparseFile {
    fn step(&mut self, pulse: &Pulse) -> Result<(), String> {
        self.steps += 1;
        let ([chunk, verified], version) = ([(); 2].map(|()| self.random.index(CHUNKS)), Some(self.steps));
        if self.steps.is_multiple_of(STEPS_BETWEEN_CUTS) {
            self.cut(chunk, pulse)?;
        } else {
            let file = self.file(pulse)?;
            pulse.call("write the sparse file", || file.write_all_at(&block(chunk, version), offset_of(chunk)))?;
            self.versions[chunk] = version;
        }
        self.verify(verified..verified + 1, pulse)
    }

    fn audit(&mut self, pulse: &Pulse) -> Result<(), String> {
        self.verify(0..CHUNKS, pulse)
    }

    fn close(&mut self, pulse: &Pulse) -> Result<(), String> {
        self.file.take().map_or(Ok(()), |file| pulse.call("fsync of the sparse file", || file.sync_data()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Directory;
    use super::*;

    #[test]
    fn a_chunk_that_outlives_its_cut_is_noticed() {
        let (directory, pulse) = (Directory::new("sparse"), &Pulse::default());
        let mut sparse = SparseFile::create([directory.0.clone(), directory.0.clone()], 1, pulse).unwrap();
        (0..2 * STEPS_BETWEEN_CUTS).try_for_each(|_| sparse.step(pulse)).and_then(|()| sparse.audit(pulse)).unwrap();
        sparse.file(pulse).unwrap().write_all_at(&block(CHUNKS - 1, Some(1)), offset_of(CHUNKS - 1)).unwrap();
        assert!(sparse.audit(pulse).unwrap_err().contains("not with write None"));
    }
}
