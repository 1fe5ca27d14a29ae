//! The process that serves a mount, when another one asks for it.

use super::messages::{Message, MountLeft, give, hear, say};
use crate::device::Served;
use crate::former::Claim;
use crate::server::Server;
use std::io;
use std::net::Shutdown;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;
use weft_client::crash::Key;
use weft_client::{NumbersLeft, boot_time};

/// Programs wait meanwhile, so it is short. Mostly it takes some milliseconds.
const LONGEST_REST: Duration = Duration::from_secs(5);
/// How long the next process may take to say that the mount is its own. Programs wait.
const LONGEST_SILENCE: Duration = Duration::from_secs(5);
/// The next process asks the cluster for the session.
const LONGEST_PREPARATION: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// A mount as this process serves it.
pub struct Mount {
    pub server: Rc<Server>,
    pub served: Served,
    pub claim: Rc<Claim>,
    /// Of the process that the operator has started.
    pub process_id: u32,
}

/// Answers whoever asks for the mount, until one has it: then this returns. `place` is where he finds the socket.
///
/// # Errors
/// When there can be no socket.
pub async fn listen(mount: &Mount, place: &Path) -> io::Result<()> {
    // Of a process before.
    match std::fs::remove_file(place) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // Its directory is root's alone.
    let listener = UnixListener::bind(place)?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        match mount.answer(&mut stream).await {
            Ok(End::Taken) => return Ok(()),
            Ok(End::Kept) => {}
            Err(error) => tracing::debug!(%error, "the process that asked to take this mount over has gone"),
        }
    }
}

enum End {
    Taken,
    Kept,
}

impl Mount {
    async fn answer(&self, stream: &mut UnixStream) -> io::Result<End> {
        let client = &self.server.client;
        say(stream, &Message::Offer { process: self.process_id, session: client.name() }).await?;
        // Who only wanted to know who serves says nothing more.
        let Ok(Message::Ready) = timeout(LONGEST_PREPARATION, hear(stream)).await? else { return Ok(End::Kept) };
        let Some(init) = self.served.negotiated().again() else {
            say(stream, &Message::Refused("the mount has not begun yet: try again".into())).await?;
            return Ok(End::Kept);
        };
        // The next process would not know what the kernel has.
        self.server.end_loans().await;
        // While requests still come: what is durable by then need not be waited for.
        let _ = timeout(LONGEST_REST, client.prepare_to_rest()).await;
        let since = boot_time();
        let end = match self.rest().await {
            Ok(numbers) => {
                let (handles, has_unanswered) =
                    (self.server.handles.left(&self.server.marks), self.server.unanswered.left.get() > 0);
                let left = MountLeft { numbers, handles, init, has_unanswered, since };
                // A successor could not know whether the other process serves.
                self.server.log.put(Key::Leaving, &());
                self.pass_on(stream, left).await
            }
            Err(why) => say(stream, &Message::Refused(why)).await.map(|()| End::Kept),
        };
        match &end {
            Ok(End::Taken) => {
                tracing::info!("another process serves this mount from now on");
                client.leave();
            }
            _ => self.go_on(),
        }
        end
    }

    /// Ends when nothing is under way.
    async fn rest(&self) -> Result<NumbersLeft, String> {
        let resends = self.served.negotiated().resends();
        self.server.client.scheduler().borrow_mut().pause();
        self.server.unanswered.leaves_lock_waits.send_replace(resends);
        let resting = async {
            while !self.served.is_idle(&self.server) {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            self.server.client.rest().await
        };
        match timeout(LONGEST_REST, resting).await {
            Ok(Ok(numbers)) => Ok(numbers),
            Ok(Err(error)) => Err(format!("what was written could not be made durable: {error}")),
            Err(_) if resends => Err(format!(
                "the cluster has not answered everything within {} s: try again when `weft cluster health` says healthy",
                LONGEST_REST.as_secs()
            )),
            Err(_) => {
                Err("a program waits for a lock or for the cluster, which this kernel (before 6.9) lets only this \
                           process answer: try again later"
                    .into())
            }
        }
    }

    async fn pass_on(&self, stream: &mut UnixStream, left: MountLeft) -> io::Result<End> {
        let passing = async {
            say(stream, &Message::Left(Box::new(left))).await?;
            give(stream, [self.served.device(), self.claim.file()]).await?;
            hear(stream).await
        };
        let said = match timeout(LONGEST_SILENCE, passing).await {
            Ok(said) => said,
            // From here on it can say nothing more, and what it has said is still heard.
            Err(_) => {
                let ended = std::os::fd::AsFd::as_fd(stream).try_clone_to_owned()?;
                std::os::unix::net::UnixStream::from(ended).shutdown(Shutdown::Both)?;
                hear(stream).await
            }
        };
        Ok(if matches!(said, Ok(Message::Taken)) { End::Taken } else { End::Kept })
    }

    /// Nobody has taken the mount.
    fn go_on(&self) {
        self.server.log.remove(Key::Leaving);
        self.server.client.go_on();
        self.server.client.names().borrow_mut().lend_again();
        let left = self.server.unanswered.left.take();
        if left > 0 {
            self.served.forget(left);
            self.served.ask_again();
        }
        self.server.unanswered.leaves_lock_waits.send_replace(false);
        self.server.client.scheduler().borrow_mut().resume();
    }
}
