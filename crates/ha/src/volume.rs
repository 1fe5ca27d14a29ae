//! An agent's work in one volume: every second it gathers the facts of each protected VM, carries out what `decision` plans, and publishes
//! which VMs this host could start. Must not know: why an action is right.

mod facts;
mod following;
mod known_locks;
mod readiness;
mod second_site;

use crate::checks::Checks;
use crate::decision::plan::{Planner, Scene, Step};
use crate::decision::{self, Action, Domain};
use crate::definition::Definition;
use crate::guard::Guest;
use crate::headers::Completing;
use crate::hook::Marks;
use crate::libvirt::{self, ACTION_PATIENCE, State, States, Version};
use crate::network::Network;
use crate::pinning::Pinning;
use crate::placement::{self, Planned};
use crate::readiness::Readiness;
use crate::record::{Host, Lives, Memory, Obstacle, Unprotected, Vm};
use crate::resources::Resources;
use crate::store::{self, Records};
use crate::{AGENT_PROGRAM, LEAVING_MARK, endings, memory, migration};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use weft_client::Client;
use weft_command::mount_status::MountStatus;
use weft_proto::control::ControlRequest;
use weft_types::{ErrorKind, EventKind};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// One step of a failover enables the next.
const LOOK_AFTER_ACTION: Duration = Duration::from_millis(200);
/// Records and definitions are read again after this many looks, even if their files have the same times.
const LOOKS_BETWEEN_READS: u64 = 300;
/// So that the record of a host fits into an extended attribute.
const MOST_UNPROTECTED: usize = 100;
/// The guard kills the guests of a mount that was forced off, and libvirt notices that.
const LOOKS_AFTER_UNMOUNT: u32 = 15;
const CALLS_AT_A_TIME: usize = 4;

/// A volume of one cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct VolumeKey(PathBuf, String);

impl VolumeKey {
    pub fn of(mount: &MountStatus) -> Self {
        Self(mount.identity.clone(), mount.volume.clone())
    }
}

/// What the tasks of all volumes share.
pub struct Shared {
    network: Arc<Network>,
    /// The volumes that have protected VMs.
    used: Arc<Mutex<BTreeSet<VolumeKey>>>,
    sessions: RefCell<BTreeMap<VolumeKey, Client>>,
    calls: Semaphore,
    resources: RefCell<Resources>,
    /// The volumes in which this host is in maintenance. One that it joins later takes that over.
    in_maintenance: RefCell<BTreeSet<VolumeKey>>,
}

impl Shared {
    pub fn new(network: Arc<Network>, used: Arc<Mutex<BTreeSet<VolumeKey>>>) -> Self {
        let calls = Semaphore::new(CALLS_AT_A_TIME);
        let (sessions, resources, in_maintenance) = Default::default();
        Self { network, used, sessions, calls, resources, in_maintenance }
    }

    pub async fn close_sessions(&self) {
        for client in self.sessions.take().into_values() {
            // An unclosed session ends by its lease.
            let _ = client.close().await;
        }
    }
}

struct Follower {
    shared: Rc<Shared>,
    key: VolumeKey,
    host: String,
    client: Client,
    records: Records,
    planners: BTreeMap<String, Planner>,
    definitions: BTreeMap<(String, Version), (Option<SystemTime>, Definition)>,
    /// The calls of libvirt that are under way, by VM.
    calls: BTreeMap<String, JoinHandle<()>>,
    has_acted: bool,
    checks: Checks,
    pinning: Pinning,
    completing: Completing,
    /// The VMs whose definitions were rewritten since this host's record was last stored.
    rewritten: BTreeSet<String>,
    /// By VM.
    name_asked_at: BTreeMap<String, Instant>,
    /// By VM.
    asked_locks: BTreeMap<String, known_locks::Asked>,
    second_site: second_site::SecondSite,
}

