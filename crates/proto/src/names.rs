//! What a mount and the leader tell each other about the mount's cache of names and attributes (design 9.1).

use crate::namespace::{FileRecord, Mutation, Query};
use serde::{Deserialize, Serialize};
use weft_types::{InodeNumber, MapVersion, RequestNumber, SessionId};

/// A state of the namespace, as one leader counts. A later state has a higher version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
pub struct NamesVersion {
    pub term: u64,
    pub changes: u64,
}

/// A session that wants a lease with its answer.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Tenant {
    pub session: SessionId,
    /// What its cache has reached.
    pub heard: NamesVersion,
}

/// The requests that can bring a lease.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LeasedRequest {
    Query(Query),
    /// Who asks so also promises to put nothing behind the first chunk of a file before it has room there (design 9.2).
    Mutate {
        request: RequestNumber,
        low_water: RequestNumber,
        mutation: Mutation,
    },
}

/// With these facts the cache is right, until `NAME_LEASE` after the request was sent or until a recall.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NameLease {
    /// The leader follows the cache from here on. What came under another `since` is void.
    pub since: NamesVersion,
    pub version: NamesVersion,
    /// What was asked for, and what has changed after `Tenant::heard`. Inodes come before names.
    pub facts: Vec<Fact>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Fact {
    Inode {
        record: FileRecord,
        has_xattrs: bool,
        is_empty_directory: bool,
    },
    Gone(InodeNumber),
    Name {
        parent: InodeNumber,
        name: Vec<u8>,
        inode: Option<InodeNumber>,
    },
    /// The tenant has this file open, and no other session has.
    Alone(InodeNumber),
    /// The tenant has this file open, and no other session has had it open for writing since that version.
    NoOtherWriter {
        inode: InodeNumber,
        since: NamesVersion,
    },
    /// The leader's map. A tenant with an older one may not know of a loss.
    Map(MapVersion),
}
