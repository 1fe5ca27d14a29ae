//! A device that can stop answering without an error: a file system that holds a disk's image, and can be frozen.

use super::process::run;
use crate::lifetime::report::{Doing, Outcome};
use rustix::mount::{UnmountFlags, unmount};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use weft_tests::loop_device::{self, Format};

#[derive(Clone)]
pub struct Device(PathBuf);

/// No write to the device ends while this exists.
#[must_use = "the device answers again without it"]
pub struct Stalled<'a>(&'a Device);

impl Device {
    pub fn create(mount_point: PathBuf, bytes: u64) -> Outcome<Self> {
        let image = mount_point.with_extension("device-img");
        loop_device::create(&image, bytes, Format::Carrier, &mount_point).doing("create a device")?;
        // The loop device keeps it until the last user has gone.
        fs::remove_file(image).doing("delete an image")?;
        Ok(Self(mount_point))
    }

    pub fn directory(&self) -> &Path {
        &self.0
    }

    pub fn stall(&self) -> Outcome<Stalled<'_>> {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.0)).map(|()| Stalled(self))
    }

    pub fn discard(self) -> Outcome {
        unmount(&self.0, UnmountFlags::DETACH).doing("unmount a discarded device")
    }
}

impl Drop for Stalled<'_> {
    fn drop(&mut self) {
        // A device that stays frozen shows as a cluster that does not recover.
        let _ = run(Command::new("fsfreeze").arg("--unfreeze").arg(self.0.directory()));
    }
}
