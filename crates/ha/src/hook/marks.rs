//! Tells the hook's script which VMs are protected, for when the program or the mount does not answer (design 14.3).
//!
//! A mark is a symbolic link to the VM's record, and outlives a reboot. Guarantees: no link is followed, so no mount can hold this up.

use crate::mutants::{Mutant, planted};
use crate::record::Vm;
use crate::store::Record as _;
use std::fs;
use std::path::{Path, PathBuf};
use weft_proto::snapshots::HA_DIRECTORY;

pub(crate) const DIRECTORY: &str = "/var/lib/weft-ha";

fn file_name(name: &str) -> String {
    format!("{}{name}", Vm::PREFIX)
}

pub(super) fn record_of(name: &str, mount_point: &Path) -> PathBuf {
    mount_point.join(HA_DIRECTORY).join(file_name(name))
}

pub struct Marks<'a>(pub(super) &'a Path);

impl Marks<'_> {
    #[must_use]
    pub fn of_this_host() -> Self {
        Self(Path::new(DIRECTORY))
    }

    /// A failure stops nothing: a program that works needs no mark, and the agent sets it again every second.
    pub fn set(&self, name: &str, mount_point: &Path) {
        let (mark, record) = (self.0.join(file_name(name)), record_of(name, mount_point));
        if fs::read_link(&mark).is_ok_and(|target| target == record) || planted(Mutant::LeaveUnmarked) {
            return;
        }
        self.remove(name);
        if let Err(error) = fs::create_dir_all(self.0).and_then(|()| std::os::unix::fs::symlink(record, mark)) {
            tracing::debug!(vm = name, %error, "the VM was not marked as protected");
        }
    }

    /// Where the VM's record was when it was marked.
    pub(super) fn record(&self, name: &str) -> Option<PathBuf> {
        fs::read_link(self.0.join(file_name(name))).ok()
    }

    pub(super) fn remove(&self, name: &str) {
        // There may be none.
        let _ = fs::remove_file(self.0.join(file_name(name)));
    }

    /// Leaves the marks of other mounts alone.
    pub(crate) fn retain(&self, mount_point: &Path, is_protected: impl Fn(&str) -> bool) {
        for mark in fs::read_dir(self.0).into_iter().flatten().flatten() {
            if let Some(name) = mark.file_name().to_str().and_then(|file| file.strip_prefix(Vm::PREFIX))
                && !is_protected(name)
                && fs::read_link(mark.path()).is_ok_and(|target| target == record_of(name, mount_point))
            {
                self.remove(name);
                crate::endings::forget(name);
            }
        }
    }
}
