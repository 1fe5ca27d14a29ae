//! The way to fuser and back, for requests that are not served on the client's own thread.
//!
//! fuser takes one end of a socket pair for the kernel's device. It reads one message a request there, and answers are
//! written there by whoever has them: the client's thread, or fuser's own. Without CAP_NET_ADMIN, which containers lack, such
//! a socket holds little (`net.core.wmem_max`), so a writer may have to wait until answers are taken out.
//!
//! **Why nobody waits for ever.** Answers are taken out by a thread that does nothing else. It waits for the next answer and
//! for the kernel, which takes an answer at once and asks nothing for it; never for the client's thread or fuser's. So whoever
//! writes an answer goes on. The client's thread never blocks on a request that it passes on (a task waits, and the others
//! run), so fuser's thread, which may wait for the client's thread to take a job, goes on too.
//!
//! Guarantees: every message fits, for long answers are not asked for. Must not know:
//! what a request means.

use super::write_answer;
use crate::negotiated::Negotiated;
use crate::recovery::kernel_request;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SendFlags, Shutdown, SocketFlags, SocketType, sockopt};
use std::cell::Cell;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use weft_client::crash::{CrashLog, Key};

/// Asked for; the kernel gives less to whom it does not trust with more.
const LINK_BYTES: usize = 4 << 20;
/// The longest message either way: an extended attribute of 64 KiB with its name.
const MESSAGE_BYTES: usize = 80 << 10;
/// What a directory is listed in at most. The kernel asks for as much as the program has room for.
const LISTING_BYTES: u32 = 64 << 10;

const HEADER_BYTES: usize = 40;
const OP_READDIR: u32 = 28;
const OP_READDIRPLUS: u32 = 44;
/// Of the size within `fuse_read_in`, which is handle, offset, size.
const SIZE_AT: usize = HEADER_BYTES + 16;

/// Makes the socket pair: our end, and fuser's.
///
/// # Errors
/// When the kernel gives no sockets, or too small ones.
pub fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    let (ours, fusers) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    for end in [&ours, &fusers] {
        sockopt::set_socket_send_buffer_size(end, LINK_BYTES)?;
        let got = sockopt::socket_send_buffer_size(end)?;
        if got < 2 * MESSAGE_BYTES {
            return Err(io::Error::other(format!(
                "a socket may hold {got} bytes only: set net.core.wmem_max of this machine to its default of 212992"
            )));
        }
    }
    Ok((ours, fusers))
}

/// Requests on their way to fuser. fuser reads an end when this is dropped.
pub struct Link {
    requests: AsyncFd<OwnedFd>,
    passed: Cell<u64>,
    answered: Arc<AtomicU64>,
    negotiated: Negotiated,
}

impl Link {
    /// Starts the thread that takes answers out and gives them to the kernel. It ends when nobody can answer any more.
    ///
    /// # Errors
    /// When there is no thread to be had, or the socket cannot be watched.
    pub fn start(ours: OwnedFd, device: OwnedFd, log: CrashLog) -> io::Result<Self> {
        let answers = ours.try_clone()?;
        let (answered, negotiated) = (Arc::<AtomicU64>::default(), Negotiated::default());
        let seen = (Arc::clone(&answered), negotiated.clone(), log);
        std::thread::Builder::new().name("weft-answers".into()).spawn(move || take_out(&answers, &device, &seen))?;
        // SAFETY: it owns the descriptor, which nothing closes or replaces before it is dropped.
        let requests = unsafe { AsyncFd::register_with_interest(ours, Interest::WRITABLE)? };
        Ok(Self { requests, passed: Cell::new(0), answered, negotiated })
    }

    /// Requests that were passed on and are not answered.
    pub fn unanswered(&self) -> u64 {
        self.passed.get().saturating_sub(self.answered.load(Ordering::Acquire))
    }

    /// So many of them will be passed on again.
    pub fn forget(&self, requests: u64) {
        self.passed.set(self.passed.get().saturating_sub(requests));
    }

    pub fn negotiated(&self) -> &Negotiated {
        &self.negotiated
    }

    /// Passes a request on.
    ///
    /// # Errors
    /// When fuser has ended, or the request is longer than any that fuser is meant for.
    pub async fn pass_on(&self, request: &mut [u8]) -> io::Result<()> {
        if matches!(operation(request), Some(OP_READDIR | OP_READDIRPLUS)) {
            limit_listing(request);
        }
        self.negotiated.asked(request);
        self.passed.set(self.passed.get() + 1);
        self.send(request).await
    }

