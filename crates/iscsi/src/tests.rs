//! Stalled writes, failovers and logins, which libiscsi's suite cannot arrange; and the decoders with wrong bytes.

use crate::chap::{self, Challenge};
use crate::keys::{Keys, Parameters};
use crate::login::{Login, Progress};
use crate::mutants::{Mutant, plant};
use crate::pdu::{FINAL, Field, Framing, Pdu, opcode};
use crate::target::read_pdu;
use crate::{Credentials, Lun, LunNumber, Offer, Policy, Secrets, Target};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use weft_client::Access;
use weft_export::rig::{Rig, STALL, connection, holds_but_for, settle};
use weft_export::{Budget, Disks, Input, Locking, Permission, Socket};
use weft_scsi::UnitId;
use weft_types::InodeNumber;

const TARGET: &str = "iqn.2026-12.test:san";
const GOOD: u8 = 0;
const CHECK_CONDITION: u8 = 2;
const CONFLICT: u8 = 0x18;
const TO_FULL_FEATURE: u8 = 0x87;
const CHALLENGE: Challenge = Challenge { id: 9, bytes: [3; 16] };

fn login(flags: u8, text: &str) -> Pdu {
    Pdu::new(0x40 | opcode::LOGIN, flags, 0).with_data(text.replace(' ', "\0").into_bytes())
}

fn names(initiator: &str) -> String {
    format!("InitiatorName={initiator} TargetName={TARGET} ")
}

fn with_chap() -> Policy {
    let credentials = |user: &str| Credentials { user: user.to_owned(), secret: format!("secret of {user}") };
    let secrets = Secrets { initiator: credentials("host"), target: Some(credentials("san")) };
    Policy { target: TARGET.to_owned(), initiators: vec!["a".to_owned()], secrets: Some(secrets) }
}

fn chap_login(secret: &str, challenge: &[u8]) -> Vec<Pdu> {
    let response = chap::encode(&chap::response(CHALLENGE.id, secret, &CHALLENGE.bytes));
    vec![
        login(0x81, &format!("{}AuthMethod=None,CHAP", names("A"))),
        login(0x81, "CHAP_A=7,5"),
        login(0x81, &format!("CHAP_N=host CHAP_R={response} CHAP_I=1 CHAP_C={}", chap::encode(challenge))),
        login(TO_FULL_FEATURE, "HeaderDigest=CRC32C,None MaxBurstLength=0x1000 X-other=1"),
    ]
}

/// The responses, if the login succeeds.
fn logs_in(requests: &[Pdu]) -> Option<Vec<Pdu>> {
    let policy = with_chap();
    let (mut login, mut responses) = (Login::new(&policy, 1, CHALLENGE), Vec::new());
    for request in requests {
        let (response, progress) = login.step(request, 1);
        responses.push(response);
        match progress {
            Progress::GoesOn => {}
            Progress::Established(_) => return Some(responses),
            Progress::Refused(_) => break,
        }
    }
    None
}

#[test]
fn mutual_chap_admits_the_right_secret_and_proves_the_target() {
    let responses = logs_in(&chap_login("secret of host", b"mine")).unwrap();
    let proof = Keys::decode(&responses[2].data).unwrap().take("CHAP_R").and_then(|value| chap::decode(&value));
    assert_eq!(proof, Some(chap::response(1, "secret of san", b"mine")));
    assert!(logs_in(&chap_login("secret of san", b"mine")).is_none());
    let mut stranger = chap_login("secret of host", b"mine");
    stranger[0] = login(0x81, &format!("{}AuthMethod=CHAP", names("b")));
    assert!(logs_in(&stranger).is_none());
}

#[test]
fn no_shortcut_leads_past_chap() {
    let mut unanswered = chap_login("", b"mine");
    unanswered.remove(2);
    assert!(logs_in(&unanswered).is_none());
    assert!(logs_in(&[login(0x83, &format!("{}AuthMethod=None", names("a")))]).is_none());
    holds_but_for(plant, Mutant::SkipAuthentication, async |_| {
        [0x83, TO_FULL_FEATURE].iter().all(|flags| logs_in(&[login(*flags, &names("a"))]).is_none())
    });
    holds_but_for(plant, Mutant::ReflectChallenge, async |_| {
        logs_in(&chap_login("secret of host", &CHALLENGE.bytes)).is_none()
    });
}

