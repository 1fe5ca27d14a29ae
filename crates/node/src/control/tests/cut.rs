//! What tests do to the node at a control address: cut it off from the others, or take a timeout away.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Mutex;

static CUT: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());

pub(crate) fn is_cut(from: SocketAddr, to: SocketAddr) -> bool {
    let cut = CUT.lock().unwrap();
    cut.contains(&from) || cut.contains(&to)
}

/// Cuts a node off from all others, both ways.
pub(crate) fn isolate(address: SocketAddr) {
    CUT.lock().unwrap().insert(address);
}

pub(crate) fn heal(address: SocketAddr) {
    CUT.lock().unwrap().remove(&address);
}

static HELD: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());

/// While this lives, a question for a size never times out at the node.
pub(crate) struct HeldSizeQuestions(SocketAddr);

pub(crate) fn hold_size_questions(address: SocketAddr) -> HeldSizeQuestions {
    HELD.lock().unwrap().insert(address);
    HeldSizeQuestions(address)
}

pub(crate) fn holds_size_questions(address: SocketAddr) -> bool {
    HELD.lock().unwrap().contains(&address)
}

impl Drop for HeldSizeQuestions {
    fn drop(&mut self) {
        HELD.lock().unwrap().remove(&self.0);
    }
}

static SAVING: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());

/// While this lives, the node does not finish storing a new incarnation.
pub(crate) struct HeldIncarnation(SocketAddr);

pub(crate) fn hold_incarnation(address: SocketAddr) -> HeldIncarnation {
    SAVING.lock().unwrap().insert(address);
    HeldIncarnation(address)
}

pub(crate) fn holds_incarnation(address: SocketAddr) -> bool {
    SAVING.lock().unwrap().contains(&address)
}

impl Drop for HeldIncarnation {
    fn drop(&mut self) {
        SAVING.lock().unwrap().remove(&self.0);
    }
}
