//! Greedy, limited and quiet guests share one small mount, through the kernel's one queue (design 5.14).
//!
//! Checked: the budget at every request, a reason for every wait, and the longest wait of each guest.

use super::CHUNK_BYTES;
use super::images::{File, User};
use super::read_ahead::find_or_make;
use super::sim_session::run_tasks;
use crate::bugs::{Bug, Planted};
use crate::faults::fault::Fault;
use crate::world::{MS, SECOND, World};
use crate::{Features, Options, Plan, Scenario};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use weft_client::core::scheduler::{REQUEST_OVERHEAD_BYTES, Scheduler};
use weft_client::files::until_room;
use weft_client::mutants::Mutant;
use weft_client::session::Session;
use weft_client::{Access, Durability};
use weft_proto::namespace::{Mutation, XattrMode};
use weft_proto::waits::WaitReason;
use weft_types::io_limits::LIMITS_ATTRIBUTE;

const LARGE: usize = 32 << 10;
const IN_FLIGHT_BYTES: usize = 16 * LARGE;
/// An eighth and two requests above the budget, as the account promises.
const MOST_BYTES: usize = IN_FLIGHT_BYTES * 5 / 2 * 9 / 8 + 2 * (LARGE + REQUEST_OVERHEAD_BYTES);
const CHUNKS: u64 = 16;
/// Name, depth and size of a request.
const GUESTS: [(&str, usize, usize); 5] = [
    ("quiet", 1, 4096),
    ("limited", 16, 4096),
    ("reader", 24, LARGE),
    ("writer", 96, LARGE),
    ("second writer", 48, LARGE),
];

#[derive(Default)]
struct Mount {
    kernel_queue: tokio::sync::Mutex<()>,
    is_over: Cell<bool>,
    /// The files of the requests that were taken and are not answered.
    unanswered: RefCell<Vec<weft_types::InodeNumber>>,
    peak_bytes: Cell<usize>,
    longest_ms: [Cell<u64>; GUESTS.len()],
    reasons: RefCell<BTreeSet<WaitReason>>,
}

async fn request(mount: &Mount, user: &User, file: &File, guest: usize) {
    let ((name, _, bytes), began) = (GUESTS[guest], user.session.now());
    let (offset, scheduler) = (user.session.ledger.below(CHUNKS) * u64::from(CHUNK_BYTES), user.session.scheduler());
    let turn = mount.kernel_queue.lock().await;
    until_room(scheduler, Scheduler::may_take).await;
    let taken = file.take(if name == "reader" { 0 } else { bytes });
    drop(turn);
    mount.unanswered.borrow_mut().push(file.inode());
    mount.peak_bytes.update(|peak| peak.max(scheduler.borrow().account().used_bytes()));
    if name == "reader" {
        file.read(offset, bytes as u32).await.unwrap();
    } else {
        file.write(offset, vec![1; bytes].into(), Durability::Volume).await.unwrap();
        if let Some(delay) = file.give_back(taken) {
            delay.wait().await;
        }
    }
    mount.unanswered.borrow_mut().extract_if(.., |inode| *inode == file.inode()).next();
    mount.longest_ms[guest].update(|longest| longest.max((user.session.now() - began) / MS));
}

async fn start_guest(mount: Rc<Mount>, user: Rc<User>, guest: usize) {
    let (name, depth, _) = GUESTS[guest];
    let inode = find_or_make(&user, name).await.unwrap();
    if name == "limited" {
        let (name, value, mode) = (LIMITS_ATTRIBUTE.into(), "iops=50".into(), XattrMode::CreateOrReplace);
        user.session.mutate(Mutation::SetXattr { inode, name, value, mode }).await.unwrap();
    }
    let file = user.open(inode, Access::Write).await.unwrap();
    file.write(CHUNKS * u64::from(CHUNK_BYTES), vec![1].into(), Durability::Volume).await.unwrap();
    for (mount, slot, file) in std::iter::repeat_n((mount, Rc::clone(&user), file), depth) {
        user.session.spawn(async move {
            while !mount.is_over.get() {
                request(&mount, &slot, &file, guest).await;
            }
        });
    }
}

