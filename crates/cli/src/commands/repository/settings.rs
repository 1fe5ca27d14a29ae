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
use std::time::Duration;
use weft_backup::backups::Backup;
use weft_backup::{Interval, LongRetention, TimeOfDay, TreePath};
use weft_command::{Failure, Outcome, While, check_name};
use weft_local::files::Readers;
use weft_repository::{Access, Location, Repository};

const ENDING: &str = "json";
const CHANGED: &str = "changed";

#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub location: Location,
    pub passphrase: String,
    /// Of the repository that `init` found there.
    #[serde(default)]
    pub identity: Option<String>,
    #[serde(default)]
    pub append_only: bool,
    #[serde(default)]
    pub schedules: Vec<Schedule>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    pub volume: String,
    pub path: TreePath,
    pub every: Interval,
    #[serde(default)]
    pub at: Option<TimeOfDay>,
    /// `None`: another machine prunes.
    pub keep: Option<LongRetention>,
    pub limit_bytes_per_second: Option<NonZeroU64>,
    pub freeze: bool,
    #[serde(default = "usual_verification")]
    pub verify_every: Option<Interval>,
    /// Only a VM's own schedule is stored.
    #[serde(skip)]
    pub origin: weft_backup::pattern::Origin,
}

pub fn usual_verification() -> Option<Interval> {
    std::num::NonZeroU32::new(30 * 86_400).map(Interval)
}

/// One file for each repository, and how this command uses them.
#[derive(Clone, Copy)]
pub struct Directory<'a> {
    pub path: &'a Path,
    pub as_of: Option<jiff::Timestamp>,
    pub patience: Duration,
}

impl Directory<'_> {
    pub const fn access(self, is_append_only: bool) -> Access {
        Access { is_append_only, as_of: self.as_of, patience: self.patience }
    }

    pub async fn open(self, settings: &Settings) -> Outcome<Repository> {
        let opened =
            Repository::open(&settings.location, &settings.passphrase, self.access(settings.append_only)).await;
        let repository = opened.map_err(|error| match error {
            weft_repository::Error::WrongPassphrase => Failure::input(format!(
                "this machine's passphrase does not open {}: if it was changed, repeat `weft backup init` with the one that it has{}",
                settings.location,
                if self.as_of.is_some() { " had then, and with --as-of" } else { "" }
            )),
            error => super::failure(error),
        })?;
        if self.as_of.is_none() && settings.identity.as_ref().is_some_and(|known| *known != repository.identity()) {
            return Err(Failure::failed(format!(
                "{} holds another repository than before: mount the right disk, or give this one a name of its own with `weft backup init`",
                settings.location
            )));
        }
        Ok(repository)
    }

    pub fn file_of(self, name: &str) -> Outcome<PathBuf> {
        if name.contains('/') {
            return Err(Failure::input(
                "name the repository as it was named in `weft backup init NAME LOCATION`, and not by its location",
            ));
        }
        check_name("repository", name).map(|()| self.path.join(format!("{name}.{ENDING}")))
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
                self.path.display()
            ))
        })
    }

    /// After a command without a cluster that may have found damage or deleted backups. The next one with a cluster passes that on.
    pub fn note_change(self, name: &str) {
        // A schedule looks each hour anyway.
        let _ =
            fs::write(self.path.join(format!("{name}.{CHANGED}")), jiff::Timestamp::now().as_millisecond().to_string());
    }

    /// Whether that has happened since the cluster's record was compared with the repository.
    pub fn has_changed(self, backup: &Backup) -> bool {
        let noted = fs::read_to_string(self.path.join(format!("{}.{CHANGED}", backup.repository)));
        noted.is_ok_and(|noted| noted.parse().ok() >= backup.compared_milliseconds)
    }

    /// Held from reading a file to writing it, so that two commands lose no schedule.
    pub fn lock(self) -> Outcome<File> {
        let doing = format!("lock {}", self.path.display());
        weft_local::files::make_directory(self.path, Readers::OwnerOnly).doing(&doing)?;
        let lock = File::create(self.path.join("lock")).doing(&doing)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).doing(&doing).map(|()| lock)
    }

    pub fn store(self, name: &str, settings: &Settings) -> Outcome {
        let (path, text) = (self.file_of(name)?, serde_json::to_vec_pretty(settings).doing("write JSON")?);
        weft_local::files::replace(&path, &text, Readers::OwnerOnly).doing(format!("write {}", path.display()))
    }

    pub fn names(self) -> Outcome<Vec<String>> {
        let entries = match fs::read_dir(self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.doing(format!("list {}", self.path.display()))?,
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