/// LUN 0 is for all. LUN 1 is only for `a`, and its image cannot be opened.
async fn target(rig: &Rig, disks: &Disks) -> Rc<Target> {
    let id = UnitId::drawn([1; 16]);
    let lun = Lun::open(disks, rig.image, id, InodeNumber::ROOT, Permission::ReadWrite, Access::Write).await.unwrap();
    let policy = Policy { target: TARGET.to_owned(), initiators: Vec::new(), secrets: None };
    let offers = [
        (LunNumber(0), Offer { id, initiators: Vec::new(), lun: Some(Rc::new(lun)) }),
        (LunNumber(1), Offer { id: UnitId::drawn([2; 16]), initiators: vec!["a".to_owned()], lun: None }),
    ];
    Target::new(disks.client().clone(), policy, Vec::new(), offers.into())
}

struct Initiator {
    socket: Socket,
    input: Input,
    command_sn: u32,
}

impl Initiator {
    async fn new(target: &Rc<Target>, name: &str) -> Self {
        Self::with_budget(target, name, Budget::of_service()).await
    }

    async fn with_budget(target: &Rc<Target>, name: &str, budget: Budget) -> Self {
        let ((served, own), target) = (connection(), Rc::clone(target));
        tokio::task::spawn_local(async move { target.serve(served, 1, budget).await });
        let socket = Socket::new(own);
        let mut initiator = Self { input: Input::new(socket.clone()), socket, command_sn: 0 };
        initiator.send(login(TO_FULL_FEATURE, &names(name))).await;
        assert_eq!(initiator.receive().await.bytes(36), [0, 0]);
        initiator.command(&[0], Vec::new()).await;
        assert_eq!(initiator.status().await, CHECK_CONDITION, "a new session gets a unit attention");
        initiator
    }

    async fn send(&mut self, pdu: Pdu) {
        self.socket.write_all(&Framing::LOGIN.encode(pdu).concat()).await.unwrap();
    }

    async fn receive(&mut self) -> Pdu {
        read_pdu(&mut self.input, Parameters::default().framing).await.unwrap()
    }

    async fn status(&mut self) -> u8 {
        self.receive().await.header[3]
    }

    /// Its tag is its number.
    async fn command(&mut self, cdb: &[u8], data: Vec<u8>) {
        let command = Pdu::new(opcode::COMMAND, FINAL | 0x20, self.command_sn)
            .with(Field::COMMAND_SN, self.command_sn)
            .with_bytes(32, cdb);
        self.send(command.with(Field::EXPECTED_BYTES, data.len() as u32).with_data(data)).await;
        self.command_sn += 1;
    }

    /// Returns the data, or the sense.
    async fn ask(&mut self, lun: u8, cdb: &[u8]) -> bytes::Bytes {
        self.send_read(lun, cdb).await;
        self.receive().await.data
    }

    async fn send_read(&mut self, lun: u8, cdb: &[u8]) {
        let command = Pdu::new(opcode::COMMAND, FINAL | 0x40, self.command_sn).with(Field::COMMAND_SN, self.command_sn);
        self.send(command.with(Field::EXPECTED_BYTES, 512).with_bytes(8, &[0, lun]).with_bytes(32, cdb)).await;
        self.command_sn += 1;
    }

    async fn write(&mut self, fill: u8) {
        self.command(&[0x2a, 0, 0, 0, 0, 0, 0, 0, 1], vec![fill; 512]).await;
    }

    /// PERSISTENT RESERVE OUT, with the type Write Exclusive, Registrants Only.
    async fn reserve(&mut self, action: u8, keys: [u64; 2]) {
        self.command(&[0x5f, action, 5, 0, 0, 0, 0, 0, 24], [keys[0], keys[1], 0].map(u64::to_be_bytes).concat()).await;
    }
}

/// Both are registered, with the keys 1 and 2, and the first holds the reservation.
async fn two_hosts(target: &Rc<Target>) -> [Initiator; 2] {
    let mut hosts = [Initiator::new(target, "a").await, Initiator::new(target, "b").await];
    for (host, action, keys) in [(0, 0, [0, 1]), (1, 0, [0, 2]), (0, 1, [1, 0])] {
        hosts[host].reserve(action, keys).await;
        assert_eq!(hosts[host].status().await, GOOD);
    }
    hosts
}

/// Whether the first block stays as it is now.
async fn nothing_lands_later(rig: &Rig) -> bool {
    let now = rig.read(0, 512).await;
    tokio::time::sleep(STALL + Duration::from_millis(100)).await;
    rig.read(0, 512).await == now
}

