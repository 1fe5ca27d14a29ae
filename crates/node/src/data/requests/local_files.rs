//! Passes the file of a chunk to a mount on this machine (design 15.3).
//!
//! Guarantees: the file is read-only, and of the volume of a live session of the client; the data thread does not open it. The mount verifies
//! what it reads, so the replica's state does not matter here. Must not know: block tables.

use super::request::Speaker;
use crate::data::answers::Answer;
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::data::jobs::Completion;
use crate::data::rights::applied_map::AppliedMap;
use crate::mutants::{Mutant, planted};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, sendmsg_addr};
use std::io::{self, IoSlice, PipeReader};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;
use weft_proto::data::DataReply;
use weft_proto::local::{ChunkDatagram, OpenChunkRequest, SOCKET_DIRECTORY, SocketId, is_private};
use weft_store::disk::OpenMode;
use weft_store::{Disk, DiskFile, FileRange};
use weft_types::DataError;
use weft_types::error::NotServing;

const OVERLOADED: DataError = DataError::NotServing { reason: NotServing::Overloaded };

pub(crate) fn pass<H: Host>(
    machines: &mut Machines<'_, H>,
    request: OpenChunkRequest,
    answer: Answer<H::Replier>,
    from: Speaker,
) {
    if !may_read(machines.map, &request, from) {
        return answer.send(Err(DataError::Malformed));
    }
    let Some(passed) = start(machines, request) else { return answer.send(Err(OVERLOADED)) };
    machines.host.spawn(async move {
        let is_passed = passed.await.is_ok_and(|passed| {
            passed.inspect_err(|error| tracing::debug!(%error, "a chunk's file was not passed to a mount")).is_ok()
        });
        answer.send(if is_passed { Ok(DataReply::Done) } else { Err(OVERLOADED) });
    });
}

fn may_read(map: &AppliedMap, request: &OpenChunkRequest, from: Speaker) -> bool {
    let is_of_volume =
        map.facts.sessions_of.get(&request.pg.volume).is_some_and(|live| live.contains(&request.session));
    let is_own = map.owners.get(&request.session).is_some_and(|owner| from == Speaker::Client(*owner));
    is_of_volume && is_own || planted(Mutant::PassAnyChunk)
}

/// `None` when the disk is not here, has failed, stalls or is busy, or does not have the chunk.
fn start<H: Host>(
    machines: &mut Machines<'_, H>,
    request: OpenChunkRequest,
) -> Option<oneshot::Receiver<io::Result<()>>> {
    let now = machines.host.now();
    let local =
        machines.disks.get_mut(request.disk).filter(|disk| disk.failure().is_none() && !disk.is_stalled(now))?;
    let blocks = local.store.locate(request.pg, request.chunk)?.blocks;
    if local.release_pipe.is_none() {
        local.release_pipe = io::pipe().ok().map(|(reader, writer)| (Arc::new(reader), writer));
    }
    let (disk, release) = (local.disk.clone(), Arc::clone(&local.release_pipe.as_ref()?.0));
    let (done, passed) = oneshot::channel();
    let job = move || {
        drop(done.send(send_file(&disk, &blocks, &request, &release)));
        Completion::ForTask
    };
    (!local.readers.is_full()).then(|| local.readers.run(Box::new(job))).map(|()| passed)
}

/// The mount may have closed its socket by now, so the address has to be one that no other user can bind.
fn address_of(socket: SocketId, directory: &Path) -> io::Result<SocketAddrUnix> {
    let found = directory.symlink_metadata()?;
    if is_private(found.mode(), found.uid(), rustix::process::geteuid().as_raw()) || planted(Mutant::PassToAnySocket) {
        return Ok(SocketAddrUnix::new(socket.path_in(directory))?);
    }
    Err(io::Error::other(format!("other users can list or change {}: remove it", directory.display())))
}

fn send_file(disk: &impl Disk, blocks: &FileRange, request: &OpenChunkRequest, release: &PipeReader) -> io::Result<()> {
    let file = disk.open(&blocks.path, OpenMode::ReadOnly)?;
    // The kernel's read-ahead would make the mount's own thread wait for the device.
    file.expect_random_access()?;
    let descriptors = [file.descriptor().ok_or(io::ErrorKind::Unsupported)?, release.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let mount = address_of(request.socket, SOCKET_DIRECTORY.as_ref())?;
    let datagram =
        ChunkDatagram { token: request.token, offset_bytes: blocks.offset_bytes, length_bytes: blocks.length_bytes }
            .encode();
    sendmsg_addr(
        UnixDatagram::unbound()?,
        &mount,
        &[IoSlice::new(datagram.as_flattened())],
        &mut control,
        SendFlags::DONTWAIT,
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lone_metadata::LoneMetadata;
    use weft_proto::local::FileToken;
    use weft_types::{ChunkId, ChunkIndex, DiskId, NodeId, ObjectId, PgId, SessionId, SessionOwner, VolumeId};

    #[test]
    fn a_file_goes_only_to_an_address_that_no_other_user_can_bind() {
        let directory = tempfile::tempdir().unwrap();
        let sends = |mode: u32| {
            std::fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
            address_of(SocketId(1), directory.path()).is_ok_and(|address| address.abstract_name().is_none())
        };
        assert_eq!([0o711, 0o731, 0o1777].map(sends), [true, false, false]);
        assert_eq!([0, 1000, 1001].map(|owner_uid| is_private(0o711, owner_uid, 1000)), [true, true, false]);
        crate::mutants::plant(Some(Mutant::PassToAnySocket));
        assert!(sends(0o1777));
    }

    #[test]
    fn only_the_owner_of_a_live_session_gets_files_and_only_of_its_volume() {
        let mut metadata = LoneMetadata::new();
        let (live, map) = (metadata.open_session(), metadata.map());
        let (own, applied) = (map.volumes[0].id, AppliedMap::of(&map, NodeId(1), |_| true));
        let gets = |(session, volume, owner): (SessionId, VolumeId, u64)| {
            let (pg, chunk) = (PgId { volume, index: 0 }, ChunkId { object: ObjectId(1), index: ChunkIndex(0) });
            let request =
                OpenChunkRequest { session, pg, disk: DiskId(1), chunk, socket: SocketId(1), token: FileToken(1) };
            may_read(&applied, &request, Speaker::Client(SessionOwner(owner as _)))
        };
        let askers = [(live, own, 1), (live, VolumeId(own.0 + 1), 1), (live, own, 2), (SessionId(live.0 + 1), own, 1)];
        assert_eq!(askers.map(gets), [true, false, false, false]);
        crate::mutants::plant(Some(Mutant::PassAnyChunk));
        assert_eq!(askers.map(gets), [true; 4]);
    }
}
