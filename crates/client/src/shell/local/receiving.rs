//! Gets the descriptor of one chunk's data file from the local node, in the exchange that `weft_proto::local` describes.

use super::inbox::{Inbox, random};
use crate::core::LocalRead;
use crate::shell::network::{DataCall, Network};
use bytes::Bytes;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recv, recvmsg};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::data::DataRequest;
use weft_proto::local::{ChunkDatagram, FileToken, OpenChunkRequest, SOCKET_DIRECTORY};
use weft_types::{ChunkId, SessionId};

const DEADLINE: Duration = Duration::from_secs(2);

pub struct Passed {
    pub file: OwnedFd,
    pub place: ChunkDatagram,
    /// A pipe that hangs up when the node releases the disk.
    pub release: OwnedFd,
}

pub async fn ask_for_file(
    network: &dyn Network,
    session: SessionId,
    read: &LocalRead,
    chunk: ChunkId,
) -> io::Result<Passed> {
    let inbox = Inbox::bind(SOCKET_DIRECTORY.as_ref())?;
    let (socket, token, replica) = (inbox.id, FileToken(random()?), read.replica);
    let request =
        DataRequest::OpenChunk(OpenChunkRequest { session, pg: read.pg, disk: replica.disk, chunk, socket, token });
    let call =
        DataCall { node: replica.node, address: replica.address, request, payload: Bytes::new(), deadline: DEADLINE };
    let (answer, answered) = oneshot::channel();
    network.data(call, Box::new(|result| drop(answer.send(result))));
    let (result, _) = answered.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
    result.map_err(io::Error::other)?;
    receive(&inbox.socket, token)
}

fn receive(inbox: &UnixDatagram, token: FileToken) -> io::Result<Passed> {
    // Another user's descriptors must not get into this process: closing one can block for as long as that user likes.
    let mut bytes = [[0; 8]; 3];
    recv(inbox, bytes.as_flattened_mut(), RecvFlags::PEEK | RecvFlags::DONTWAIT)?;
    let place = ChunkDatagram::decode(bytes);
    if place.token != token {
        return Err(io::Error::other("another program has sent to the mount's socket"));
    }
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        inbox,
        &mut [IoSliceMut::new(bytes.as_flattened_mut())],
        &mut control,
        RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC,
    )?;
    let passed = control.drain().find_map(|message| {
        let RecvAncillaryMessage::ScmRights(mut descriptors) = message else { return None };
        Some(Passed { place, file: descriptors.next()?, release: descriptors.next()? })
    });
    passed.ok_or_else(|| io::Error::other("the kernel dropped the descriptors"))
}