#[test]
fn an_abort_and_a_reset_are_answered_after_the_stalled_write() {
    for function in [1, 2, 5] {
        holds_but_for(plant, Mutant::AbortWithoutWaiting, async |rig| {
            let mut host = Initiator::new(&target(rig, &*rig.disks(Locking::Exclusive).await).await, "a").await;
            rig.stalling(host.write(7)).await;
            host.send(
                Pdu::new(0x40 | opcode::MANAGEMENT, FINAL | function, 99)
                    .with(Field::REFERENCED_TAG, host.command_sn - 1),
            )
            .await;
            assert_eq!(host.receive().await.bytes(0), [opcode::MANAGEMENT_RESPONSE, FINAL, 0]);
            nothing_lands_later(rig).await
        });
    }
}

#[test]
fn no_write_of_a_preempted_host_lands_after_the_preemption() {
    for bug in [Mutant::ReserveWithoutWaiting, Mutant::AdmitOnArrival] {
        holds_but_for(plant, bug, async |rig| {
            let [mut a, mut b] = two_hosts(&target(rig, &*rig.disks(Locking::Exclusive).await).await).await;
            rig.stalling(a.write(1)).await;
            b.reserve(4, [2, 1]).await;
            settle().await;
            a.write(2).await;
            assert_eq!(b.status().await, GOOD);
            nothing_lands_later(rig).await && rig.read(0, 512).await == vec![1; 512]
        });
    }
}

#[test]
fn reservations_outlive_a_failover() {
    holds_but_for(plant, Mutant::ReservationsInMemory, async |rig| {
        let former = rig.disks(Locking::Exclusive).await;
        let [_a, mut b] = two_hosts(&target(rig, &former).await).await;
        b.reserve(5, [2, 1]).await;
        assert_eq!(b.status().await, GOOD);
        rig.cluster.strike(former.client().session());
        rig.cluster.complete_fence(former.client().session());
        let next = target(rig, &*rig.disks(Locking::Exclusive).await).await;
        let [mut a, mut b] = [Initiator::new(&next, "a").await, Initiator::new(&next, "b").await];
        b.write(2).await;
        assert_eq!(b.status().await, GOOD);
        a.write(1).await;
        a.status().await == CONFLICT
    });
}

#[test]
fn a_new_session_ends_the_former_one_and_writes_after_it() {
    Rig::run(async |rig| {
        let target = target(rig, &*rig.disks(Locking::Exclusive).await).await;
        let mut former = Initiator::new(&target, "a").await;
        rig.stalling(former.write(1)).await;
        former.write(2).await;
        let mut next = Initiator::new(&target, "a").await;
        next.write(3).await;
        assert_eq!(next.status().await, GOOD);
        assert!(nothing_lands_later(rig).await && rig.read(0, 512).await == vec![3; 512]);
        assert!(former.input.begin::<1>().await.is_err());
    });
}

const WRITE: [u8; 9] = [0x2a, 0, 0, 0, 0, 0, 0, 0, 1];

fn write_command(flags: u8, command_sn: u32) -> Pdu {
    let command = Pdu::new(opcode::COMMAND, FINAL | flags, command_sn).with(Field::COMMAND_SN, command_sn);
    command.with(Field::EXPECTED_BYTES, 512).with_bytes(32, &WRITE)
}

#[test]
fn an_ordered_write_waits_for_an_earlier_one_whose_data_have_not_come() {
    Rig::run(async |rig| {
        let mut host = Initiator::new(&target(rig, &*rig.disks(Locking::Exclusive).await).await, "a").await;
        host.send(write_command(0x21, 1)).await;
        host.send(write_command(0x22, 2).with_data(vec![2; 512])).await;
        assert_eq!(host.receive().await.opcode(), opcode::READY_TO_TRANSFER);
        settle().await;
        host.send(Pdu::new(opcode::DATA_OUT, FINAL, 1).with_data(vec![1; 512])).await;
        assert_eq!([host.status().await, host.status().await], [GOOD; 2]);
        assert_eq!(rig.read(0, 512).await, vec![2; 512]);
    });
}

#[test]
fn a_write_that_offers_no_data_does_not_succeed() {
    Rig::run(async |rig| {
        let mut host = Initiator::new(&target(rig, &*rig.disks(Locking::Exclusive).await).await, "a").await;
        host.send(write_command(0x01, 1)).await;
        assert_eq!(host.status().await, CHECK_CONDITION);
    });
}

