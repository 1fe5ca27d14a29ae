//! A real file system on a loop device, which can lose power, fail with EIO, or fill up.

use super::device::Device;
use super::process::run;
use crate::lifetime::report::{Check, Doing, Outcome};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::loop_device;
pub use weft_tests::loop_device::Format;

/// The image is sparse.
const IMAGE_BYTES: u64 = 2 << 30;
const BLOCK_BYTES: u64 = 4096;
const FILLER: &str = "filler";
const SMALL_FILES: &str = "small-files";
/// ext4 has fewer. XFS has a million, which would take too long.
const MAX_SMALL_FILES: u64 = 200_000;
const BUSY_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unmounted,
    Mounted,
    /// Still mounted; every access fails.
    ShutDown,
}

pub struct FileSystem {
    pub mount_point: PathBuf,
    /// It is not mounted at the next boot.
    pub is_dead: bool,
    state: State,
    device: Option<Device>,
}

impl FileSystem {
    pub fn create(mount_point: PathBuf, format: Format) -> Outcome<Self> {
        Self::create_on(None, mount_point, format)
    }

    /// On a device that can hang.
    pub fn create_for_data(mount_point: PathBuf, format: Format) -> Outcome<Self> {
        let device = Device::create(mount_point.with_extension("device"), 2 * IMAGE_BYTES)?;
        Self::create_on(Some(device), mount_point, format)
    }

    pub fn device(&self) -> Outcome<Device> {
        self.device.clone().ok_or_else(|| Check::Rig.violated("this file system has no device that can hang"))
    }

    fn create_on(device: Option<Device>, mount_point: PathBuf, format: Format) -> Outcome<Self> {
        fs::create_dir_all(&mount_point).doing("create a mount point")?;
        let this = Self { mount_point, is_dead: false, state: State::Unmounted, device };
        loop_device::format(&this.image(), IMAGE_BYTES, format).doing("create a file system")?;
        Ok(this)
    }

    fn image(&self) -> PathBuf {
        self.device
            .as_ref()
            .map_or_else(|| self.mount_point.with_extension("img"), |device| device.directory().join("img"))
    }

    pub fn mount(&mut self) -> Outcome {
        if self.state == State::Unmounted && !self.is_dead {
            loop_device::mount(&self.image(), &self.mount_point).doing("mount a file system")?;
            self.state = State::Mounted;
        }
        Ok(())
    }

    pub fn unmount(&mut self) -> Outcome {
        let deadline = Instant::now() + BUSY_PATIENCE;
        while self.state != State::Unmounted {
            match unmount(&self.mount_point, UnmountFlags::empty()) {
                // A killed process takes a moment to close its files.
                Err(Errno::BUSY) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(20)),
                result => {
                    result.doing(format_args!("unmount {}", self.mount_point.display()))?;
                    self.state = State::Unmounted;
                }
            }
        }
        Ok(())
    }

    /// What was not synced is lost, and every access fails until the next mount.
    pub fn shut_down(&mut self) -> Outcome {
        if self.state == State::Mounted {
            loop_device::shut_down(&self.mount_point).doing("shut a file system down")?;
            self.state = State::ShutDown;
        }
        Ok(())
    }

    /// Allocates all free space to a file, as a runaway log would.
    pub fn fill(&self) -> Outcome {
        let filler = File::create(self.mount_point.join(FILLER)).doing("create the filler")?;
        let (mut length, mut piece) = (0, IMAGE_BYTES);
        while piece >= BLOCK_BYTES {
            match fallocate(&filler, FallocateFlags::empty(), length, piece) {
                Err(Errno::NOSPC) => piece /= 2,
                result => {
                    result.doing("fill a file system")?;
                    length += piece;
                }
            }
        }
        // The file outlives a power cut. On a full file system this may fail, and then it need not.
        let _ = filler.sync_all();
        Ok(())
    }

    pub fn has_few_inodes(&self) -> bool {
        rustix::fs::statvfs(&self.mount_point).is_ok_and(|stat| stat.f_files <= MAX_SMALL_FILES)
    }

    /// Takes all free inodes, as a runaway mail queue would.
    pub fn use_up_inodes(&self) -> Outcome {
        let directory = self.mount_point.join(SMALL_FILES);
        fs::create_dir_all(&directory).doing("create the directory of small files")?;
        match (0..MAX_SMALL_FILES).try_for_each(|number| fs::write(directory.join(number.to_string()), [])) {
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(()),
            result => result.doing("use up the inodes"),
        }
    }

    pub fn free(&self) -> Outcome {
        let small_files = self.mount_point.join(SMALL_FILES);
        if small_files.exists() {
            fs::remove_dir_all(small_files).doing("delete the small files")?;
        }
        let filler = self.mount_point.join(FILLER);
        if filler.exists() { fs::remove_file(filler).doing("delete the filler") } else { Ok(()) }
    }

    /// Replaces its contents with those of a directory.
    pub fn overwrite_with(&mut self, copy: &Path) -> Outcome {
        self.mount()?;
        run(Command::new("find").arg(&self.mount_point).args(["-mindepth", "1", "-delete"]))?;
        run(Command::new("cp").arg("-aT").arg(copy).arg(&self.mount_point))?;
        self.unmount()
    }

    /// For a file system that is unmounted for good. Its device is a mount of its own.
    pub fn discard_device(&mut self) -> Outcome {
        self.device.take().map_or(Ok(()), Device::discard)
    }

    /// Pulls the disk out, even if a process still has files open on it.
    pub fn discard(self) -> Outcome {
        if self.state != State::Unmounted {
            unmount(&self.mount_point, UnmountFlags::DETACH).doing("unmount a discarded disk")?;
        }
        fs::remove_file(self.image()).doing("delete an image")?;
        self.device.map_or(Ok(()), Device::discard)
    }
}
