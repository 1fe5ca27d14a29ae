//! A queue of log lines that is bounded in bytes, in front of tracing's non-blocking writer.
//!
//! Guarantees: a line is either written or counted as lost, and the count is logged once the log works again. Must not know: where lines go.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder};

/// The smallest memory budget of a daemon is 64 MiB.
const MOST_QUEUED_BYTES: usize = 1 << 20;
/// A shorter line counts as this long, so that the writer's own limit, which is in lines, is never reached.
const LEAST_LINE_BYTES: usize = 256;

fn weight_bytes(line: &[u8]) -> usize {
    line.len().max(LEAST_LINE_BYTES)
}

#[derive(Default)]
struct Counters {
    /// Includes the line that is being written.
    queued_bytes: AtomicUsize,
    lost_lines: AtomicU64,
}

pub struct Queue {
    writer: NonBlocking,
    counters: Arc<Counters>,
}

impl Queue {
    /// `prepare_thread` is the first thing that the writing thread does.
    pub fn new(log: impl Write + Send + 'static, prepare_thread: fn()) -> Self {
        let counters = Arc::<Counters>::default();
        let prepare_thread = Some(prepare_thread);
        let sink = Sink { log, prepare_thread, counters: Arc::clone(&counters), reported_lines: 0, is_torn: false };
        let builder = NonBlockingBuilder::default().buffered_lines_limit(MOST_QUEUED_BYTES / LEAST_LINE_BYTES);
        let (writer, guard) = builder.lossy(true).thread_name("weft-log").finish(sink);
        // Dropping the guard prints to standard output if the queue is full, and that may be the same blocked log.
        std::mem::forget(guard);
        let queue = Self { writer, counters };
        // The writer has no hook for the start of its thread.
        queue.send(b"");
        queue
    }

    pub fn send(&self, line: &[u8]) {
        let add = |queued: usize| Some(queued + weight_bytes(line)).filter(|sum| *sum <= MOST_QUEUED_BYTES);
        if self.counters.queued_bytes.try_update(Ordering::SeqCst, Ordering::SeqCst, add).is_ok() {
            // A lossy writer never fails.
            let _ = self.writer.clone().write(line);
        } else {
            self.counters.lost_lines.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.counters.queued_bytes.load(Ordering::SeqCst) == 0
    }

    pub fn lost_lines(&self) -> u64 {
        self.counters.lost_lines.load(Ordering::Relaxed)
    }
}

/// The writing thread's side. It gets one line in each call, and counts errors, which tracing's writer ignores.
struct Sink<W> {
    log: W,
    prepare_thread: Option<fn()>,
    counters: Arc<Counters>,
    reported_lines: u64,
    /// A failed write has left the beginning of a line in the log.
    is_torn: bool,
}

impl<W: Write> Sink<W> {
    fn put(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.log.write_all(b"\n")?;
            self.is_torn = false;
        }
        let mut rest = line;
        while !rest.is_empty() {
            match self.log.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => (rest, self.is_torn) = (&rest[bytes..], bytes < rest.len()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The report passes through the queue, to get the log's format. It has the total, because a report can be lost too.
    fn report_losses(&mut self) {
        let lost_lines = self.counters.lost_lines.load(Ordering::Relaxed);
        let has_space = self.counters.queued_bytes.load(Ordering::SeqCst) < MOST_QUEUED_BYTES / 2;
        if lost_lines > self.reported_lines && has_space {
            self.reported_lines = lost_lines;
            tracing::error!(
                lost_lines,
                "the log was blocked or unwritable, and has lost lines since this process began"
            );
        }
    }
}

impl<W: Write> Write for Sink<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_all(line).map(|()| line.len())
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        if let Some(prepare_thread) = self.prepare_thread.take() {
            prepare_thread();
        }
        if self.put(line).is_ok() {
            self.report_losses();
        } else {
            self.counters.lost_lines.fetch_add(1, Ordering::Relaxed);
        }
        self.counters.queued_bytes.fetch_sub(weight_bytes(line), Ordering::SeqCst);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::time::{Duration, Instant};

    /// A write waits while the test holds the lock.
    #[derive(Clone, Default)]
    struct Disk(Arc<Mutex<Contents>>);

    #[derive(Default)]
    struct Contents {
        bytes: Vec<u8>,
        capacity_bytes: usize,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut contents = self.0.lock().unwrap();
            let fitting = bytes.len().min(contents.capacity_bytes - contents.bytes.len());
            contents.bytes.extend(&bytes[..fitting]);
            if fitting == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(fitting) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn drain(queue: &Queue) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !queue.is_empty() {
            assert!(Instant::now() < deadline, "the queue does not drain");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_blocked_log_keeps_a_bounded_queue_and_counts_the_rest() {
        for (line_bytes, kept_lines) in [(1, 4096), (4096, 256)] {
            let disk = Disk::default();
            let queue = Queue::new(disk.clone(), || ());
            drain(&queue);
            let mut frozen = disk.0.lock().unwrap();
            (0..5000).for_each(|_| queue.send(&vec![b'\n'; line_bytes]));
            frozen.capacity_bytes = usize::MAX;
            drop(frozen);
            drain(&queue);
            assert_eq!(disk.0.lock().unwrap().bytes.len(), kept_lines * line_bytes);
            assert_eq!(queue.lost_lines(), 5000 - kept_lines as u64);
        }
    }

    #[test]
    fn a_full_disk_costs_counted_lines_and_spoils_no_later_one() {
        let disk = Disk::default();
        let queue = Queue::new(disk.clone(), || ());
        for (capacity_bytes, lines) in [(6, &["one\n", "two\n", "three\n"][..]), (100, &["four\n"])] {
            disk.0.lock().unwrap().capacity_bytes = capacity_bytes;
            lines.iter().for_each(|line| queue.send(line.as_bytes()));
            drain(&queue);
        }
        assert_eq!(disk.0.lock().unwrap().bytes, b"one\ntw\nfour\n");
        assert_eq!(queue.lost_lines(), 2);
    }
}