#[test]
fn an_abort_is_carried_out_and_answered_while_stalled_writes_have_all_memory() {
    Rig::run(async |rig| {
        let (target, budget) = (target(rig, &*rig.disks(Locking::Exclusive).await).await, Budget::of_service());
        let mut host = Initiator::with_budget(&target, "a", budget.clone()).await;
        let _all = budget.take(weft_export::MAX_REQUEST_BYTES).await;
        host.send(Pdu::new(0x40 | opcode::MANAGEMENT, FINAL | 5, 99)).await;
        assert_eq!(host.receive().await.bytes(0), [opcode::MANAGEMENT_RESPONSE, FINAL, 0]);
    });
}

const REPORT_LUNS: [u8; 10] = [0xa0, 0, 0, 0, 0, 0, 0, 0, 1, 0];
const READ: [u8; 9] = [0x28, 0, 0, 0, 0, 0, 0, 0, 1];

/// The key and the code.
fn sense(data: &[u8]) -> [u8; 2] {
    [data[4], data[14]]
}

#[test]
fn a_lun_whose_image_cannot_be_opened_keeps_its_identifier_and_is_not_ready() {
    holds_but_for(plant, Mutant::UnopenedIsGone, async |rig| {
        let mut host = Initiator::new(&target(rig, &*rig.disks(Locking::Exclusive).await).await, "a").await;
        host.ask(0, &REPORT_LUNS).await.len() == 24
            && host.ask(1, &[0x12, 1, 0x80, 0, 0xff]).await.ends_with(UnitId::drawn([2; 16]).to_string().as_bytes())
            && sense(&host.ask(1, &READ).await) == [2, 0x04]
    });
}

#[test]
fn a_masked_lun_does_not_exist_for_other_initiators() {
    holds_but_for(plant, Mutant::IgnoreMask, async |rig| {
        let mut host = Initiator::new(&target(rig, &*rig.disks(Locking::Exclusive).await).await, "b").await;
        host.ask(0, &REPORT_LUNS).await.len() == 16 && sense(&host.ask(1, &READ).await) == [5, 0x25]
    });
}

#[test]
fn an_administrator_clears_the_reservation_of_a_dead_host() {
    Rig::run(async |rig| {
        let target = target(rig, &*rig.disks(Locking::Exclusive).await).await;
        let [_dead, mut b] = two_hosts(&target).await;
        b.reserve(1, [2, 0]).await;
        assert_eq!(b.status().await, CONFLICT);
        target.lun(LunNumber(0)).unwrap().clear_reservations(Some("a")).await.unwrap();
        for expected in [CHECK_CONDITION, GOOD] {
            b.reserve(1, [2, 0]).await;
            assert_eq!(b.status().await, expected);
        }
        let stored = crate::stored_reservations(&rig.mount, InodeNumber::ROOT, UnitId::drawn([1; 16])).await.unwrap();
        let left: Vec<_> =
            stored.registrations().map(|one| (one.nexus.initiator_name(), one.holds.is_some())).collect();
        assert_eq!(left, [("b", true)]);
    });
}

#[test]
fn commands_that_wait_for_a_limit_leave_the_window_open() {
    Rig::run(async |rig| {
        let limits = weft_types::io_limits::LIMITS_ATTRIBUTE.as_bytes();
        rig.mount.set_xattr(rig.image, limits, b"iops=1", weft_proto::namespace::XattrMode::Create).await.unwrap();
        let mut host = Initiator::new(&target(rig, &*rig.disks(Locking::Exclusive).await).await, "a").await;
        for _ in 0..16 {
            host.ask(0, &READ).await;
        }
        settle().await;
        for _ in 0..crate::replies::WINDOW {
            host.send_read(0, &READ).await;
        }
        let update = host.receive().await;
        assert_eq!((update.opcode(), update.get(Field::TASK_TAG)), (opcode::NOP_IN, crate::pdu::NO_TAG));
        assert!(update.get(Field::MAX_COMMAND_SN) >= host.command_sn);
    });
}

mod decoders {
    use super::*;
    use bytes::Bytes;
    use weft_types::fuzz::{Counting, Decoder, Outcome, run};

    #[global_allocator]
    static COUNTING: Counting = Counting;

    const WITH_DIGESTS: Framing = Framing { has_header_digest: true, has_data_digest: true, ..Framing::LOGIN };

    fn pdus(mut bytes: &[u8], framing: Framing) -> Vec<Pdu> {
        let next = || {
            let header = *bytes.split_off(..48)?.first_chunk()?;
            framing.decode(header, Bytes::copy_from_slice(bytes.split_off(..framing.rest_bytes(&header).ok()?)?)).ok()
        };
        std::iter::from_fn(next).collect()
    }

