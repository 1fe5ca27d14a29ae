//! How a program connects: who it is, how long it waits, how much memory it may take.

use crate::volume::Volume;
use std::path::Path;
use std::time::Duration;
use weft_client::{Client, Compression, ConnectError, ConnectOptions, Identity, MemoryLimit};

/// How long a request waits for an answer unless something else is asked for. A node that dies is replaced in a few seconds.
const DEFAULT_DEADLINE: Duration = Duration::from_secs(30);

/// For [`Volume::connect`] with other than the usual settings.
#[derive(Clone, Debug)]
pub struct Options {
    connect: ConnectOptions,
    program: String,
}

impl Options {
    /// `identity`: the directory that `weft cluster init`, `weft client join` or `weft dev` made, as `/etc/weft`.
    #[must_use]
    pub fn new(identity: impl AsRef<Path>) -> Self {
        let mut connect = ConnectOptions::new(identity.as_ref());
        connect.fail_after = Some(DEFAULT_DEADLINE);
        connect.is_long_lived = true;
        let program = std::env::args().next().unwrap_or_default();
        let program =
            Path::new(&program).file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
        Self { connect, program }
    }

    /// How long a request may take: 30 s if nothing is said.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.connect.fail_after = Some(deadline);
        self
    }

    /// How much memory the session may take: 256 MiB if nothing is said.
    #[must_use]
    pub fn memory(mut self, memory: MemoryLimit) -> Self {
        self.connect.memory = memory;
        self
    }

    /// Compresses what is written on its way to the nodes, for a slow link. It is stored as it was written.
    #[must_use]
    pub fn compression(mut self, compression: Compression) -> Self {
        self.connect.compression = Some(compression);
        self
    }

    /// What `weft client list` shows in the place of a mountpoint: the program's name if nothing is said.
    #[must_use]
    pub fn program(mut self, name: impl Into<String>) -> Self {
        self.program = name.into();
        self
    }

    /// Opens a session with a volume.
    ///
    /// # Errors
    /// When there is no identity, no node answers, or the volume does not exist.
    pub async fn connect(self, volume: &str) -> Result<Volume, ConnectError> {
        let memory = self.connect.memory;
        let volume = volume.to_owned();
        Volume::start(memory, move || async move { Client::connect(&self.connect, &volume, &self.program).await }).await
    }

    /// Opens a short session with an identity that its owner renews, instead of the one in the directory.
    ///
    /// # Errors
    /// When no node answers, or the volume does not exist.
    pub async fn connect_as(mut self, identity: Identity, volume: &str) -> Result<Volume, ConnectError> {
        let (memory, volume) = (self.connect.memory, volume.to_owned());
        self.connect.is_long_lived = false;
        let connect = move || async move { Client::connect_as(&identity, &self.connect, &volume, &self.program).await };
        Volume::start(memory, connect).await
    }
}