    /// fuser reads an end from now on. The answers that are to come are still taken.
    pub fn end(&self) {
        // Without a peer there is nobody to tell.
        let _ = rustix::net::shutdown(self.requests.get_ref(), Shutdown::Write);
    }

    async fn send(&self, message: &[u8]) -> io::Result<()> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        loop {
            let mut ready = self.requests.writable().await?;
            if let Ok(sent) = ready.try_io(|link| Ok(rustix::net::send(link.get_ref(), message, flags)?)) {
                return sent.map(drop);
            }
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.end();
    }
}

fn take_out(answers: &OwnedFd, device: &OwnedFd, (answered, negotiated, log): &(Arc<AtomicU64>, Negotiated, CrashLog)) {
    let mut buffer = vec![0; MESSAGE_BYTES];
    loop {
        match rustix::io::read(answers, &mut *buffer) {
            Ok(0) => return,
            Ok(length) => {
                let answer = &buffer[..length];
                negotiated.answered(answer);
                if !is_of_our_request(answer) {
                    write_answer(device, &[answer]);
                    let unique =
                        answer.get(8..16).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_ne_bytes);
                    log.remove(Key::Request(kernel_request(unique)));
                }
                answered.fetch_add(1, Ordering::Release);
            }
            Err(Errno::INTR) => {}
            Err(error) => return tracing::debug!(%error, "fuser has ended"),
        }
    }
}

/// We tell fuser that the mount is gone, and the kernel does not wait for the answer. What the kernel is to be told without having asked
/// has no number either, but a code.
fn is_of_our_request(answer: &[u8]) -> bool {
    answer.get(4..16).is_some_and(|code_and_number| code_and_number.iter().all(|byte| *byte == 0))
}

fn operation(request: &[u8]) -> Option<u32> {
    request.get(4..8)?.try_into().ok().map(u32::from_ne_bytes)
}

/// The kernel takes a shorter listing as part of the whole and asks for the rest.
fn limit_listing(request: &mut [u8]) {
    if let Some(size) = request.get_mut(SIZE_AT..SIZE_AT + 4) {
        let asked = u32::from_ne_bytes([size[0], size[1], size[2], size[3]]);
        size.copy_from_slice(&asked.min(LISTING_BYTES).to_ne_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn request(operation: u32, body: &[u8]) -> Vec<u8> {
        let mut message = vec![0; HEADER_BYTES];
        message[..4].copy_from_slice(&((HEADER_BYTES + body.len()) as u32).to_ne_bytes());
        message[4..8].copy_from_slice(&operation.to_ne_bytes());
        message.extend_from_slice(body);
        message
    }

    #[test]
    fn the_kernel_gets_answers_to_its_own_requests_and_what_it_is_told_without_one() {
        let message = |code: i32, number: u64| {
            [&16u32.to_ne_bytes()[..], &code.to_ne_bytes()[..], &number.to_ne_bytes()[..]].concat()
        };
        assert!(is_of_our_request(&message(0, 0)));
        assert!(![message(0, 7), message(-5, 7), message(3, 0)].iter().any(|other| is_of_our_request(other)));
    }

    #[test]
    fn a_listing_is_asked_for_in_pieces_that_fit() {
        let asked = |size: u32| {
            let mut message = request(OP_READDIR, &[vec![0; 16], size.to_ne_bytes().to_vec(), vec![0; 20]].concat());
            limit_listing(&mut message);
            u32::from_ne_bytes(message[SIZE_AT..SIZE_AT + 4].try_into().unwrap())
        };
        assert_eq!((asked(4096), asked(1 << 20)), (4096, LISTING_BYTES));
    }

    /// The client's thread writes many times what the socket holds, and nobody else does anything.
    #[test]
    fn the_thread_that_waits_for_requests_can_write_any_number_of_answers() {
        const ANSWERS: usize = 200;
        let (done, finished) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let (ours, fusers) = pair().unwrap();
                let (device, kernel) = io::pipe().unwrap();
                let reader = std::thread::spawn(move || io::copy(&mut { device }, &mut io::sink()).unwrap());
                let link = Link::start(ours, kernel.into(), CrashLog::new().unwrap()).unwrap();
                for _ in 0..ANSWERS {
                    assert_eq!(rustix::io::write(&fusers, &[7; MESSAGE_BYTES]), Ok(MESSAGE_BYTES));
                }
                drop((fusers, link));
                assert_eq!(reader.join().unwrap() as usize, ANSWERS * MESSAGE_BYTES);
            });
            done.send(()).unwrap();
        });
        finished.recv_timeout(Duration::from_secs(120)).expect("the answers of one thread held it up");
    }
}
