//! The planted bugs of the crates that run in the simulator, and planting one for a run.
//!
//! `cases` lists the runs that catch them, and `hunt` finds such runs. Each bug also has a scripted test, which needs no seed.

mod cases;
mod hunt;

pub use cases::{Case, Cases};
pub use hunt::{Found, hunt};

use weft_client::core::mutants::Mutant as Core;
use weft_client::mutants::Mutant as Client;
use weft_fuse::mutants::Mutant as Fuse;
use weft_meta::mutants::Mutant as Meta;
use weft_node::mutants::Mutant as Node;
use weft_raft::mutants::Mutant as Raft;
use weft_replication::Mutant as Replication;
use weft_store::Mutant as Store;

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    Meta(Meta),
    Replication(Replication),
    Store(Store),
    Raft(Raft),
    Node(Node),
    Client(Client),
    Core(Core),
    Fuse(Fuse),
}

impl Bug {
    /// Each of them once.
    pub fn all() -> impl Iterator<Item = Self> {
        let meta = Meta::ALL.into_iter().map(Self::Meta);
        let replication = Replication::ALL.into_iter().map(Self::Replication);
        let store = Store::ALL.into_iter().map(Self::Store);
        meta.chain(replication)
            .chain(store)
            .chain(Raft::ALL.into_iter().map(Self::Raft))
            .chain(Node::ALL.into_iter().map(Self::Node))
            .chain(Client::ALL.into_iter().map(Self::Client))
            .chain(Core::ALL.into_iter().map(Self::Core))
            .chain(Fuse::ALL.into_iter().map(Self::Fuse))
    }

    /// Crate and name, as on the command line.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Meta(mutant) => format!("meta::{mutant:?}"),
            Self::Replication(mutant) => format!("replication::{mutant:?}"),
            Self::Store(mutant) => format!("store::{mutant:?}"),
            Self::Raft(mutant) => format!("raft::{mutant:?}"),
            Self::Node(mutant) => format!("node::{mutant:?}"),
            Self::Client(mutant) => format!("client::{mutant:?}"),
            Self::Core(mutant) => format!("core::{mutant:?}"),
            Self::Fuse(mutant) => format!("fuse::{mutant:?}"),
        }
    }

    /// # Errors
    /// When no bug has this name.
    pub fn named(name: &str) -> Result<Self, String> {
        Self::all().find(|bug| bug.name() == name).ok_or_else(|| format!("no planted bug is called {name}"))
    }

    fn switch(self, on: bool) {
        match self {
            Self::Meta(mutant) => weft_meta::mutants::plant(on.then_some(mutant)),
            Self::Replication(mutant) => weft_replication::mutants::plant(on.then_some(mutant)),
            Self::Store(mutant) => weft_store::mutants::plant(on.then_some(mutant)),
            Self::Raft(mutant) => weft_raft::mutants::plant(on.then_some(mutant)),
            Self::Node(mutant) => weft_node::mutants::plant(on.then_some(mutant)),
            Self::Client(mutant) => weft_client::mutants::plant(on.then_some(mutant)),
            Self::Core(mutant) => weft_client::core::mutants::plant(on.then_some(mutant)),
            Self::Fuse(mutant) => weft_fuse::mutants::plant(on.then_some(mutant)),
        }
    }
}

/// Keeps a bug planted on this thread until it is dropped.
pub(crate) struct Planted(Bug);

impl Planted {
    pub fn new(bug: Bug) -> Self {
        bug.switch(true);
        Self(bug)
    }
}

impl Drop for Planted {
    fn drop(&mut self) {
        self.0.switch(false);
    }
}
