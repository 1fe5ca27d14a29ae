//! Retransmissions, failovers and made-up handles, which a real client does not show on demand; and the decoder with wrong bytes.

use crate::call::{MOUNT, NFS, PORTMAPPER};
use crate::handles::Handles;
use crate::mutants::{Mutant, plant};
use crate::results::Status;
use crate::xdr::{Reader, Writer};
use crate::{Server, Settings, SourcePorts};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use weft_export::rig::{IMAGE, Rig, STALL, connection, holds_but_for};
use weft_export::{Budget, Locking, Permission};
use weft_proto::namespace::{Credentials, NewInode};
use weft_proto::snapshots::GATEWAYS_DIRECTORY;
use weft_types::InodeNumber;

const KEY: [u8; 32] = [5; 32];
const ROOT: InodeNumber = InodeNumber::ROOT;
const OK: Status = Status(0);
const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 100));

/// A record with its mark.
fn call(
    xid: u32,
    program: u32,
    procedure: u32,
    uid: u32,
    arguments: impl FnOnce(&mut Writer) -> &mut Writer,
) -> Vec<u8> {
    let mut record = Writer::default();
    arguments(record.words(&[xid, 0, 2, program, 3, procedure, 1, 20, 0, 0, uid, uid, 0, 0, 0]));
    [&(1 << 31 | record.0.len() as u32).to_be_bytes()[..], &record.0].concat()
}

fn on(xid: u32, procedure: u32, inode: InodeNumber, arguments: impl FnOnce(&mut Writer) -> &mut Writer) -> Vec<u8> {
    call(xid, NFS, procedure, 0, |out| arguments(out.opaque(&Handles(KEY).of(inode))))
}

fn create(xid: u32, name: &[u8], verifier: u64) -> Vec<u8> {
    on(xid, 8, ROOT, |out| out.opaque(name).u32(2).u64(verifier))
}

fn write(xid: u32, inode: InodeNumber, fill: u8) -> Vec<u8> {
    on(xid, 7, inode, |out| out.u64(0).words(&[512, 0]).opaque(&[fill; 512]))
}

async fn server_of(rig: &Rig, root: InodeNumber, permission: Permission) -> Rc<Server> {
    Server::new(
        Settings {
            name: "vms".to_owned(),
            root,
            key: KEY,
            permission,
            port: 2049,
            source_ports: SourcePorts::Privileged,
            clients: Vec::new(),
        },
        rig.disks(Locking::Shared).await,
    )
}

async fn server(rig: &Rig) -> Rc<Server> {
    server_of(rig, ROOT, Permission::ReadWrite).await
}

struct Host(UnixStream);

impl Host {
    fn at(server: &Rc<Server>, number: u8, port: u16) -> Self {
        let ((socket, own), server) = (connection(), Rc::clone(server));
        tokio::task::spawn_local(async move {
            server.serve(socket, LOCAL, SocketAddr::from(([10, 0, 0, number], port)), Budget::of_service()).await
        });
        Self(own)
    }

    fn new(server: &Rc<Server>, number: u8) -> Self {
        Self::at(server, number, 700)
    }

    async fn ask(&mut self, record: &[u8]) -> Status {
        Status(self.results(record).await.u32().unwrap())
    }

    async fn results(&mut self, record: &[u8]) -> Reader {
        self.0.write_all(record).await.unwrap();
        let mut reply = vec![0; (self.0.read_u32().await.unwrap() & !(1 << 31)) as usize];
        self.0.read_exact(&mut reply).await.unwrap();
        Reader(reply.split_off(24).into())
    }
}

#[test]
fn of_two_hosts_that_create_one_name_the_first_wins_also_after_a_failover() {
    holds_but_for(plant, Mutant::ForgetVerifier, async |rig| {
        assert_eq!(Host::new(&server(rig).await, 1).ask(&create(1, b".lck", 7)).await, OK);
        let next = server(rig).await;
        assert_eq!(Host::new(&next, 2).ask(&create(1, b".lck", 7)).await, Status::EXISTS);
        Host::new(&next, 1).ask(&create(1, b".lck", 7)).await == OK
    });
}

#[test]
fn the_reply_to_the_first_write_into_a_sparse_file_shows_blocks() {
    holds_but_for(plant, Mutant::ShowNoBlocks, async |rig| {
        let mut results = Host::new(&server(rig).await, 1).results(&write(1, rig.image, 1)).await;
        let [status, has_before, has_after, _kind, _mode, _links, _uid, _gid] =
            [(); 8].map(|()| results.u32().unwrap());
        let [size_bytes, used_bytes] = [(); 2].map(|()| results.u64().unwrap());
        assert!((status, has_before, has_after) == (0, 0, 1) && size_bytes > 0);
        used_bytes > 0
    });
}

