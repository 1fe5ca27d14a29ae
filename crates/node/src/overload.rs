//! Whether this machine has far more work than processors, so that a late thread is no sign of a fault (design 16).

/// With this many, a thread gets about 6 % of a processor.
const RUNNABLE_PER_PROCESSOR: i64 = 16;

/// At this moment. The load averages would lag by a minute, and count threads that wait for a disk.
pub(crate) fn is_overloaded() -> bool {
    // SAFETY: `sysconf` has no preconditions. Like the file, it describes the whole machine and not this cgroup.
    let processors = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
    std::fs::read_to_string("/proc/loadavg").is_ok_and(|text| shows_overload(&text, processors))
}

fn shows_overload(loadavg: &str, processors: i64) -> bool {
    let runnable = loadavg.split([' ', '/']).nth(3).and_then(|count| count.parse::<i64>().ok());
    runnable >= Some(processors.max(1) * RUNNABLE_PER_PROCESSOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_threads_that_are_runnable_now_make_an_overload() {
        assert_eq!([2, 64].map(|processors| shows_overload("0.10 0.20 0.30 101/900 77\n", processors)), [true, false]);
        assert!(!shows_overload("99.00 99.00 99.00 3/900 77\n", 2) && !shows_overload("", 2));
    }
}
