//! The sessions that one command has with volumes, of one cluster or two. Each is closed, also when its work is broken off: else its
//! locks would stay until its lease ends.

use crate::commands::Context;
use crate::guests::ClusterGuests;
use crate::interrupt::Interrupt;
use crate::locate;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use weft_admin::{Admin, PATIENCE, single_thread_runtime};
use weft_command::{Failure, Outcome, While, check_name};
use weft_types::map::VolumeState;
use weft_volume::{ConnectError, Options, Volume};

pub struct Sessions {
    identity: PathBuf,
    /// What `weft client list` shows.
    program: &'static str,
    /// The innermost comes last.
    open: RefCell<Vec<Volume>>,
}

impl Sessions {
    /// # Errors
    /// When there is no identity.
    pub fn new(context: Context<'_>, program: &'static str) -> Outcome<Self> {
        Ok(Self { identity: locate::identity_directory(context.cluster)?, program, open: RefCell::default() })
    }

    /// Does all the work of a command in one volume.
    ///
    /// # Errors
    /// When it cannot be opened, and those of the work.
    pub fn in_volume(&self, name: &str, work: impl AsyncFnOnce(&Volume) -> Outcome) -> Outcome {
        single_thread_runtime()?.block_on(self.with(&self.identity, name, work))
    }

    /// Works in the named volume or else in each, and goes on after one that fails. Returns what went wrong, a sentence for each.
    ///
    /// # Errors
    /// When the named volume fails, the volumes cannot be listed, or the process is told to end.
    pub fn in_each(&self, only: Option<&str>, work: impl AsyncFnMut(&str, &Volume) -> Outcome) -> Outcome<Vec<String>> {
        let names = match only {
            Some(name) => vec![name.to_owned()],
            None => {
                let admin = Admin::connect_with(&locate::identity_directory(Some(&self.identity))?, PATIENCE)?;
                let volumes = admin.volumes()?.into_iter().map(|volume| volume.record);
                volumes.filter(|volume| volume.state == VolumeState::Active).map(|volume| volume.name).collect()
            }
        };
        self.in_all_of(&names, only.is_none(), work)
    }

    /// Works in each of these volumes, and goes on after one that fails. Returns what went wrong, a sentence for each.
    ///
    /// # Errors
    /// When the process is told to end.
    pub fn in_these(&self, names: &[String], work: impl AsyncFnMut(&str, &Volume) -> Outcome) -> Outcome<Vec<String>> {
        self.in_all_of(names, true, work)
    }

    #[must_use]
    pub fn guests(&self) -> ClusterGuests<'_> {
        ClusterGuests(&self.identity)
    }

    fn in_all_of(
        &self,
        names: &[String],
        goes_on: bool,
        mut work: impl AsyncFnMut(&str, &Volume) -> Outcome,
    ) -> Outcome<Vec<String>> {
        single_thread_runtime()?.block_on(async {
            let all = async {
                let mut troubles = Vec::new();
                for name in names {
                    match self.with(&self.identity, name, async |volume| work(name, volume).await).await {
                        Err(failure) if goes_on => troubles.push(format!("{name}: {failure}")),
                        done => done?,
                    }
                }
                Ok(troubles)
            };
            let outcome = until_interrupted(all).await;
            for volume in self.open.take() {
                // The interruption is what the caller has to hear of.
                let _ = volume.close().await;
            }
            outcome
        })
    }

    /// Works in a further volume of this cluster.
    ///
    /// # Errors
    /// As [`Sessions::with`].
    pub async fn with_own<T>(&self, name: &str, work: impl AsyncFnOnce(&Volume) -> Outcome<T>) -> Outcome<T> {
        self.with(&self.identity, name, work).await
    }

    /// Works in a volume of whichever cluster.
    ///
    /// # Errors
    /// When it cannot be opened, and those of the work.
    pub async fn with<T>(
        &self,
        identity: &Path,
        name: &str,
        work: impl AsyncFnOnce(&Volume) -> Outcome<T>,
    ) -> Outcome<T> {
        self.with_options(Options::new(identity), identity, name, work).await
    }

    /// The same with other than the usual options, which name `identity`.
    ///
    /// # Errors
    /// As [`Sessions::with`].
    pub async fn with_options<T>(
        &self,
        options: Options,
        identity: &Path,
        name: &str,
        work: impl AsyncFnOnce(&Volume) -> Outcome<T>,
    ) -> Outcome<T> {
        check_name("volume", name)?;
        let volume = options.program(self.program).connect(name).await.map_err(|error| {
            let sentence = format!("could not open volume `{name}` of {}: {error}", identity.display());
            if matches!(error, ConnectError::NoVolume(_)) {
                Failure::input(sentence)
            } else {
                Failure::failed(sentence)
            }
        })?;
        self.open.borrow_mut().push(volume.clone());
        let outcome = work(&volume).await;
        self.open.borrow_mut().pop();
        let closed = volume.close().await.doing("end the session");
        outcome.and_then(|done| closed.map(|()| done))
    }
}

/// # Errors
/// Those of the work, or that the process was told to end.
pub async fn until_interrupted<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let mut interrupt = Interrupt::new()?;
    tokio::select! {
        done = work => done,
        failure = interrupt.told() => Err(failure.saying("interrupted: the same command can be typed again")),
    }
}

/// # Errors
/// When there are any troubles: a line for each.
pub fn fail_with(troubles: &[String]) -> Outcome {
    if troubles.is_empty() { Ok(()) } else { Err(Failure::failed(troubles.join("\nweft: "))) }
}

/// Runs work that uses an [`Admin`], whose runtime cannot run within that of a session.
///
/// # Errors
/// Those of the work.
pub fn beside_runtime<T: Send>(work: impl FnOnce() -> Outcome<T> + Send) -> Outcome<T> {
    std::thread::scope(|scope| scope.spawn(work).join())
        .map_err(|_| Failure::failed("a thread of this command panicked"))?
}