#[test]
fn a_repeated_remove_leaves_the_file_of_another_host() {
    holds_but_for(plant, Mutant::NoReplyCache, async |rig| {
        let (server, remove) = (server(rig).await, on(2, 12, ROOT, |out| out.opaque(IMAGE.as_bytes())));
        assert_eq!(Host::new(&server, 1).ask(&remove).await, OK);
        assert_eq!(Host::new(&server, 2).ask(&create(2, IMAGE.as_bytes(), 1)).await, OK);
        assert_eq!(Host::new(&server, 1).ask(&remove).await, OK);
        rig.mount.resolve(IMAGE).await.is_ok()
    });
}

#[test]
fn the_stalled_write_of_a_dead_connection_lands_before_those_of_the_next() {
    Rig::run(async |rig| {
        let server = server(rig).await;
        let mut dead = Host::new(&server, 1);
        assert_eq!(dead.ask(&write(1, rig.image, 1)).await, OK);
        rig.stalling(async { dead.0.write_all(&write(2, rig.image, 2)).await.unwrap() }).await;
        drop(dead);
        assert_eq!(Host::new(&server, 1).ask(&write(3, rig.image, 3)).await, OK);
        tokio::time::sleep(STALL).await;
        assert_eq!(rig.read(0, 512).await, vec![3; 512]);
        rig.cluster.set_faults(|faults| faults.no_space = true);
        assert_eq!(Host::new(&server, 1).ask(&write(4, rig.image, 4)).await, Status::NO_SPACE);
    });
}

#[test]
fn a_client_reaches_nothing_outside_of_its_export() {
    holds_but_for(plant, Mutant::TrustHandles, async |rig| {
        let directory = async |parent, name: &str| {
            rig.mount
                .create(parent, name.as_bytes(), NewInode::Directory, 0o755, Credentials::default())
                .await
                .unwrap()
                .attributes
                .inode
        };
        let exported = directory(ROOT, "exported").await;
        let moved = directory(exported, "moved").await;
        let mut host = Host::new(&server_of(rig, exported, Permission::ReadWrite).await, 1);
        assert_eq!(host.ask(&call(1, MOUNT, 1, 0, |out| out.opaque(b"/vms/../exported"))).await, Status::NOT_FOUND);
        assert_eq!(host.ask(&on(2, 3, moved, |out| out.opaque(b".."))).await, OK);
        rig.mount.rename(exported, b"moved", ROOT, b"moved", Default::default()).await.unwrap();
        assert_eq!(host.ask(&on(3, 3, moved, |out| out.opaque(b".."))).await, Status::STALE);
        host.ask(&call(4, NFS, 1, 0, |out| out.opaque(&Handles([6; 32]).of(rig.image)))).await == Status::STALE
    });
}

#[test]
fn services_modes_ports_and_read_only_exports_are_guarded() {
    Rig::run(async |rig| {
        let (server, services) = (server(rig).await, GATEWAYS_DIRECTORY.as_bytes());
        rig.mount.create(ROOT, services, NewInode::Directory, 0o700, Credentials::default()).await.unwrap();
        let as_user =
            call(1, NFS, 7, 1000, |out| out.opaque(&Handles(KEY).of(rig.image)).u64(0).words(&[1, 0]).opaque(b"x"));
        let mut host = Host::new(&server, 1);
        for (record, status) in [
            (as_user, Status::ACCESS),
            (on(2, 3, ROOT, |out| out.opaque(services)), Status::NOT_FOUND),
            (on(3, 13, ROOT, |out| out.opaque(services)), Status::ACCESS),
            (create(4, b"/", 1), Status::ACCESS),
        ] {
            assert_eq!(host.ask(&record).await, status);
        }
        assert_eq!(Host::at(&server, 1, 1024).ask(&write(5, rig.image, 1)).await, Status::NOT_PERMITTED);
        assert_eq!(
            Host::new(&server_of(rig, ROOT, Permission::ReadOnly).await, 1).ask(&write(6, rig.image, 1)).await,
            Status::READ_ONLY
        );
        host.0.write_u32(1 << 31 | 2 << 20).await.unwrap();
        assert!(host.0.read_u8().await.is_err(), "an oversized record ends the connection at once");
    });
}

