//! Tests the plans that the agent of hv2 makes for the VM `web` from given facts.

use super::*;
use crate::drives::tests::disk;
use crate::model::{mount_at, must};
use crate::placement::Planned;
use crate::record::{Host, Obstacle, Priority};
use crate::whereabouts::tests::live;
use weft_proto::control::SessionLife;

type Checked = Result<(), String>;

fn holder(number: u64) -> Holder {
    Holder { host: format!("hv{number}"), session: SessionId(number) }
}

/// The devices vda, vdb and so on, with these files.
fn disks(files: &[&str]) -> Live {
    live(&files.iter().zip('a'..).map(|(file, letter)| disk(&format!("vd{letter}"), &[file], "")).collect::<Vec<_>>())
}

fn running_on(host: u64) -> Vm {
    whereabouts::seen(&Vm::new(Vec::new()).adopted_by(&holder(host)), &disks(&["new"]))
}

fn stopped_on(host: u64) -> Vm {
    Vm { wanted: Wanted::Stopped, ..running_on(host).released() }
}

fn state(domain: Domain) -> Option<State> {
    Some(State { domain, halt: None, is_unexplained: false })
}

struct Agent {
    planner: Planner,
    records: Records,
    /// The sessions of hv1 and hv2 are alive, unless a test takes one away.
    sessions: Vec<u64>,
    /// The disks of this host's definition.
    defined: &'static [&'static str],
    rewrites: u32,
    seconds: u64,
}

/// A plan with its steps in words, and without the steps that nearly every plan has.
struct Summary {
    steps: Vec<String>,
    readiness: Readiness,
    record: Option<Vm>,
}

impl Agent {
    fn new(vm: Vm) -> Self {
        let mut records = Records::default();
        records.vms.insert("web".into(), vm);
        let host = Host { agent: SessionId(2), vms: [("web".to_owned(), None)].into(), ..Host::default() };
        records.hosts.insert("hv2".into(), host);
        Self {
            planner: Planner::default(),
            records,
            sessions: vec![1, 2],
            defined: &["new"],
            rewrites: 0,
            seconds: 1000,
        }
    }

