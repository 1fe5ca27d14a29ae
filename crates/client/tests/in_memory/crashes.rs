//! A session whose process crashes, against a cluster in memory (design 4.7).
//!
//! A process is a runtime. It has crashed when it is not run any more; running it again delivers what it had sent, late.

use bytes::Bytes;
use std::future::pending;
use std::mem::ManuallyDrop;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use weft_client::crash::{CrashLog, KernelRequest, Recovery, once};
use weft_client::fake::FakeCluster;
use weft_client::mutants::{Mutant, plant};
use weft_client::{
    Access, Client, ConnectOptions, Durability, FileHandle, LocalRuntime, LockOutcome, LockRequest, Successor,
};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{Credentials, LockWait, Mutation, NamespaceReply, NewInode};
use weft_proto::snapshots::{NewSnapshot, SealInto, SnapshotChange};
use weft_types::{ChunkSize, ErrorKind, InodeNumber, LockKind, LockOwner, LockRange, RequestNumber, SnapshotId};

const ROOT: InodeNumber = InodeNumber::ROOT;
const REQUEST: KernelRequest = KernelRequest(2);
const MOMENT: Duration = Duration::from_millis(20);
const OWNER: LockOwner = LockOwner(7);

/// Nothing of it is dropped: a crash runs no destructor.
struct Process {
    runtime: ManuallyDrop<LocalRuntime>,
    client: ManuallyDrop<Client>,
    file: ManuallyDrop<FileHandle>,
    log: CrashLog,
    cluster: FakeCluster,
}

fn options() -> ConnectOptions {
    ConnectOptions::new("/unused")
}

async fn connect(cluster: &FakeCluster) -> Client {
    Client::connect_over(cluster.network(), cluster.control_addresses(), &options(), "vms", "/mnt").await.unwrap()
}

impl Process {
    fn first() -> Self {
        let cluster = FakeCluster::new("vms", ChunkSize::DEFAULT, 4);
        let (runtime, log) = (ManuallyDrop::new(LocalRuntime::new().unwrap()), CrashLog::new().unwrap());
        let client = runtime.block_on(connect(&cluster));
        client.log_to(&log);
        let (_, file) =
            runtime.block_on(client.create_file(ROOT, b"file", 0o644, Credentials::default(), Access::Write)).unwrap();
        Self { runtime, client: ManuallyDrop::new(client), file: ManuallyDrop::new(file), log, cluster }
    }

    fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Runs it until the crash.
    fn begin(&self, work: impl Future) {
        assert!(self.run(async { timeout(MOMENT, work).await }).is_err(), "it was to be under way");
    }

    fn recover(&self) -> (Self, Recovery) {
        let log = CrashLog::open(self.log.files().map(|file| file.try_clone_to_owned().unwrap())).unwrap();
        let (runtime, cluster) = (ManuallyDrop::new(LocalRuntime::new().unwrap()), self.cluster.clone());
        let (recovery, file) = runtime.block_on(async {
            let name = Recovery::session_in(&log).unwrap();
            let successor =
                Successor::prepare_over(cluster.network(), cluster.control_addresses(), &options(), &name).await;
            let recovery = Recovery::begin(successor.unwrap(), &log).await.unwrap();
            let file = recovery.client().open_after(self.file.left()).await.unwrap();
            (recovery, ManuallyDrop::new(file))
        });
        (Self { runtime, client: ManuallyDrop::new(recovery.client().clone()), file, log, cluster }, recovery)
    }

    fn successor(&self) -> Self {
        let (next, recovery) = self.recover();
        next.run(recovery.finish()).unwrap();
        next
    }

    async fn write(&self, text: &'static str) {
        self.file.write(0, Bytes::from(text), Durability::Volume).await.unwrap();
    }

    fn contents(&self) -> Bytes {
        self.run(self.file.read(0, 100)).unwrap()
    }

    async fn lock(&self, wait: LockWait) -> LockOutcome {
        let request =
            LockRequest { owner: OWNER, range: LockRange::WHOLE_FILE, kind: LockKind::Exclusive, process_id: 1, wait };
        self.file.lock(request, pending()).await.unwrap()
    }
}

fn is_caught(bug: Mutant, holds: impl Fn() -> bool) {
    assert!(holds(), "the rule is broken without {bug:?}");
    plant(Some(bug));
    let holds_with_it = holds();
    plant(None);
    assert!(!holds_with_it, "{bug:?} goes unnoticed");
}

async fn make_directory(client: &Client, request: KernelRequest) -> Result<(), ErrorKind> {
    once(request, client.create(ROOT, b"new", NewInode::Directory, 0o755, Credentials::default())).await.map(drop)
}

#[test]
fn a_request_that_is_sent_again_takes_effect_once_and_gets_its_first_answer() {
    is_caught(Mutant::RepeatAfterCrash, || {
        let first = Process::first();
        first.run(make_directory(&first.client, REQUEST)).unwrap();
        let third = first.successor().successor();
        third.run(make_directory(&third.client, REQUEST)).is_ok()
            && third.run(make_directory(&third.client, KernelRequest(4))) == Err(ErrorKind::Exists)
    });
}

#[test]
fn a_mutation_without_an_answer_is_carried_out_once_whether_or_not_it_had_arrived() {
    for has_arrived in [false, true] {
        let first = Process::first();
        first.cluster.set_faults(|faults| (faults.no_leader, faults.lose_mutation_answers) = (!has_arrived, u32::MAX));
        first.begin(make_directory(&first.client, REQUEST));
        first.cluster.set_faults(|faults| (faults.no_leader, faults.lose_mutation_answers) = (false, 0));
        let next = first.successor();
        assert_eq!(next.run(make_directory(&next.client, REQUEST)), Ok(()));
        assert!(next.run(next.client.lookup(ROOT, b"new")).is_ok());
    }
}

