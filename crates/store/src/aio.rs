//! Several direct reads or writes in flight at once, through Linux's native AIO (decision 0076).
//!
//! Guarantees: [`run`] returns only when the kernel has let go of every buffer. A killed process keeps its disks' locks until its writes have
//! completed, which io_uring would not ensure. Must not know: what the files hold.

use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::{Mutex, Once, PoisonError};

/// The queue depth of one AIO context. The kernel counts it against `fs.aio-max-nr`, which the guests' QEMU processes share.
const DEPTH: usize = 128;
const OPCODE_READ: u16 = 0;
const OPCODE_WRITE: u16 = 1;

/// Contexts that no thread uses now. None is destroyed, because `io_destroy` waits for an RCU grace period.
static IDLE: Mutex<Vec<Context>> = Mutex::new(Vec::new());

/// One direct read or write. The caller aligns its buffer, offset and length to blocks.
pub(crate) struct Request<'r>(libc::iocb, PhantomData<&'r mut [u8]>);

impl<'r> Request<'r> {
    pub(crate) fn read(file: BorrowedFd<'r>, buffer: &'r mut [u8], offset: u64) -> Self {
        Self::new(OPCODE_READ, file, buffer.as_mut_ptr(), buffer.len(), offset)
    }

    pub(crate) fn write(file: BorrowedFd<'r>, bytes: &'r [u8], offset: u64) -> Self {
        Self::new(OPCODE_WRITE, file, bytes.as_ptr(), bytes.len(), offset)
    }

    fn new(opcode: u16, file: BorrowedFd<'r>, buffer: *const u8, length_bytes: usize, offset: u64) -> Self {
        // SAFETY: all fields are integers.
        let mut control: libc::iocb = unsafe { std::mem::zeroed() };
        (control.aio_lio_opcode, control.aio_fildes) = (opcode, file.as_raw_fd().cast_unsigned());
        (control.aio_buf, control.aio_nbytes) = (buffer.expose_provenance() as u64, length_bytes as u64);
        control.aio_offset = offset.cast_signed();
        Self(control, PhantomData)
    }
}

/// The kernel's `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Event {
    data: u64,
    control: u64,
    result: i64,
    second_result: i64,
}

struct Context(libc::c_ulong);

impl Context {
    fn take() -> Option<Self> {
        static WARNED: Once = Once::new();
        if let Some(idle) = IDLE.lock().unwrap_or_else(PoisonError::into_inner).pop() {
            return Some(idle);
        }
        let mut id: libc::c_ulong = 0;
        // SAFETY: the kernel writes only to `id`.
        if unsafe { libc::syscall(libc::SYS_io_setup, DEPTH, &raw mut id) } == 0 {
            return Some(Self(id));
        }
        let error = io::Error::last_os_error();
        WARNED.call_once(
            || tracing::warn!(%error, "no AIO context, so bulk I/O runs one request at a time: raise fs.aio-max-nr"),
        );
        None
    }

    /// Returns how many requests the kernel has accepted, from the first on.
    ///
    /// # Safety
    /// The caller has to [`Self::reap`] those before it lets go of the requests.
    unsafe fn submit(&self, requests: &mut [Request<'_>]) -> usize {
        let mut controls: Vec<*mut libc::iocb> = requests.iter_mut().map(|request| &raw mut request.0).collect();
        // SAFETY: each control block names a buffer that its request borrows.
        let taken = unsafe { libc::syscall(libc::SYS_io_submit, self.0, controls.len(), controls.as_mut_ptr()) };
        usize::try_from(taken).unwrap_or(0)
    }

    /// Waits for `least` completions, or for a signal.
    fn reap<'e>(&self, least: usize, events: &'e mut [Event]) -> &'e [Event] {
        let no_timeout = std::ptr::null::<libc::timespec>();
        // SAFETY: the kernel writes at most `events.len()` events.
        let reaped = unsafe {
            libc::syscall(libc::SYS_io_getevents, self.0, least, events.len(), events.as_mut_ptr(), no_timeout)
        };
        if reaped < 0 && io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            // Unwinding would free buffers that the kernel still uses.
            std::process::abort();
        }
        &events[..usize::try_from(reaped).unwrap_or(0)]
    }
}

/// Returns the bytes that each request has transferred. One that the kernel has not taken has transferred none, and is left to the caller.
pub(crate) fn run(mut requests: Vec<Request<'_>>) -> Vec<io::Result<usize>> {
    let mut results: Vec<io::Result<usize>> = requests.iter().map(|_| Ok(0)).collect();
    let Some(context) = (!requests.is_empty()).then(Context::take).flatten() else { return results };
    requests.iter_mut().zip(0..).for_each(|(request, number)| request.0.aio_data = number);
    let (mut waiting, mut in_flight, mut events) = (&mut requests[..], 0, [Event::default(); DEPTH]);
    while !waiting.is_empty() || in_flight > 0 {
        let room = waiting.len().min(DEPTH - in_flight);
        // SAFETY: the loop ends only when nothing is in flight.
        let taken = if room > 0 { unsafe { context.submit(&mut waiting[..room]) } } else { 0 };
        let refused = usize::from(room > 0 && taken == 0);
        waiting = &mut waiting[taken + refused..];
        in_flight += taken;
        let least = if waiting.is_empty() { in_flight } else { in_flight.div_ceil(2) };
        for event in context.reap(least, &mut events) {
            let error = |_| io::Error::from_raw_os_error(-event.result as i32);
            results[event.data as usize] = usize::try_from(event.result).map_err(error);
            in_flight -= 1;
        }
    }
    IDLE.lock().unwrap_or_else(PoisonError::into_inner).push(context);
    results
}
