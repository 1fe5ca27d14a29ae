//! What can go wrong with a repository, each with its cause and what to do.

pub type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Volume(#[from] weft_backup::Error),
    #[error("could not {doing}: {cause}")]
    Store { doing: String, cause: String },
    #[error("could not {doing}: access is denied ({cause}); check the keys, the region and this machine's clock")]
    Denied { doing: String, cause: String },
    #[error(
        "the repository is full: delete backups with `weft backup prune`, enlarge it, or move large files out of the path that is \
         backed up"
    )]
    Full,
    #[error("a repository that is read as it was at an earlier time cannot be changed: leave out --as-of")]
    InThePast,
    #[error("this machine's keys for the repository only add to it: type this on the machine that prunes")]
    AppendOnly,
    #[error("{0}")]
    NotClear(String),
    #[error("backup {0} is protected: first type `weft backup unprotect REPOSITORY {0}`")]
    Protected(String),
    #[error(
        "the index of backup {0} is missing or damaged, so it is unknown which data it needs: finish copying the repository, or \
         delete that backup with `weft backup prune REPOSITORY --delete {0} --yes`"
    )]
    IndexLost(String),
    #[error("the index of this backup would exceed 1 GiB: back up the directories of the path one by one")]
    TooLarge,
    #[error("{0}")]
    BadLocation(String),
    #[error(
        "{0} holds no repository: check that it is mounted, read a versioned bucket --as-of an earlier time, or create one with `weft backup init`"
    )]
    NoRepository(String),
    #[error(
        "{0} has backups, but `config` and `copies/config` are missing: put one back, for it holds the key, or read a versioned bucket --as-of an earlier time"
    )]
    KeyMissing(String),
    #[error(
        "the repository or its backups have disappeared during this command: check that its disk is mounted or its bucket intact, and \
         repeat the command"
    )]
    Vanished,
    #[error("the passphrase does not open this repository: give the one that was set last")]
    WrongPassphrase,
    #[error("the repository has format {0}, which this release does not know: use the release that wrote it")]
    UnknownVersion(u32),
    #[error("the object {0} is missing from the repository: type `weft backup verify` to see which backups need it")]
    Missing(String),
    #[error("the object {0} is damaged: type `weft backup verify` to see which backups need it")]
    Damaged(String),
    #[error("the volume could not read these data when the backup was made")]
    NeverRead,
    #[error(
        "the backup has lost {path} at byte {offset} ({cause}): name an older backup with --backup, or add --skip-lost to restore all \
         that is left"
    )]
    Lost { path: weft_backup::TreePath, offset: u64, cause: Box<Self> },
    #[error("the backup has no {0}: see `weft backup files`, or name an older one with --backup")]
    NotInBackup(weft_backup::TreePath),
    #[error("a prune has removed the base of this backup, or gave the backup up: run it again")]
    Overtaken,
    #[error("another prune of this repository is running: wait for it, and try again")]
    PruneRunning,
}

impl Error {
    /// Whether the request or its input was wrong, so that the same again would not help.
    #[must_use]
    pub const fn is_of_request(&self) -> bool {
        match self {
            Self::Volume(error) => error.is_of_request(),
            Self::BadLocation(_) | Self::WrongPassphrase | Self::UnknownVersion(_) | Self::NotInBackup(_) => true,
            Self::InThePast | Self::AppendOnly | Self::NotClear(_) | Self::Protected(_) => true,
            _ => false,
        }
    }

    /// Whether an object is not what was written. Other errors say nothing about it.
    pub(crate) const fn is_damage(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged(_))
    }

    pub(crate) fn store(doing: impl std::fmt::Display, cause: impl std::fmt::Display) -> Self {
        Self::Store { doing: doing.to_string(), cause: cause.to_string() }
    }
}