#[test]
fn the_size_of_an_acknowledged_write_survives() {
    is_caught(Mutant::ForgetSizeInCrash, || {
        let first = Process::first();
        first.run(first.write("acknowledged"));
        first.successor().contents() == "acknowledged"
    });
}

#[test]
fn an_append_that_is_sent_again_is_there_once() {
    for is_done in [true, false] {
        let holds = || {
            let first = Process::first();
            let append = async |process: &Process| {
                once(REQUEST, process.file.append(Bytes::from("line"), Durability::Volume)).await
            };
            if is_done {
                first.run(append(&first)).unwrap();
            } else {
                first.cluster.set_faults(|faults| faults.lose_answers = u32::MAX);
                first.begin(append(&first));
                first.cluster.set_faults(|faults| faults.lose_answers = 0);
            }
            let next = first.successor();
            next.run(append(&next)) == Ok((0, 4)) && next.contents() == "line"
        };
        if is_done { is_caught(Mutant::AppendAgain, holds) } else { assert!(holds()) }
    }
}

#[test]
fn a_write_of_the_crashed_process_does_not_land_on_another_hosts() {
    is_caught(Mutant::AdmitLateWrites, || {
        let first = Process::first();
        first.run(first.write("old"));
        first.cluster.set_faults(|faults| faults.latency = 10 * MOMENT);
        first.begin(first.write("bad"));
        first.cluster.set_faults(|faults| faults.latency = Duration::ZERO);
        let next = first.successor();
        next.run(async {
            let other = connect(&next.cluster).await;
            let file = other.open(next.file.inode(), Access::Write, weft_client::OpenContents::Keep).await.unwrap();
            file.write(0, Bytes::from("new"), Durability::Volume).await.unwrap();
            file.close().await.unwrap();
        });
        first.run(async { sleep(11 * MOMENT).await });
        next.contents() == "new"
    });
}

#[test]
fn an_unlock_of_the_crashed_process_does_not_free_a_lock_that_is_held() {
    is_caught(Mutant::AdmitLateMutations, || {
        let first = Process::first();
        assert_eq!(first.run(first.lock(LockWait::No)), LockOutcome::Locked);
        let log = CrashLog::open(first.log.files().map(|file| file.try_clone_to_owned().unwrap())).unwrap();
        let runtime = ManuallyDrop::new(LocalRuntime::new().unwrap());
        let (cluster, name) = (&first.cluster, Recovery::session_in(&log).unwrap());
        let _recovery = ManuallyDrop::new(runtime.block_on(async {
            let successor =
                Successor::prepare_over(cluster.network(), cluster.control_addresses(), &options(), &name).await;
            Recovery::begin(successor.unwrap(), &log).await.unwrap()
        }));
        let _ = first.run(first.file.unlock(OWNER, LockRange::WHOLE_FILE));
        cluster.locks().len() == 1
    });
}

#[test]
fn locks_stay_held_and_a_wait_is_not_left_in_the_queue() {
    let first = Process::first();
    let holder = first.run(async {
        let other = connect(&first.cluster).await;
        ManuallyDrop::new(other.open(first.file.inode(), Access::Read, weft_client::OpenContents::Keep).await.unwrap())
    });
    let request = LockRequest {
        owner: OWNER,
        range: LockRange::WHOLE_FILE,
        kind: LockKind::Shared,
        process_id: 1,
        wait: LockWait::No,
    };
    first.run(holder.lock(request, pending())).unwrap();
    first.begin(once(REQUEST, first.lock(LockWait::Yes)));
    assert_eq!(first.cluster.locks().len(), 2);
    let _next = first.successor();
    assert_eq!(first.cluster.locks().len(), 1);
}

#[test]
fn a_successor_writes_nothing_while_a_snapshot_that_its_predecessor_paused_for_is_sealed() {
    is_caught(Mutant::WriteIntoHold, || {
        let first = Process::first();
        let taker = ManuallyDrop::new(first.run(connect(&first.cluster)));
        let mutate = async |client: &Client, number, change| {
            let (session, volume, request) = (client.session(), client.volume().id, RequestNumber(number));
            let mutation = Mutation::Snapshots(change);
            let request = ControlRequest::Mutate { session, request, low_water: RequestNumber(0), volume, mutation };
            let Ok(ControlReply::Namespace(reply)) = client.ask_leader(request, Duration::from_secs(60)).await else {
                panic!()
            };
            reply.unwrap()
        };
        let into = SealInto::Snapshot(NewSnapshot { name: "one".into(), id: SnapshotId(1), taken: None });
        let held = first.run(mutate(&taker, 100, SnapshotChange::Hold { base: ROOT, path: Vec::new(), into }));
        let NamespaceReply::Hold(Some(hold)) = held else { panic!("{held:?}") };
        first.run(mutate(&first.client, 100, SnapshotChange::Paused { hold: hold.id }));
        let before = first.file.life().unwrap();
        let (next, recovery) = first.recover();
        let mut finish = Box::pin(recovery.finish());
        if next.run(async { timeout(5 * MOMENT, &mut finish).await }).is_ok() {
            return false;
        }
        first.run(mutate(&taker, 101, SnapshotChange::Seal { hold: hold.id }));
        next.run(finish).unwrap();
        next.file.life().unwrap().object != before.object
    });
}
