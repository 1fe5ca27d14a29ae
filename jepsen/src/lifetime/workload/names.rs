//! A directory of small files that two mounts create, rename, link and delete in turn. After each change the other mount has to show it.

use super::{Pulse, Worker, pattern};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use weft_tests::random::Random;

const MOST_NAMES: usize = 16;
const FILE_BYTES: usize = 1000;

pub struct Names {
    mounts: [PathBuf; 2],
    /// The number of the file behind each name. A name begins with that number.
    files: BTreeMap<String, u64>,
    last_number: u64,
    random: Random,
}

fn contents(number: u64) -> Vec<u8> {
    pattern([u64::MAX, number], FILE_BYTES)
}

fn list(directory: &Path, pulse: &Pulse) -> Result<BTreeSet<String>, String> {
    let names =
        || fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect();
    pulse.call(format_args!("list {}", directory.display()), names)
}

impl Names {
    pub fn create(mounts: [PathBuf; 2], seed: u64, pulse: &Pulse) -> Result<Self, String> {
        let this = Self { mounts, files: BTreeMap::new(), last_number: 0, random: Random::new(seed) };
        pulse.call("mkdir", || fs::create_dir(this.directory(0)))?;
        Ok(this)
    }

    fn directory(&self, mount: usize) -> PathBuf {
        self.mounts[mount].join("names")
    }

    fn verify_listing(&self, mount: usize, pulse: &Pulse) -> Result<(), String> {
        let (found, expected) = (list(&self.directory(mount), pulse)?, self.files.keys().cloned().collect());
        if found == expected {
            return Ok(());
        }
        let (lost, extra): (Vec<_>, Vec<_>) =
            (expected.difference(&found).collect(), found.difference(&expected).collect());
        Err(format!("{} lacks {lost:?}, and has {extra:?} that should be gone", self.directory(mount).display()))
    }

    fn verify_file(&self, mount: usize, name: &str, pulse: &Pulse) -> Result<(), String> {
        let path = self.directory(mount).join(name);
        let found = pulse.call(format_args!("read {}", path.display()), || fs::read(&path))?;
        if found == contents(self.files[name]) {
            return Ok(());
        }
        Err(format!("{} has {} bytes that are not those written", path.display(), found.len()))
    }

    /// After a restore the directory is as it was at the backup. Each file has to be whole, or fail with EIO and be among the `unreadable`
    /// paths. One that was deleted since may also be empty, if the backup came before its write.
    pub fn begin_after_restore(&mut self, unreadable: &[String], pulse: &Pulse) -> Result<(), String> {
        let number_of = |path: &str| path.rsplit('/').next()?.split('-').next()?.parse::<u64>().ok();
        for name in list(&self.directory(0), pulse)? {
            let (path, number) = (self.directory(0).join(&name), number_of(&name).unwrap_or_default());
            let was_deleted = !self.files.values().any(|known| *known == number);
            let is_named = unreadable.iter().any(|path| number_of(path) == Some(number));
            match fs::read(&path) {
                Ok(found) if found == contents(number) || was_deleted && found.is_empty() => {}
                Err(error) if is_named && error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => {}
                found => {
                    let found = found.map(|bytes| (bytes.len(), bytes.iter().all(|byte| *byte == 0)));
                    return Err(format!(
                        "after the restore {} (deleted since the backup: {was_deleted}) reads as (length, all zeros) {found:?}",
                        path.display()
                    ));
                }
            }
        }
        pulse.call("delete the restored directory", || fs::remove_dir_all(self.directory(0)))?;
        self.files.clear();
        pulse.call("mkdir", || fs::create_dir(self.directory(0)))
    }
}

impl Worker for Names {
    fn step(&mut self, pulse: &Pulse) -> Result<(), String> {
        let mount = self.random.index(2);
        let directory = self.directory(mount);
        self.last_number += 1;
        let existing = self.files.iter().nth(self.random.index(MOST_NAMES)).map(|(name, file)| (name.clone(), *file));
        let file = existing.as_ref().map_or(self.last_number, |(_, file)| *file);
        let name = format!("{file}-{}", self.last_number);
        let path = directory.join(&name);
        match (existing, self.random.index(4)) {
            (None, _) => {
                let new = pulse.call(format_args!("create {name}"), || File::create_new(&path))?;
                pulse.call(format_args!("write {name}"), || new.write_all_at(&contents(file), 0))?;
                pulse.call(format_args!("fsync of {name}"), || new.sync_all())?;
            }
            (Some((old, _)), 0) if self.files.len() < MOST_NAMES => {
                pulse.call(format_args!("link {old} to {name}"), || fs::hard_link(directory.join(&old), &path))?;
            }
            (Some((old, _)), 0..=2) => {
                pulse.call(format_args!("rename {old} to {name}"), || fs::rename(directory.join(&old), &path))?;
                self.files.remove(&old);
            }
            (Some((old, _)), _) => {
                pulse.call(format_args!("unlink {old}"), || fs::remove_file(directory.join(&old)))?;
                self.files.remove(&old);
                return self.verify_listing(1 - mount, pulse);
            }
        }
        self.files.insert(name.clone(), file);
        self.verify_listing(1 - mount, pulse)?;
        self.verify_file(1 - mount, &name, pulse)
    }

    fn audit(&mut self, pulse: &Pulse) -> Result<(), String> {
        (0..2).try_for_each(|mount| self.verify_listing(mount, pulse))?;
        self.files.keys().enumerate().try_for_each(|(at, name)| self.verify_file(at % 2, name, pulse))
    }

    fn close(&mut self, _: &Pulse) -> Result<(), String> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Directory;
    use super::*;

    #[test]
    fn wrong_contents_and_lost_names_are_noticed() {
        let (directory, pulse) = (Directory::new("names"), Pulse::default());
        let mut names = Names::create([directory.0.clone(), directory.0.clone()], 1, &pulse).unwrap();
        (0..100).try_for_each(|_| names.step(&pulse)).unwrap();
        names.audit(&pulse).unwrap();
        let path = names.directory(0).join(names.files.keys().next().unwrap());
        fs::write(&path, [0; FILE_BYTES]).unwrap();
        assert!(names.audit(&pulse).unwrap_err().contains("not those written"));
        assert!(names.begin_after_restore(&[], &pulse).unwrap_err().contains("after the restore"));
        fs::remove_file(&path).unwrap();
        assert!(names.audit(&pulse).unwrap_err().contains("lacks [\""));
    }
}