#[test]
fn rpcbind_names_the_address_of_nfs_over_udp_and_serves_no_file_there() {
    Rig::run(async |rig| {
        let server = server(rig).await;
        let ask = |record: Vec<u8>| server.answer_datagram(record[4..].to_vec().into(), LOCAL).unwrap();
        let address = ask(call(1, PORTMAPPER, 3, 0, |out| out.words(&[MOUNT, 3]).opaque(b"tcp").words(&[0, 0])));
        assert_eq!(Reader(address[24..].to_vec().into()).opaque(64).unwrap(), "10.0.0.100.8.1");
        assert_eq!(ask(write(2, rig.image, 1))[20..], [0, 0, 0, 1]);
    });
}

#[test]
fn a_file_with_a_limit_does_not_hold_up_its_connection() {
    Rig::run(async |rig| {
        let limits = weft_types::io_limits::LIMITS_ATTRIBUTE.as_bytes();
        rig.mount.set_xattr(rig.image, limits, b"iops=1", weft_proto::namespace::XattrMode::Create).await.unwrap();
        let (mut host, read) = (Host::new(&server(rig).await, 1), on(1, 6, rig.image, |out| out.u64(0).u32(1 << 20)));
        for _ in 0..2 {
            assert_eq!(host.ask(&read).await, OK);
        }
        weft_export::rig::settle().await;
        host.0.write_all(&read.repeat(100)).await.unwrap();
        assert_eq!(host.ask(&on(2, 3, ROOT, |out| out.opaque(b"other"))).await, Status::NOT_FOUND);
    });
}

mod decoders {
    use super::*;
    use crate::call::Call;
    use weft_types::fuzz::{Counting, Decoder, Outcome, run};
    use weft_types::time_limits::patience;

    #[global_allocator]
    static COUNTING: Counting = Counting;

    fn decode(bytes: &[u8]) -> Outcome {
        let call = Call::decode(bytes.get(4..).unwrap_or_default().to_vec().into());
        if call.is_some_and(|call| call.request.is_ok()) { Outcome::Accepted } else { Outcome::Refused }
    }

    fn serve(bytes: &[u8]) -> Outcome {
        Rig::run(async |rig| {
            let ((socket, mut own), budget) = (connection(), Budget::of_service());
            let record = bytes.get(4..).unwrap_or_default();
            own.write_all(&[&(1 << 31 | record.len() as u32).to_be_bytes(), record].concat()).await.unwrap();
            let server = server(rig).await;
            tokio::select! {
                _ = server.serve(socket, LOCAL, SocketAddr::from(([10, 0, 0, 1], 700)), budget) => Outcome::Refused,
                // A request that panics sends no reply.
                reply = tokio::time::timeout(patience(weft_export::CLIENT_PATIENCE), own.read_u32()) => {
                    reply.map_or(Outcome::Broken("a call is not answered".to_owned()), |_| Outcome::Accepted)
                }
            }
        })
    }

    fn calls() -> Vec<Vec<u8>> {
        let (image, handle) = (Rig::run(async |rig| rig.image), Handles(KEY).of(ROOT));
        let mut calls = vec![create(1, b"a", 1), write(1, image, 1), call(1, MOUNT, 1, 0, |out| out.opaque(b"/vms/a"))];
        calls.extend([1, 4, 6, 18, 21].map(|procedure| on(1, procedure, image, |out| out.u64(9).u32(9))));
        calls.extend(
            [3, 4].map(|procedure| call(1, PORTMAPPER, procedure, 0, |out| out.words(&[NFS, 3]).opaque(b"tcp"))),
        );
        calls.extend([16, 17].map(|procedure| on(1, procedure, ROOT, |out| out.words(&[0, 0, 0, 0, 4096, 4096]))));
        calls.push(on(1, 2, image, |out| out.words(&[1, 0o600, 0, 0, 1, 0, 9, 1, 2, 9, 9, 0])));
        calls.extend(
            [3, 9, 10, 11, 12]
                .map(|procedure| on(1, procedure, ROOT, |out| out.opaque(IMAGE.as_bytes()).words(&[0; 10]))),
        );
        calls.push(on(1, 14, ROOT, |out| out.opaque(IMAGE.as_bytes()).opaque(&handle).opaque(b"b")));
        calls
    }

    #[test]
    fn wrong_bytes_do_no_harm() {
        let decoders = [
            Decoder {
                name: "nfs_call",
                run: decode,
                examples: calls,
                limit_bytes: |input_bytes| 1024 + 4 * input_bytes,
                cost: 1,
            },
            Decoder { name: "nfs_server", run: serve, examples: calls, limit_bytes: |_| 16 << 20, cost: 10 },
        ];
        run(env!("CARGO_MANIFEST_DIR"), &decoders);
    }
}
