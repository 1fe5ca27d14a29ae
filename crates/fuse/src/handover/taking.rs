//! The process that takes a mount over from another one.

use super::messages::{Message, MountLeft, hear, receive, say};
use crate::former::Claim;
use crate::mount::MountError;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixStream;
use weft_client::{Client, ConnectOptions, Successor};

/// The process that serves answers at once, unless it is busy with handing over.
const ANSWER_WAIT: Duration = Duration::from_millis(500);

/// A mount that is this process's now, and that it does not serve yet.
pub struct Taken {
    pub client: Client,
    pub claim: Claim,
    pub device: OwnedFd,
    pub left: MountLeft,
}

/// The number of the process that serves a mount, if it can hand it over.
#[must_use]
pub fn served_by(mount_point: &Path) -> Option<u32> {
    let mut stream = BlockingStream::connect(Claim::socket(mount_point)).ok()?;
    stream.set_read_timeout(Some(ANSWER_WAIT)).ok()?;
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut text = Vec::new();
    stream.take(u32::from_le_bytes(length).into()).read_to_end(&mut text).ok()?;
    match serde_json::from_slice(&text).ok()? {
        Message::Offer { process, .. } => Some(process),
        _ => None,
    }
}

/// Takes the mount over. Until this succeeds whoever serves it goes on.
///
/// # Errors
/// One sentence for a person.
pub async fn take(mount_point: &Path, options: &ConnectOptions, volume: &str) -> Result<Taken, MountError> {
    let refused = |why: String| MountError::NotLeft { mount_point: mount_point.to_path_buf(), why };
    let gone = |error: io::Error| {
        refused(format!("its process has not answered ({error}): check that the mount still exists"))
    };
    let mut stream = UnixStream::connect(Claim::socket(mount_point)).await.map_err(|_| {
        refused(
            "its process is gone, or its release does not support --take-over: move its guests away, unmount it and \
             mount it again"
                .into(),
        )
    })?;
    let Message::Offer { session, .. } = hear(&mut stream).await.map_err(gone)? else {
        return Err(refused("its process sent an unexpected message".into()));
    };
    if session.volume_name != volume {
        return Err(refused(format!("it is volume `{}`", session.volume_name)));
    }
    let successor = Successor::prepare(options, &session).await?;
    say(&mut stream, &Message::Ready).await.map_err(gone)?;
    let left = match hear(&mut stream).await.map_err(gone)? {
        Message::Left(left) => *left,
        Message::Refused(why) => return Err(refused(why)),
        _ => return Err(refused("its process sent an unexpected message".into())),
    };
    let [device, claim] = receive(&stream).await.map_err(gone)?;
    // Once this is said nobody else serves the mount.
    say(&mut stream, &Message::Taken).await.map_err(gone)?;
    let client = successor.begin(&left.numbers)?;
    Ok(Taken { client, claim: Claim::after(claim), device, left })
}
