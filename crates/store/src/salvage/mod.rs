//! Reads a disk that may not open.

pub(crate) fn guess_state<D: crate::disk::Disk>(_: &D) -> Option<crate::state::DiskState> {
    None
}