    /// The domain is off, unless `change` says otherwise.
    fn look(&mut self, change: impl FnOnce(&mut Facts<'_>)) -> Summary {
        let alive =
            |number: &u64| SessionLife { session: SessionId(*number), struck: false, silent_ms: None, restarts: None };
        let lives = Lives::new(self.sessions.iter().map(alive));
        let mounts = [MountStatus { session: SessionId(2), ..mount_at("/mnt") }];
        let scene = Scene {
            host: "hv2",
            mounts: &mounts,
            lives: &lives,
            lines: placement::lines(&self.records, &lives, &mut Planned::default()),
            free_memory: None,
            is_leaving: false,
            claimed: BTreeSet::new(),
            rewrites: self.rewrites,
        };
        let Live { layout, footprint, .. } = disks(self.defined);
        let files = Some(Files { disks: Some(layout.disks()), layout, footprint });
        let mut facts = Facts {
            name: "web",
            vm: &self.records.vms["web"],
            now: BootTime::from_millis(self.seconds * 1000),
            state: state(Domain::Off(Ended::Otherwise)),
            defined: Some(Defined { uuid: None, memory: Memory::new(), taps: Vec::new(), files }),
            other_name: None,
            is_busy: false,
            has_unrecorded_end: false,
            mount: mounts.first(),
            guarded_session: None,
            live: None,
            loss: None,
            missing_devices: Vec::new(),
            readiness: if self.defined == ["new"] { Readiness::Ready } else { Obstacle::OtherDisks.into() },
        };
        change(&mut facts);
        let plan = self.planner.plan(&facts, &scene, &self.records);
        let mut seen = Summary { steps: Vec::new(), readiness: plan.readiness, record: None };
        for step in plan.steps {
            seen.steps.push(match step {
                Step::Mark(_) | Step::ReleaseMemory | Step::LookAgainSoon => continue,
                Step::Rewrite { after, .. } => format!("rewrite to {}", after.disks().concat()),
                Step::Guard { .. } => "guard".into(),
                Step::LimitStarts { has_to_yield } => if has_to_yield { "yield" } else { "limit" }.into(),
                Step::PromiseMemory(_) => "promise".into(),
                Step::Act(Action::Record(next, _)) => {
                    seen.record = Some(*next);
                    "record".into()
                }
                Step::Act(action) => format!("{action:?}"),
            });
        }
        seen
    }
}

pub fn nothing_is_decided_before_an_end_is_recorded() -> Checked {
    let mut agent = Agent::new(running_on(2));
    let waiting = agent.look(|facts| facts.has_unrecorded_end = true);
    must(waiting.steps.is_empty() && waiting.readiness == Readiness::Unchecked, "it is given up with the old disks")?;
    must(agent.look(|_| {}).record.is_some_and(|vm| vm.owner().is_none()), "the crash is never recorded")
}

pub fn a_loss_is_recorded_before_any_disk_changes() -> Checked {
    let with_pending =
        whereabouts::seen(&running_on(1), &Live { defined: Some(disks(&["new", "data"]).layout), ..disks(&["new"]) });
    for (vm, without_loss) in [(running_on(1), "rewrite to new"), (with_pending, "record")] {
        let mut agent = Agent { sessions: vec![2], defined: &["old"], ..Agent::new(vm) };
        let lost = agent.look(|facts| facts.loss = Some("it has left its disk".into()));
        must(lost.steps == ["record"] && lost.record.is_some_and(|vm| vm.is_held_back()), "the doubt is lost")?;
        must(agent.look(|_| {}).steps == [without_loss], "the disks never change")?;
    }
    Ok(())
}

pub fn a_guest_of_a_former_session_is_left_to_the_guard() -> Checked {
    let mut agent = Agent::new(running_on(1));
    let mut under = |session| {
        agent
            .look(|facts| (facts.state, facts.guarded_session) = (state(Domain::Running), Some(SessionId(session))))
            .steps
    };
    must(under(7).is_empty(), "it gets the lease of the new session")?;
    must(under(2) == ["guard", "record"], "a guest of this session is not adopted")
}

#[test]
fn a_standby_keeps_its_place_while_its_definition_follows_and_loses_it_when_that_fails() {
    let mut agent = Agent { defined: &["old"], rewrites: REWRITES_PER_LOOK, ..Agent::new(running_on(1)) };
    let postponed = agent.look(|_| {});
    assert_eq!((postponed.steps.len(), postponed.readiness), (0, Readiness::Ready));
    agent.rewrites = 0;
    let due = agent.look(|_| {});
    assert_eq!((due.steps.concat().as_str(), due.readiness), ("rewrite to new", Readiness::Ready));

    agent.planner.note_rewrite(&disks(&["new"]).layout, BootTime::from_millis(1_000_000), Some("refused".into()));
    let failed = agent.look(|_| {});
    assert_eq!((failed.steps.len(), failed.readiness), (0, Obstacle::OtherDisks.into()));
    assert_eq!(agent.planner.rewrite_failure(), Some("refused"));
    agent.seconds += REWRITE_EVERY.as_secs();
    assert_eq!(agent.look(|_| {}).steps, ["rewrite to new"]);
    agent.defined = &["new"];
    assert!(agent.look(|_| {}).steps.is_empty() && agent.planner.rewrite_failure().is_none());
}

#[test]
fn a_definition_stays_if_it_is_of_another_vm_or_may_be_newer_than_the_record() {
    let is_rewritten = |agent: &mut Agent| {
        agent.defined = &["old"];
        agent.look(|_| {}).steps.contains(&"rewrite to new".to_owned())
    };
    assert!(is_rewritten(&mut Agent::new(stopped_on(1))));
    assert!(!is_rewritten(&mut Agent::new(Vm { uuid: Some("other".into()), ..running_on(1) })));
    assert!(!is_rewritten(&mut Agent::new(running_on(2))), "its own guest is not accounted for");
    assert!(!is_rewritten(&mut Agent::new(stopped_on(2))), "this is its last host");
    let mut agent = Agent::new(stopped_on(1));
    agent.look(|_| {});
    assert!(!is_rewritten(&mut agent), "a person has changed it since it had the recorded disks");
}

#[test]
fn an_edit_on_its_last_host_adds_a_disk_and_only_pins_a_replacement() {
    let edited = |vm: Vm, defined| Agent { defined, ..Agent::new(vm) }.look(|_| {}).record;
    assert_eq!(edited(stopped_on(2), &["new"]), None);
    assert_eq!(edited(stopped_on(1), &["new", "data"]), None);
    assert_eq!(edited(stopped_on(2), &["new", "data"]).unwrap().disks, ["data", "new"]);
    let replaced = edited(stopped_on(2), &["old"]).unwrap();
    assert_eq!(replaced.disks, ["new"]);
    assert_eq!(replaced.footprint.files, [("old".into(), PinKind::Image)].into());
}

#[test]
fn a_new_name_holds_the_vm_back_until_it_is_undone() {
    let renamed = |facts: &mut Facts<'_>| {
        (facts.state, facts.defined, facts.mount, facts.other_name) = (None, None, None, Some("www".into()));
    };
    assert_eq!(Agent::new(stopped_on(1)).look(renamed).record, None);
    let held_back = Agent::new(stopped_on(2)).look(renamed).record.unwrap();
    assert!(held_back.is_held_back());
    assert_eq!(Agent::new(held_back).look(|_| {}).record, Some(stopped_on(2)));
}

#[test]
fn a_claim_promises_memory_and_the_start_waits_for_libvirt_and_for_more_important_vms() {
    let mut agent = Agent::new(running_on(1).released());
    assert!(agent.look(|facts| facts.readiness = Obstacle::NoMemory.into()).steps.is_empty());
    let claim = agent.look(|_| {});
    assert_eq!(claim.steps, ["promise", "record"]);
    agent.records.vms.insert("web".into(), claim.record.unwrap());
    assert!(agent.look(|facts| facts.is_busy = true).steps.is_empty());
    assert!(agent.look(|facts| facts.defined = None).steps.is_empty());
    assert_eq!(agent.look(|_| {}).steps, ["limit", "promise", "Start"]);
    let mut database = Vm::new(Vec::new()).claimed_by(&holder(1));
    database.settings.priority = Priority::High;
    agent.records.vms.insert("database".into(), database);
    assert_eq!(agent.look(|_| {}).steps, ["yield", "promise", "Start"]);
}
