//! Which background job of a disk is running, and whether its checkpoints find free space.
//!
//! Guarantees: at most one checkpoint or trim job runs. Must not know: what the jobs do.

use weft_types::invariant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Job {
    Checkpoint,
    Trim,
}

/// The outcome of the last checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum LastOutcome {
    #[default]
    HadSpace,
    /// It ran out of space, and the next attempt will get further.
    Unfinished,
    /// It ran out of space, and no attempt is due until something is deleted.
    DiskFull,
}

#[derive(Debug, Default)]
pub(super) struct CheckpointState {
    running: Option<Job>,
    last: LastOutcome,
}

impl CheckpointState {
    pub const fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    pub fn lacked_space(&self) -> bool {
        self.last != LastOutcome::HadSpace
    }

    /// Whether the next checkpoint should follow at once.
    pub const fn is_unfinished(&self) -> bool {
        matches!(self.last, LastOutcome::Unfinished)
    }

    /// Whether a checkpoint can be expected to free the journal.
    pub fn makes_progress(&self) -> bool {
        self.last != LastOutcome::DiskFull || self.is_busy()
    }

    /// A checkpoint punches holes only when it needs the space.
    pub fn may_be_punching(&self) -> bool {
        self.running.is_some_and(|job| job == Job::Trim || self.lacked_space())
    }

    pub fn job_begins(&mut self, job: Job) {
        invariant!(self.running.is_none(), "a {job:?} job begins beside {:?}", self.running);
        self.running = Some(job);
    }

    pub const fn job_ended(&mut self) {
        self.running = None;
    }

    /// The next checkpoint is being planned. Only its own outcome can ask for a further one.
    pub const fn attempt_begins(&mut self) {
        if self.is_unfinished() {
            self.last = LastOutcome::DiskFull;
        }
    }

    /// All that was planned is applied, or there was nothing to apply.
    pub const fn had_space(&mut self) {
        self.last = LastOutcome::HadSpace;
    }

    pub const fn applied_a_part(&mut self) {
        self.last = LastOutcome::Unfinished;
    }

    /// Only a retry releases the ballast, so one is due after the first ENOSPC.
    pub fn ran_out_of_space(&mut self) {
        self.last = if self.lacked_space() { LastOutcome::DiskFull } else { LastOutcome::Unfinished };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_gets_one_retry() {
        let mut state = CheckpointState::default();
        let mut attempt = || {
            state.attempt_begins();
            state.ran_out_of_space();
            (state.is_unfinished(), state.makes_progress())
        };
        assert_eq!([attempt(), attempt(), attempt()], [(true, true), (false, false), (false, false)]);
        state.had_space();
        assert!(!state.lacked_space() && state.makes_progress());
    }
}