    fn encoded(pdus: Vec<Pdu>, framing: Framing) -> Vec<u8> {
        pdus.into_iter().flat_map(|pdu| framing.encode(pdu).concat()).collect()
    }

    /// A session of its own for each input, whose PDUs come after a good login.
    fn session(bytes: &[u8]) -> Outcome {
        Rig::run(async |rig| {
            let target = target(rig, &*rig.disks(Locking::Exclusive).await).await;
            let ((served, mut own), budget) = (connection(), Budget::of_service());
            let send = async {
                let _ = own
                    .write_all(&[&encoded(vec![login(TO_FULL_FEATURE, &names("a"))], Framing::LOGIN), bytes].concat())
                    .await;
                settle().await;
                let _ = own.shutdown().await;
                let _ = tokio::io::copy(&mut own, &mut tokio::io::sink()).await;
            };
            let (outcome, ()) = tokio::join!(target.serve(served, 1, budget.clone()), send);
            budget.until_service_is_idle().await;
            if outcome.is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidData) {
                Outcome::Refused
            } else {
                Outcome::Accepted
            }
        })
    }

    fn sessions() -> Vec<Vec<u8>> {
        let immediate = |opcode: u8, flags, tag| Pdu::new(0x40 | opcode, FINAL | flags, tag);
        let write = immediate(opcode::COMMAND, 0x20, 2)
            .with(Field::EXPECTED_BYTES, 512)
            .with_bytes(32, &[0x2a, 0, 0, 0, 0, 0, 0, 0, 1]);
        let read = immediate(opcode::COMMAND, 0x40, 3)
            .with(Field::EXPECTED_BYTES, 512)
            .with_bytes(32, &[0x28, 0, 0, 0, 0, 0, 0, 0, 1]);
        let others = [
            immediate(opcode::MANAGEMENT, 1, 4).with(Field::REFERENCED_TAG, 2),
            immediate(opcode::TEXT, 0, 5).with_data(&b"SendTargets=All\0"[..]),
            immediate(opcode::NOP_OUT, 0, 6).with_data(vec![1; 5]),
            immediate(opcode::LOGOUT, 0, 7),
            Pdu::new(opcode::DATA_OUT, FINAL, 2).with_data(vec![1; 16]),
        ];
        others
            .map(|other| {
                encoded(vec![immediate(opcode::COMMAND, 0, 1), write.clone(), read.clone(), other], Framing::LOGIN)
            })
            .to_vec()
    }

    #[test]
    fn wrong_bytes_do_no_harm() {
        let is_accepted = |bytes: &[u8]| {
            if logs_in(&pdus(bytes, Framing::LOGIN)).is_some() { Outcome::Accepted } else { Outcome::Refused }
        };
        let has_digests =
            |bytes: &[u8]| if pdus(bytes, WITH_DIGESTS).is_empty() { Outcome::Refused } else { Outcome::Accepted };
        let logins = || vec![encoded(chap_login("secret of host", b"mine"), Framing::LOGIN)];
        let with_digests = || vec![encoded(chap_login("", b"mine"), WITH_DIGESTS)];
        let limit_bytes = |input_bytes| (64 << 10) + 16 * input_bytes;
        let decoders = [
            Decoder { name: "iscsi_login", run: is_accepted, examples: logins, limit_bytes, cost: 1 },
            Decoder { name: "iscsi_digests", run: has_digests, examples: with_digests, limit_bytes, cost: 1 },
            Decoder { name: "iscsi_session", run: session, examples: sessions, limit_bytes: |_| 64 << 20, cost: 20 },
        ];
        run(env!("CARGO_MANIFEST_DIR"), &decoders);
    }
}

#[test]
fn the_status_of_blocks_begins_at_the_block_that_was_asked_for() {
    Rig::run(async |rig| {
        let mut host = Initiator::new(&target(rig, &*rig.disks(Locking::Exclusive).await).await, "a").await;
        host.write(7).await;
        assert_eq!(host.status().await, GOOD);
        for first in [0, 1, 7, 8, 63] {
            let list = host.ask(0, &[0x9e, 0x12, 0, 0, 0, 0, 0, 0, 0, first, 0, 0, 0, 24]).await;
            assert_eq!(list[8..16], u64::from(first).to_be_bytes());
            assert_eq!(list[20], u8::from(first >= 8), "only the first physical block is mapped");
            assert!(first >= 8 || list[16..20] == u32::from(8 - first).to_be_bytes());
        }
    });
}
