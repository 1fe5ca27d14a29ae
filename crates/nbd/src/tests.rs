//! Dirty maps, the requests that no well-behaved client sends, and the decoders with wrong bytes. The cluster test `gateways::nbd` has real clients.

use crate::Server;
use crate::dirty::DirtyMap;
use crate::handshake::earlier_than;
use crate::mutants::{Mutant, plant};
use crate::wire::{self, errno};
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use weft_client::Change;
use weft_export::rig::{IMAGE, IMAGE_BYTES, Rig, connection, holds_but_for};
use weft_export::{Budget, Locking, Permission};
use weft_proto::snapshots::{NewSnapshot, Snapshot};
use weft_types::{InodeNumber, RunKind, SnapshotId};

fn option(code: u32, data: &[u8]) -> Vec<u8> {
    [&wire::OPTION_MAGIC.to_be_bytes()[..], &code.to_be_bytes(), &(data.len() as u32).to_be_bytes(), data].concat()
}

fn request(kind: u16, offset: u64, length_bytes: u32) -> Vec<u8> {
    let start = [&wire::REQUEST_MAGIC.to_be_bytes()[..], &[0, 0], &kind.to_be_bytes(), &[0; 8]].concat();
    [&start[..], &offset.to_be_bytes(), &length_bytes.to_be_bytes()].concat()
}

async fn open(rig: &Rig, path: &str, permission: Permission, name: &str) -> Option<UnixStream> {
    let server = Rc::new(Server::new(rig.disks(Locking::Exclusive).await, path, permission, None));
    let (socket, mut peer) = connection();
    tokio::task::spawn_local(async move { server.serve(socket, Budget::of_service()).await });
    peer.write_all(&[&[0, 0, 0, 3], &option(1, name.as_bytes())[..]].concat()).await.unwrap();
    peer.read_exact(&mut [0; 28]).await.ok().map(|_| peer)
}

async fn errno_of(peer: &mut UnixStream, kind: u16, offset: u64, length_bytes: u32) -> u32 {
    let payload = vec![7; if kind == 1 { length_bytes as usize } else { 0 }];
    peer.write_all(&[request(kind, offset, length_bytes), payload].concat()).await.unwrap();
    let (_, errno, _) = (peer.read_u32().await, peer.read_u32().await.unwrap(), peer.read_u64().await);
    errno
}

#[test]
fn wrong_requests_get_errors_and_an_oversized_one_ends_the_connection() {
    Rig::run(async |rig| {
        let mut peer = open(rig, "", Permission::ReadWrite, IMAGE).await.unwrap();
        for (kind, offset, length_bytes, expected) in [
            (0, IMAGE_BYTES, 1, errno::INVALID),
            (0, u64::MAX, 2, errno::INVALID),
            (1, IMAGE_BYTES - 1, 2, errno::NO_SPACE),
            (4, IMAGE_BYTES, 512, errno::INVALID),
            (7, 0, 512, errno::INVALID),
            (99, 0, 0, errno::INVALID),
            (1, IMAGE_BYTES - 2, 2, 0),
        ] {
            assert_eq!(errno_of(&mut peer, kind, offset, length_bytes).await, expected, "{kind} at {offset}");
        }
        rig.cluster.set_faults(|faults| faults.no_space = true);
        assert_eq!(errno_of(&mut peer, 1, 0, 512).await, errno::NO_SPACE);
        peer.write_all(&request(1, 0, (32 << 20) + 1)).await.unwrap();
        assert!(peer.read_u8().await.is_err());
    });
}