/// The waits count from when the first burst is written, which is also when the fault comes.
fn run(seed: u64, fault: Option<Fault>) -> Rc<Mount> {
    let (scenario, features) = (Some(Scenario::RANDOM_FAULTS), Some(Features::production()));
    let options = Options { calm: true, scenario, features, ..Options::default() };
    let mut mix = Plan::with(1, &options).mix;
    mix.stop_background_workloads();
    (mix.nodes, mix.groups, mix.clients, mix.threads, mix.batch_us) = (3, 4, 1, 0, 0);
    (mix.latency_us, mix.disk_us, mix.capacity_bytes) = (2000, 200, 256 << 20);
    (mix.is_fair, mix.client_bytes_in_flight) = (true, IN_FLIGHT_BYTES);
    let (world, mount) = (&mut World::new(seed, mix, false), Rc::new(Mount::default()));
    crate::setup::build(world, &options);
    world.run(world.now() + 10 * SECOND, |world| world.workloads.clients[0].is_open());
    let user = Rc::new(User::of(&world.workloads.clients[0].session.as_ref().unwrap().files));
    (0..GUESTS.len()).for_each(|guest| user.session.spawn(start_guest(Rc::clone(&mount), Rc::clone(&user), guest)));
    run_tasks(world, user.session.who);
    for step in 0..300 {
        world.run(world.now() + 50 * MS, |_| false);
        let waiting = world.workloads.clients[0].session.as_ref().unwrap().core.waiting(user.session.boot_time());
        mount.reasons.borrow_mut().extend(waiting.iter().map(|(_, reason)| *reason));
        let unanswered = mount.unanswered.borrow().clone();
        for inode in &unanswered {
            let explained = waiting.iter().filter(|(file, _)| *file == Some(*inode)).count();
            assert!(explained >= unanswered.iter().filter(|other| *other == inode).count(), "step {step}: {waiting:?}");
        }
        if step == 60 {
            mount.longest_ms.iter().for_each(|longest| longest.set(0));
            fault.into_iter().for_each(|fault| crate::faults::injection::inject(world, fault));
        }
        mount.is_over.set(step >= 100);
    }
    assert_eq!(world.report.failure(), None);
    assert_eq!((mount.unanswered.borrow().len(), user.session.scheduler().borrow().account().used_bytes()), (0, 0));
    world.workloads.end_clients();
    eprintln!("{} bytes, {:?} ms, {:?}", mount.peak_bytes.get(), mount.longest_ms, mount.reasons);
    mount
}

fn without_and_with(mutant: Mutant, run: impl Fn() -> Rc<Mount>) -> [Rc<Mount>; 2] {
    let without = run();
    let _planted = Planted::new(Bug::Client(mutant));
    [without, run()]
}

#[test]
fn a_crowded_mount_keeps_its_budget_and_answers_each_guest_in_time() {
    let [mount, unscheduled] = without_and_with(Mutant::AnswerDeepQueueAtOnce, || run(1, None));
    assert!(mount.peak_bytes.get() <= MOST_BYTES);
    assert!(mount.longest_ms[0].get() <= 100 && unscheduled.longest_ms[0].get() > 100);
    assert!(mount.longest_ms.iter().all(|longest| (1..3000).contains(&longest.get())));
    assert!(
        [WaitReason::Memory, WaitReason::DeepQueue, WaitReason::Limit]
            .iter()
            .all(|reason| mount.reasons.borrow().contains(reason))
    );
}

#[test]
fn a_crowded_mount_keeps_its_budget_through_a_failover() {
    let [mount, unbounded] =
        without_and_with(Mutant::TakeBeyondBudget, || run(2, Some(Fault::PowerCut { node: 2, back_ms: 60_000 })));
    assert!(mount.peak_bytes.get() <= MOST_BYTES && unbounded.peak_bytes.get() > MOST_BYTES);
    assert!(mount.longest_ms.iter().all(|longest| (1..7000).contains(&longest.get())));
    assert!(mount.reasons.borrow().contains(&WaitReason::Group));
}
