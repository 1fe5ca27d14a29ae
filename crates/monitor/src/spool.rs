//! The file that keeps the undelivered alarms of one receiver across a restart.
//!
//! Guarantees: a crash leaves the old contents or the new ones; a file that cannot be read or written is logged, and stops nothing.

use crate::mutants::{Mutant, planted};
use crate::outbox::{LOG_TARGET, Queued};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

pub(crate) struct Spool {
    directory: PathBuf,
    file: PathBuf,
}

impl Spool {
    pub(crate) fn new(directory: &Path, receiver: &str) -> Self {
        Self { directory: directory.to_owned(), file: directory.join(format!("undelivered-{receiver}.json")) }
    }

    pub(crate) fn load(&self) -> Vec<Queued> {
        match self.read() {
            Ok(_) if planted(Mutant::ForgetAlarmsAtRestart) => Vec::new(),
            Ok(alarms) => alarms,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                let file = self.file.display();
                tracing::error!(target: LOG_TARGET, %file, %error, "undelivered alarms cannot be read: they are only in the log");
                Vec::new()
            }
        }
    }

    pub(crate) fn save(&self, alarms: &[Queued]) {
        if let Err(error) = self.write(alarms) {
            let file = self.file.display();
            tracing::error!(target: LOG_TARGET, %file, %error, "undelivered alarms cannot be saved: a restart would lose them");
        }
    }

    fn read(&self) -> io::Result<Vec<Queued>> {
        Ok(serde_json::from_slice(&fs::read(&self.file)?)?)
    }

    fn write(&self, alarms: &[Queued]) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        let new = self.file.with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(alarms)?)?;
        file.sync_all()?;
        fs::rename(&new, &self.file)?;
        File::open(&self.directory)?.sync_all()
    }
}