#[test]
fn a_read_only_service_changes_nothing_and_no_name_leaves_its_path() {
    Rig::run(async |rig| {
        let root = InodeNumber::ROOT;
        rig.mount
            .create(root, b"sub", weft_proto::namespace::NewInode::Directory, 0o755, Default::default())
            .await
            .unwrap();
        rig.mount
            .snapshots()
            .take(root, &[], NewSnapshot { name: "a".to_owned(), id: SnapshotId(1), taken: None })
            .await
            .unwrap();
        for (path, name) in
            [("sub", "../disk.raw"), ("sub", "/disk.raw"), ("", "./.snapshots/a/disk.raw"), (IMAGE, "other")]
        {
            assert!(open(rig, path, Permission::ReadWrite, name).await.is_none(), "{name} in {path}");
        }
        for (permission, name) in [(Permission::ReadOnly, ""), (Permission::ReadWrite, "disk.raw@a")] {
            let mut peer = open(rig, IMAGE, permission, name).await.unwrap();
            for kind in [1, 4, 6] {
                assert_eq!(errno_of(&mut peer, kind, 0, 512).await, errno::PERMISSION);
            }
        }
    });
}

#[test]
fn a_dirty_map_has_what_was_zeroed_and_what_was_cut_off() {
    for bug in [Mutant::DirtyWithoutZeros, Mutant::DirtyWithoutCut] {
        holds_but_for(plant, bug, async |_| {
            let mut map = DirtyMap::new(100_000, 50_000);
            map.add(&Change { bytes: 0..4096, kind: RunKind::Data });
            map.add(&Change { bytes: 8192..8200, kind: RunKind::Zeros });
            map.runs(&(100..100_000)) == [100..4096, 8192..12_288, 49_152..100_000]
        });
    }
}

#[test]
fn a_doubtful_snapshot_has_no_dirty_map() {
    holds_but_for(plant, Mutant::DirtyOfDoubtful, async |rig| {
        let snapshots = rig.mount.snapshots();
        let take = |name: &str, id| {
            snapshots.take(
                InodeNumber::ROOT,
                &[],
                NewSnapshot { name: name.to_owned(), id: SnapshotId(id), taken: None },
            )
        };
        let (a, b) = (take("a", 1).await.unwrap(), take("b", 2).await.unwrap());
        assert_eq!(earlier_than(&b, vec![a.clone(), b.clone()]), std::slice::from_ref(&a));
        let doubtful = |snapshot: &Snapshot| Snapshot { doubtful: true, ..snapshot.clone() };
        earlier_than(&b, vec![doubtful(&a)]).is_empty() && earlier_than(&doubtful(&b), vec![a]).is_empty()
    });
}

mod decoders {
    use super::{option, request};
    use crate::wire::{ClientOption, Request, option_header};
    use weft_types::fuzz::{Counting, Decoder, Outcome, run};

    #[global_allocator]
    static COUNTING: Counting = Counting;

    fn decode_option(bytes: &[u8]) -> Outcome {
        let decoded = bytes
            .split_first_chunk()
            .and_then(|(header, data)| Some(ClientOption::decode(option_header(*header)?.0, data)));
        if decoded.is_none_or(|option| option == ClientOption::Malformed) {
            Outcome::Refused
        } else {
            Outcome::Accepted
        }
    }

    fn decode_request(bytes: &[u8]) -> Outcome {
        match bytes.first_chunk().and_then(|header| Request::decode(*header)) {
            Some(request) if request.payload_bytes > weft_export::MAX_REQUEST_BYTES => {
                Outcome::Broken("the payload is too long".to_owned())
            }
            Some(_) => Outcome::Accepted,
            None => Outcome::Refused,
        }
    }

    #[test]
    fn wrong_bytes_do_no_harm() {
        let options = || {
            vec![
                option(1, b"a"),
                option(3, b""),
                option(7, b"\0\0\0\x01a\0\x01\0\x03"),
                option(10, b"\0\0\0\x01a\0\0\0\x01\0\0\0\x05base:"),
            ]
        };
        let requests = || (0..8).map(|kind| request(kind, 4096, 512)).collect();
        let limit_bytes = |input_bytes| 1024 + 32 * input_bytes;
        let decoders = [
            Decoder { name: "nbd_option", run: decode_option, examples: options, limit_bytes, cost: 1 },
            Decoder { name: "nbd_request", run: decode_request, examples: requests, limit_bytes, cost: 1 },
        ];
        run(env!("CARGO_MANIFEST_DIR"), &decoders);
    }
}