/// Until the volume is not mounted any more, or the agent's session is fenced.
pub async fn follow(shared: Rc<Shared>, mount: MountStatus) {
    let key = VolumeKey::of(&mount);
    // Without a time limit: a change of a record that timed out could land after its lock is released.
    let client = match store::connect(&mount, AGENT_PROGRAM, None).await {
        Ok(client) => client,
        Err(why) => {
            tracing::warn!("{why}");
            return tokio::time::sleep(store::PATIENCE).await;
        }
    };
    shared.sessions.borrow_mut().insert(key.clone(), client.clone());
    let reports = tokio::task::spawn_local(weft_client::report_program(client.clone()));
    let (records, planners, definitions, calls, checks, pinning, rewritten) = Default::default();
    let mut follower = Follower {
        shared,
        key,
        host: mount.host.clone(),
        client,
        records,
        planners,
        definitions,
        calls,
        has_acted: false,
        checks,
        pinning,
        completing: Completing::default(),
        rewritten,
        name_asked_at: BTreeMap::new(),
        asked_locks: BTreeMap::new(),
        second_site: second_site::SecondSite::new(),
    };
    let (mut trouble, mut last_mounts) = (None, Vec::new());
    for look in 0u64.. {
        let mounts = MountStatus::attached().unwrap_or_default();
        if follower.client.is_fenced() {
            break;
        }
        if !mounts.iter().any(|mount| VolumeKey::of(mount) == follower.key) {
            follower.after_unmount(&last_mounts).await;
            break;
        }
        if look % LOOKS_BETWEEN_READS == 0 {
            follower.records.forget();
            follower.definitions.clear();
            follower.pinning.forget();
        }
        let now = follower.look(&mounts).await.err();
        if let Some(why) = now
            .as_ref()
            .filter(|now| trouble.as_ref().map(std::mem::discriminant) != Some(std::mem::discriminant(*now)))
        {
            tracing::warn!(volume = mount.volume, %why, "no VM is started or recorded for now");
        }
        (trouble, last_mounts) = (now, mounts);
        tokio::time::sleep(if std::mem::take(&mut follower.has_acted) { LOOK_AFTER_ACTION } else { LOOK_EVERY }).await;
    }
    reports.abort();
    follower.shared.sessions.borrow_mut().remove(&follower.key);
    // An unclosed session ends by its lease.
    let _ = follower.client.close().await;
}

impl Follower {
    async fn look(&mut self, mounts: &[MountStatus]) -> Result<(), ErrorKind> {
        let (client, volume) = (self.client.clone(), self.client.volume().id);
        // Before the records are read, so that the view of a VM is never older than the end of its last call.
        self.calls.retain(|_, call| !call.is_finished());
        self.records.refresh(&store::asking(&client), volume).await?;
        let lives = store::lives(&store::asking(&client), volume).await?;
        self.forget_unprotected(mounts);
        self.record_endings(mounts).await?;
        if self.records.vms.is_empty() && self.records.hosts.is_empty() {
            return Ok(());
        }
        self.second_site.refresh(&client).await?;
        let domains = if self.records.vms.is_empty() { Ok(BTreeMap::new()) } else { libvirt::states().await };
        let lines = placement::lines(&self.records, &lives, &mut Planned::default());
        let free_memory = self.shared.resources.borrow_mut().free_memory();
        let (host, vms) = (self.host.clone(), self.records.vms.clone());
        let (is_leaving, claimed) = (std::path::Path::new(LEAVING_MARK).exists(), BTreeSet::new());
        let mut scene =
            Scene { host: &host, mounts, lives: &lives, lines, free_memory, is_leaving, claimed, rewrites: 0 };
        let mut report = Host { is_leaving, lacks_ssh_key: migration::lacks_ssh_key(), ..Host::default() };
        for (name, vm) in placement::in_order(&vms) {
            let state = domains.as_ref().map(|all| all.get(name).copied());
            let readiness = match state {
                Ok(state) => self.look_at((name, vm), state, &mut scene).await?,
                Err(_) => Obstacle::NoLibvirt.into(),
            };
            readiness.add_to(&mut report, name);
            // They outlast a libvirt that does not answer.
            let known = self.records.hosts.get(&self.host);
            report.edits.extend(known.and_then(|host| Some((name.clone(), host.edits.get(name)?.clone()))));
            if let Ok(Some(state)) = state {
                self.describe(name, state.domain, &mut report).await;
            }
        }
        self.renew_checks_and_pins(&scene);
        report.unprotected = self.unprotected(domains.as_ref().ok(), mounts).await;
        self.publish(report, &scene).await?;
        self.rewritten.clear();
        domains.map(drop).map_err(ErrorKind::Io)
    }

