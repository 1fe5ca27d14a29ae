//! The file of a repository on this machine: where it is, its keys and passphrase, and the schedules that run here.
//!
//! Guarantees: only its owner can read or change it. Nothing in it is stored in the cluster, where every host could redirect backups or
//! shorten their retention.

use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use weft_backup::{Interval, Retention, TreePath};
use weft_command::{Failure, Outcome, While, check_name};
use weft_files::Readers;
use weft_repository::{Location, Repository};

const ENDING: &str = "json";

#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub location: Location,
    pub passphrase: String,
    #[serde(default)]
    pub schedules: Vec<Schedule>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Schedule {
    pub volume: String,
    pub path: TreePath,
    pub every: Interval,
    pub keep: Retention,
    pub limit_bytes_per_second: Option<NonZeroU64>,
    pub freeze: bool,
}

impl Settings {
    pub async fn open(&self) -> Outcome<Repository> {
        Repository::open(&self.location, &self.passphrase).await.map_err(super::failure)
    }
}

/// One file for each repository.
#[derive(Clone, Copy)]
pub struct Directory<'a>(pub &'a Path);

impl Directory<'_> {
    pub fn file_of(self, name: &str) -> Outcome<PathBuf> {
        if name.contains('/') {
            return Err(Failure::input(
                "name the repository as it was named in `weft backup init NAME LOCATION`, and not by its location",
            ));
        }
        check_name("repository", name).map(|()| self.0.join(format!("{name}.{ENDING}")))
    }

    pub fn find(self, name: &str) -> Outcome<Option<Settings>> {
        let path = self.file_of(name)?;
        let (shown, doing) = (path.display(), format!("read {}", path.display()));
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.doing(&doing)?,
        };
        let metadata = file.metadata().doing(&doing)?;
        if metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o077 != 0 {
            return Err(Failure::failed(format!(
                "{shown} holds keys, and is open to other users: type `chown root {shown}; chmod 600 {shown}`"
            )));
        }
        let mut text = Vec::new();
        (&file).read_to_end(&mut text).doing(&doing)?;
        // The parser's message could quote a key.
        serde_json::from_slice(&text).map(Some).map_err(|error| {
            Failure::failed(format!(
                "line {} of {shown} is not valid: correct it, or delete the file and repeat `weft backup init`",
                error.line()
            ))
        })
    }

    pub fn load(self, name: &str) -> Outcome<Settings> {
        self.find(name)?.ok_or_else(|| {
            Failure::input(format!(
                "{} has no repository `{name}`: type `weft backup init {name} LOCATION` on this machine",
                self.0.display()
            ))
        })
    }

    /// Held from reading a file to writing it, so that two commands lose no schedule.
    pub fn lock(self) -> Outcome<File> {
        let doing = format!("lock {}", self.0.display());
        weft_files::make_directory(self.0, Readers::OwnerOnly).doing(&doing)?;
        let lock = File::create(self.0.join("lock")).doing(&doing)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).doing(&doing).map(|()| lock)
    }

    pub fn store(self, name: &str, settings: &Settings) -> Outcome {
        let (path, text) = (self.file_of(name)?, serde_json::to_vec_pretty(settings).doing("write JSON")?);
        weft_files::replace(&path, &text, Readers::OwnerOnly).doing(format!("write {}", path.display()))
    }

    pub fn names(self) -> Outcome<Vec<String>> {
        let entries = match fs::read_dir(self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.doing(format!("list {}", self.0.display()))?,
        };
        let paths = entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|ending| ending == ENDING));
        let mut names: Vec<String> = paths.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect();
        names.sort_unstable();
        Ok(names)
    }
}
