//! The socket between a supervisor and its worker. Each process learns of the other's death by its end.

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketFlags, SocketType, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use weft_command::process::ProcessName;

const MOST_DESCRIPTORS: usize = 4;
const MOST_BYTES: usize = 256;

#[derive(Serialize, Deserialize, Debug)]
pub enum Message {
    /// To a worker, first. With [`Kept`] it succeeds a crashed one.
    Begin { take_over: bool },
    /// To a worker: the supervisor has had so many signals to stop.
    Stop { signals: u32 },
    /// To a supervisor, with [`Kept`]: from now on the worker can be replaced.
    Serving { worker: ProcessName },
    /// To a supervisor, every second.
    Pulse,
}

/// What has to outlive a worker.
pub struct Kept {
    pub log: [OwnedFd; 2],
    pub device: OwnedFd,
    pub claim: Option<OwnedFd>,
}

/// # Errors
/// When the kernel gives no sockets.
pub fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

/// The end that the other process has passed as standard input.
pub fn inherited() -> io::Result<OwnedFd> {
    let line = io::stdin().as_fd().try_clone_to_owned()?;
    rustix::stdio::dup2_stdin(std::fs::File::open("/dev/null")?)?;
    Ok(line)
}

/// Never waits.
pub fn send(line: &OwnedFd, message: &Message, kept: Option<&Kept>) -> io::Result<()> {
    let all = kept.iter().flat_map(|kept| kept.log.iter().chain([&kept.device]).chain(&kept.claim));
    let descriptors: Vec<BorrowedFd<'_>> = all.map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MOST_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if kept.is_some() {
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
    }
    let text = serde_json::to_vec(message)?;
    sendmsg(line, &[IoSlice::new(&text)], &mut control, SendFlags::NOSIGNAL | SendFlags::DONTWAIT)?;
    Ok(())
}

/// `None` when the other process is gone.
pub fn receive(line: &OwnedFd, flags: RecvFlags) -> io::Result<Option<(Message, Option<Kept>)>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MOST_DESCRIPTORS))];
    let (mut control, mut text) = (RecvAncillaryBuffer::new(&mut space), [0; MOST_BYTES]);
    let length = loop {
        match recvmsg(line, &mut [IoSliceMut::new(&mut text)], &mut control, flags | RecvFlags::CMSG_CLOEXEC) {
            // A peer that dies with unread messages causes the second one, once. Its own messages can still be read.
            Err(rustix::io::Errno::INTR | rustix::io::Errno::CONNRESET) => {}
            received => break received?.bytes,
        }
    };
    if length == 0 {
        return Ok(None);
    }
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    let mut descriptors = descriptors.into_iter();
    let mut next = || descriptors.next();
    let mut kept = || Some(Kept { log: [next()?, next()?], device: next()?, claim: next() });
    Ok(Some((serde_json::from_slice(&text[..length])?, kept())))
}