    /// Adds what other hosts need to know of this one's definition.
    async fn describe(&mut self, name: &str, domain: Domain, report: &mut Host) {
        if let Some(definition) = self.definition(name, Version::Persistent).await {
            report.edits.insert(name.to_owned(), self.edits(name, &definition));
            report.definitions.insert(name.to_owned(), definition.digest);
        }
        if domain == Domain::Running
            && let Some(why) = self.definition(name, Version::Live).await.and_then(|it| migration::obstacle(name, &it))
        {
            report.unmovable.insert(name.to_owned(), why.to_owned());
        }
    }

    /// Before anything is decided about a guest that has ended, its record has the disks that it had last.
    async fn record_endings(&mut self, mounts: &[MountStatus]) -> Result<(), ErrorKind> {
        let Some(mount) = mounts.iter().find(|mount| VolumeKey::of(mount) == self.key) else { return Ok(()) };
        for (name, vm) in self.records.vms.clone() {
            if !self.calls.contains_key(&name)
                && let Some(next) = endings::account(&self.client, (&name, &vm), mount, mounts).await?
            {
                self.carry_out(&name, &vm, decision::record_disks(&vm, next.clone())).await?;
                // If the record was another one, every further change in this look fails too.
                self.records.vms.insert(name, next);
            }
        }
        Ok(())
    }

    /// Without this, other hosts would doubt the disks of the guests that end with a mount that is forced off.
    async fn after_unmount(&mut self, last_mounts: &[MountStatus]) {
        let client = self.client.clone();
        for _ in 0..LOOKS_AFTER_UNMOUNT {
            let is_pending =
                |vm: &Vm| vm.owner().is_some_and(|owner| owner.host == self.host) && !vm.evidence.is_at_rest;
            if !self.records.vms.values().any(is_pending)
                || MountStatus::attached().unwrap_or_default().iter().any(|mount| VolumeKey::of(mount) == self.key)
            {
                return;
            }
            tokio::time::sleep(LOOK_EVERY).await;
            if self.records.refresh(&store::asking(&client), client.volume().id).await.is_ok() {
                // The next look tries again.
                let _ = self.record_endings(last_mounts).await;
            }
        }
    }

    /// Whether this host keeps the VM's pins: its last host does, or else the first one that is alive.
    fn looks_after(&self, vm: &Vm, lives: &Lives) -> bool {
        let is_alive = |name: &&String| self.records.hosts.get(*name).is_some_and(|host| lives.is_alive(host.agent));
        vm.last_host.iter().chain(self.records.hosts.keys()).find(is_alive) == Some(&self.host)
    }

    fn renew_checks_and_pins(&mut self, &Scene { mounts, lives, .. }: &Scene<'_>) {
        let sessions = self.shared.sessions.borrow();
        let client_of =
            |mount: &MountStatus| Some((mount.mount_point.clone(), sessions.get(&VolumeKey::of(mount))?.clone()));
        self.checks.renew(mounts, mounts.iter().filter_map(client_of).collect());
        let mut vms = self.records.vms.clone();
        vms.retain(|_, vm| self.looks_after(vm, lives));
        if let Some(mount) = mounts.iter().find(|mount| VolumeKey::of(mount) == self.key) {
            self.completing.renew(&self.client, mount, mounts, &vms);
            self.pinning.renew(&self.client, &mount.mount_point, vms);
        }
    }

    fn forget_unprotected(&mut self, mounts: &[MountStatus]) {
        let vms = &self.records.vms;
        let mut used = self.shared.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.retain(|key| *key != self.key);
        used.extend((!vms.is_empty()).then(|| self.key.clone()));
        let is_of_volume = |guest: &Guest| {
            mounts.iter().any(|mount| mount.mount_point == guest.mount_point && VolumeKey::of(mount) == self.key)
        };
        let guests = Guest::all().unwrap_or_default().into_iter().filter(is_of_volume);
        guests.filter(|guest| !vms.contains_key(&guest.name)).for_each(|guest| Guest::forget(&guest.name));
        for mount in mounts.iter().filter(|mount| VolumeKey::of(mount) == self.key) {
            Marks::of_this_host().retain(&mount.mount_point, |name| vms.contains_key(name));
        }
        self.planners.retain(|name, _| vms.contains_key(name));
        self.asked_locks.retain(|name, _| vms.contains_key(name));
        self.name_asked_at.retain(|name, _| vms.contains_key(name));
    }

