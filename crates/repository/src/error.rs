//! What can go wrong with a repository, each with its cause and what to do.

pub type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Volume(#[from] weft_backup::Error),
    #[error("could not {doing}: {cause}")]
    Store { doing: String, cause: String },
    #[error("{0}")]
    BadLocation(String),
    #[error("{0} holds no repository: check that it is mounted, or create one with `weft backup init`")]
    NoRepository(String),
    #[error("{0} has backups, but its object `config` is missing: put that back, for it holds the key")]
    KeyMissing(String),
    #[error("the passphrase does not open this repository: give the one with which it was created")]
    WrongPassphrase,
    #[error("the repository has format {0}, which this release does not know: use the release that wrote it")]
    UnknownVersion(u32),
    #[error("the object {0} is missing from the repository: type `weft backup verify` to see which backups need it")]
    Missing(String),
    #[error("the object {0} is damaged: type `weft backup verify` to see which backups need it")]
    Damaged(String),
    #[error("the backup has no {0}: see `weft backup list`")]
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
