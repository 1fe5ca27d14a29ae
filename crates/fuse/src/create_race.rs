//! `open(O_CREAT)` when another host creates the name between the kernel's LOOKUP and its CREATE.
//!
//! The kernel takes whatever CREATE returns for a new file and checks no permissions on it. So the mount answers ESTALE. The kernel then repeats
//! the open, finds the file, and makes all checks of an ordinary open: mode, groups, ACL, capabilities, `fs.protected_regular`.
//!
//! The kernel repeats only once. If the name is gone again by then, a second CREATE could lose too, and the program would get ESTALE. So the
//! repeated LOOKUP gets the file that won, which had the name during this same system call and can still be opened (decision 0040). The
//! program still gets ESTALE if that file is removed, this host stalls for over a second, and the name is created again.

#[cfg(test)]
mod tests;

/// Apart from the adapter's other planted bugs, because the simulator has no kernel that checks permissions.
#[allow(dead_code)]
pub mod mutants {
    weft_types::planted_bugs! {
        /// A CREATE that finds another host's file opens it, so the kernel checks no permissions (S2.2).
        CreateOpensExisting,
        /// The open that the kernel repeats after such a CREATE can lose the race a second time.
        ForgetLostCreate,
    }
}

use crate::names::Place;
use crate::server::Server;
use mutants::{Mutant, planted};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Instant;
use weft_client::KernelThread;
use weft_types::limits::UNNAMED_GRACE;
use weft_types::{Attributes, ErrorKind, InodeNumber};

/// Opens that the kernel is about to repeat. At most one for each thread, and none older than the grace of an unlinked file.
#[derive(Default)]
pub struct LostCreates(RefCell<BTreeMap<KernelThread, LostCreate>>);

struct LostCreate {
    place: Place,
    winner: InodeNumber,
    at: Instant,
}

impl LostCreate {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < UNNAMED_GRACE
    }
}

impl LostCreates {
    pub fn note(&self, thread: Option<KernelThread>, place: Place, winner: InodeNumber) {
        let Some(thread) = thread.filter(|_| !planted(Mutant::ForgetLostCreate)) else { return };
        let mut lost = self.0.borrow_mut();
        lost.retain(|_, create| create.is_recent());
        lost.insert(thread, LostCreate { place, winner, at: Instant::now() });
    }

    /// The file that won, if this LOOKUP belongs to a repeated open. Later ones do not get it.
    pub fn take(&self, thread: Option<KernelThread>, parent: InodeNumber, name: &[u8]) -> Option<InodeNumber> {
        let (thread, mut lost) = (thread?, self.0.borrow_mut());
        lost.get(&thread).filter(|create| create.place.parent == parent && create.place.name == name)?;
        lost.remove(&thread).filter(LostCreate::is_recent).map(|create| create.winner)
    }
}

impl Server {
    /// # Errors
    /// `NotFound` when the file is gone altogether: the kernel then sends another CREATE.
    pub async fn unlinked_since_create(&self, winner: InodeNumber) -> Result<Attributes, ErrorKind> {
        self.attributes(winner)
            .await
            .map_err(|error| if error == ErrorKind::Stale { ErrorKind::NotFound } else { error })
    }
}