    async fn definition(&mut self, name: &str, version: Version) -> Option<Definition> {
        let (key, changed_at) = ((name.to_owned(), version), libvirt::changed_at(name, version));
        if self.definitions.get(&key).is_none_or(|(known, _)| *known != changed_at) {
            self.definitions.insert(key.clone(), (changed_at, libvirt::definition(name, version).await.ok()?));
        }
        self.definitions.get(&key).map(|(_, definition)| definition.clone())
    }

    /// Returns whether this host could start the VM.
    async fn look_at<'a>(
        &mut self,
        (name, vm): (&'a str, &'a Vm),
        state: Option<State>,
        scene: &mut Scene<'a>,
    ) -> Result<Readiness, ErrorKind> {
        let facts = self.gather((name, vm), state, scene).await?;
        let plan = self.planners.entry(name.to_owned()).or_default().plan(&facts, scene, &self.records);
        for step in plan.steps {
            match step {
                Step::Rewrite { before, after, mount } => {
                    scene.rewrites += 1;
                    self.follow_disks((name, vm), (before, after), mount, scene.mounts).await;
                }
                Step::Mark(mount) => Marks::of_this_host().set(name, &mount.mount_point),
                Step::Guard { mount, taps } => {
                    let guest = Guest::new(name, mount, vm, taps.to_vec());
                    if guest.process.is_some() && Guest::load(name).as_ref() != Some(&guest) {
                        guest.store().map_err(|error| ErrorKind::Io(format!("the guest was not noted: {error}")))?;
                    }
                }
                Step::ReleaseMemory => self.shared.resources.borrow_mut().release(name),
                Step::LimitStarts { has_to_yield } => {
                    if !self.shared.resources.borrow_mut().admits_start(name, has_to_yield) {
                        break;
                    }
                }
                Step::PromiseMemory(memory) => {
                    let mut resources = self.shared.resources.borrow_mut();
                    resources.promise(name, memory);
                    scene.free_memory = resources.free_memory();
                    scene.claimed.insert(name.to_owned());
                }
                Step::Act(action) => self.carry_out(name, vm, action).await?,
                Step::LookAgainSoon => self.has_acted = true,
            }
        }
        Ok(plan.readiness)
    }

    async fn carry_out(&mut self, name: &str, vm: &Vm, action: Action) -> Result<(), ErrorKind> {
        let words: &[&str] = match action {
            Action::Evict(other) => {
                let (session, volume) = (self.client.session(), self.client.volume().id);
                let silent_ms = vm.grace().as_secs() * 1000;
                let request = ControlRequest::EvictSilent { session, volume, other, silent_ms };
                return self.client.ask_leader(request, store::PATIENCE).await.map(drop);
            }
            Action::Spare(other) => {
                let (session, volume) = (self.client.session(), self.client.volume().id);
                let request = ControlRequest::SpareSilent { session, volume, other };
                return self.client.ask_leader(request, store::PATIENCE).await.map(drop);
            }
            Action::Record(next, event) => {
                if !replace(&self.client, name, vm, *next, event).await? {
                    self.records.forget();
                }
                return Ok(());
            }
            // Saved memory would resume on disks that have changed since.
            Action::Start => &["start", "--force-boot"],
            Action::Shutdown => &["shutdown"],
            Action::Resume => &["resume"],
            Action::Destroy | Action::DestroyCrashed => &["destroy"],
        };
        let spares_dump = action == Action::DestroyCrashed;
        let (shared, client, host) = (Rc::clone(&self.shared), self.client.clone(), self.host.clone());
        let (name, vm) = (name.to_owned(), vm.clone());
        let key = name.clone();
        let call = async move {
            let _permit = shared.calls.acquire().await;
            if spares_dump && libvirt::is_dumping(&name).await {
                return;
            }
            tracing::info!(vm = name, "virsh {}", words[0]);
            let Err(why) = libvirt::virsh(&[words, &["--domain", &name]].concat(), ACTION_PATIENCE).await else {
                return;
            };
            tracing::warn!(vm = name, "{why}");
            if words[0] == "start" {
                let change = async |record: &mut Option<Vm>| {
                    // The hook has changed other fields.
                    let now = record.as_mut().filter(|now| (now.owner(), now.starts) == (vm.owner(), vm.starts))?;
                    let event;
                    (*now, event) = decision::failure(now, &host, &format!("could not be started ({why})"));
                    Some(event)
                };
                // Otherwise the record still says that it is to be started here.
                if let Ok(Some((kind, what))) = store::update(&client, &name, change).await {
                    store::record_event(&client, kind, format!("VM {name} {what}")).await;
                }
            }
        };
        self.calls.insert(key, tokio::task::spawn_local(call));
        Ok(())
    }

    /// `domains` is `None` when libvirt does not answer.
    async fn unprotected(&mut self, domains: Option<&States>, mounts: &[MountStatus]) -> BTreeMap<String, Unprotected> {
        // A guest keeps the session with which it was first seen, also when its mount is replaced.
        let mut guests = self.records.hosts.get(&self.host).map(|host| host.unprotected.clone()).unwrap_or_default();
        guests.retain(|name, guest| guest.process.is_alive() && !self.records.vms.contains_key(name));
        for (name, _) in domains.into_iter().flatten().filter(|(_, state)| state.domain == Domain::Running) {
            if guests.len() >= MOST_UNPROTECTED || guests.contains_key(name) || self.records.vms.contains_key(name) {
                continue;
            }
            let Some(definition) = self.definition(name, Version::Live).await else { continue };
            let (mount, disk) = (definition.mount(mounts), definition.first_disk(mounts));
            if let Some((mount, process)) =
                mount.filter(|mount| VolumeKey::of(mount) == self.key).zip(libvirt::process_of(name))
            {
                guests.insert(name.clone(), Unprotected { disk, session: mount.session, process });
            }
        }
        guests
    }

    async fn publish(
        &mut self,
        report: Host,
        Scene { lives, free_memory, claimed, .. }: &Scene<'_>,
    ) -> Result<(), ErrorKind> {
        let (agent, network_trouble) = (self.client.session(), self.shared.network.trouble());
        let known = self.records.hosts.get(&self.host);
        let in_maintenance = {
            let mut volumes = self.shared.in_maintenance.borrow_mut();
            volumes.remove(&self.key);
            volumes.extend(known.filter(|host| host.in_maintenance).map(|_| self.key.clone()));
            known.map_or(!volumes.is_empty(), |host| host.in_maintenance)
        };
        let still_holds = |before: &Memory| {
            claimed.is_empty() && free_memory.as_ref().is_some_and(|now| !memory::is_news(before, now))
        };
        let mut now = Host {
            agent,
            in_maintenance,
            free_memory: known.and_then(|host| host.free_memory.clone()).filter(still_holds).or(free_memory.clone()),
            network_trouble,
            ..report
        };
        now.fit();
        if known == Some(&now) {
            return Ok(());
        }
        if let Some(former) =
            known.map(|host| host.agent).filter(|former| *former != agent && lives.get(*former).is_some())
        {
            if lives.is_alive(former) {
                // Either it crashed a moment ago, or two hosts have this name.
                return Err(ErrorKind::Busy(format!("another agent runs on a host named {}", self.host)));
            }
            self.client.strike_former(former).await;
        }
        let change = async |record: &mut Option<Host>| {
            let in_maintenance = record.as_ref().map_or(in_maintenance, |host| host.in_maintenance);
            *record = Some(Host { in_maintenance, ..now });
        };
        store::update(&self.client, &self.host, change).await
    }
}

/// Stores `next` if the record is still `before`. Returns whether it was.
pub(crate) async fn replace(
    client: &Client,
    name: &str,
    before: &Vm,
    next: Vm,
    event: Option<(EventKind, String)>,
) -> Result<bool, ErrorKind> {
    let change =
        async |record: &mut Option<Vm>| record.as_mut().filter(|now| *now == before).map(|now| *now = next).is_some();
    let is_replaced = store::update(client, name, change).await?;
    if let Some((kind, what)) = event.filter(|_| is_replaced) {
        store::record_event(client, kind, format!("VM {name} {what}")).await;
    }
    Ok(is_replaced)
}
