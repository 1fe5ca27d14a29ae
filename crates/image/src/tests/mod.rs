//! Sources that the real tools make, read as an import reads them. No cluster takes part.

mod advice;
mod appliances;
mod damage;
mod esxi_deltas;
mod formats;

use crate::{Beside, Running, SourceOptions};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const DISK_BYTES: usize = 1 << 20;

/// A directory with `disk.raw` in it.
struct Bench {
    directory: tempfile::TempDir,
    disk: Vec<u8>,
}

impl Bench {
    /// `None`: one of the programs is missing.
    fn with(programs: &[&str]) -> Option<Self> {
        let is_installed = |program: &&str| Command::new(program).arg("--help").output().is_ok();
        if let Some(missing) = ["qemu-img", "qemu-nbd"].iter().chain(programs).find(|program| !is_installed(program)) {
            weft_types::test_notes::skipped(&format!("{missing} is not installed"));
            return None;
        }
        let bench = Self { directory: tempfile::tempdir().unwrap(), disk: partitioned_disk() };
        fs::write(bench.path("disk.raw"), &bench.disk).unwrap();
        Some(bench)
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join(name)
    }

    fn shell(&self, lines: &str) {
        let ran = Command::new("bash").args(["-ec", lines]).current_dir(self.path("")).output().unwrap();
        assert!(ran.status.success(), "{lines}\n{}", String::from_utf8_lossy(&ran.stderr));
    }

    /// The disks that an import would store, or its refusal.
    fn import(&self, name: impl AsRef<Path>) -> Result<Vec<Vec<u8>>, String> {
        let options = SourceOptions { format: None, beside: Beside::Allowed, running: Running::Refuse };
        let mut disks = Vec::new();
        for mut source in crate::open(&self.path(name), options).map_err(|failure| failure.to_string())? {
            let mut disk = vec![0; source.size_bytes as usize];
            for range in source.data.clone() {
                source
                    .read(range.start, &mut disk[range.start as usize..range.end as usize])
                    .map_err(|error| error.to_string())?;
            }
            disks.push(disk);
        }
        Ok(disks)
    }

    #[track_caller]
    fn imports(&self, name: impl AsRef<Path>, disks: &[&[u8]]) {
        let name = name.as_ref();
        assert!(self.import(name).unwrap() == disks, "{name:?} gives other disks");
    }

    #[track_caller]
    fn refuses(&self, name: impl AsRef<Path>, says: &str) -> String {
        let name = name.as_ref();
        let Err(why) = self.import(name) else { panic!("{name:?} is imported") };
        assert!(why.contains(says), "{why}");
        why
    }
}

/// The same bytes for the same seed.
fn noise(seed: &str) -> blake3::OutputReader {
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof()
}

/// An MBR with one partition, data that do not compress, data that do, holes, and data in the last sector.
fn partitioned_disk() -> Vec<u8> {
    let mut disk = vec![0; DISK_BYTES];
    noise("first").fill(&mut disk[512..150_000]);
    noise("last").fill(&mut disk[DISK_BYTES - 9000..]);
    disk[400_000..500_000].fill(7);
    disk[450] = 0x83;
    disk[454] = 1;
    disk[458..462].copy_from_slice(&(DISK_BYTES as u32 / 512 - 1).to_le_bytes());
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    disk
}

/// An OVF with a disk for each of these attributes of a `File`.
fn description(files: &[&str]) -> String {
    let (mut references, mut disks) = (String::new(), String::new());
    for (number, attributes) in files.iter().enumerate() {
        references += &format!(r#"<File ovf:id="f{number}" {attributes}/>"#);
        disks += &format!(r#"<Disk ovf:diskId="d{number}" ovf:fileRef="f{number}"/>"#);
    }
    let namespace = "http://schemas.dmtf.org/ovf/envelope/1";
    format!(
        r#"<Envelope xmlns="{namespace}" xmlns:ovf="{namespace}"><References>{references}</References><DiskSection>{disks}</DiskSection></Envelope>"#
    )
}
