//! One life, inside its namespaces: makes a cluster, runs the rounds, and verifies everything after each.

use super::checks::{self, LogWatch};
use super::launch::Settings;
use super::plan::{self, Deck, Shape};
use super::report::{Check, Doing, Outcome, Report, note};
use super::rig::host::Host;
use super::rig::{Cluster, VOLUME, namespace, process};
use super::round::Round;
use super::steps::Kind;
use super::workload::{self, CHUNK_BYTES, Request, Workload};
use super::{lock, operator};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant, SystemTime};
use weft_tests::random::Random;

pub const REPORT: &str = "report.json";
const FIRST_NODES: usize = 3;
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
const DIAGNOSIS_LIMIT: Duration = Duration::from_secs(15);

/// What steps have done, as far as later steps need to know it.
#[derive(Default)]
pub struct History {
    pub replicas: u8,
    pub runs_earlier_release: bool,
    pub was_restored: bool,
    pub snapshots: Vec<String>,
    /// Directories of identities that were revoked.
    pub revoked: Vec<PathBuf>,
    /// The file of the last backup, unless the cluster was restored since.
    pub backup: Option<String>,
}

pub struct Life {
    pub cluster: Arc<Cluster>,
    /// The program under test.
    pub weft: PathBuf,
    pub hosts: Mutex<[Host; 2]>,
    pub workload: Workload,
    /// When the writers had their files.
    pub files_made: SystemTime,
    pub history: Mutex<History>,
}

/// Runs a life and writes its report among its logs.
pub fn run(settings: Settings) -> Outcome {
    spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1)
    });
    let (root, logs) = (settings.logs.join("machines"), settings.logs.join("logs"));
    let first_program = settings.earlier.clone().unwrap_or_else(|| settings.weft.clone());
    namespace::prepare(&root, &[&root, &settings.weft, &first_program])?;
    fs::create_dir(&logs).doing("create the directory for logs")?;
    let (cluster, report) = (Arc::new(Cluster::new(root, logs, first_program)), settings.logs.join(REPORT));
    let rounds = Arc::new(Mutex::new(Vec::new()));
    let living = spawn({
        let (cluster, rounds) = (Arc::clone(&cluster), Arc::clone(&rounds));
        move || cluster.record(live(&settings, &cluster, &rounds))
    });
    std::panic::set_hook({
        let cluster = Arc::clone(&cluster);
        Box::new(move |panic| cluster.record(Err(Check::Rig.violated(panic.to_string()))))
    });
    let mut logs = LogWatch::default();
    loop {
        let is_over = living.is_finished() || cluster.violation.get().is_some();
        cluster.record(logs.no_panic(&cluster.logs));
        if is_over {
            break;
        }
        for node in cluster.nodes() {
            cluster.record(node.idle_machine().map_or(Ok(()), |mut machine| machine.supervise()));
        }
        sleep(WATCH_INTERVAL);
    }
    let violation = cluster.violation.get().cloned();
    if let Some(violation) = &violation {
        note(violation);
        save_diagnosis(&cluster);
    }
    let outcome = Report { counts: cluster.tally.counts(), rounds: lock(&rounds).clone(), violation };
    fs::write(report, serde_json::to_vec(&outcome).doing("write the report")?).doing("write the report")
}

/// The cluster's own view at the moment of a failure.
fn save_diagnosis(cluster: &Cluster) {
    let save = |words: &[&str]| {
        let answer = process::ask(&mut cluster.weft(words), DIAGNOSIS_LIMIT, Path::new("/dev/null"));
        let file = cluster.logs.with_file_name(format!("{}.txt", words.join("-")));
        let _ = fs::write(file, answer.map_or_else(|violation| violation.what, |answer| answer.said()));
    };
    let questions: [&[&str]; 4] =
        [&["cluster", "health"], &["cluster", "status", "--json"], &["node", "status"], &["events"]];
    std::thread::scope(|scope| questions.map(|words| drop(scope.spawn(move || save(words)))));
}

fn live(settings: &Settings, cluster: &Arc<Cluster>, rounds: &Mutex<Vec<String>>) -> Outcome {
    let (began, mut random, mut deck) = (Instant::now(), Random::new(!settings.seed), Deck::new(settings.seed));
    let listed = settings.steps.as_deref().map(plan::parse).transpose()?;
    note(format_args!("seed {} begins with {}", settings.seed, lock(&cluster.program).display()));
    let life = Life::begin(settings, cluster, &mut random)?;
    // The earlier release cannot be made to age faster, and a sabotage needs no old cluster.
    if settings.earlier.is_none() && !listed.iter().flatten().flatten().any(|step| step.kind == Kind::Sabotage) {
        life.wait_until_old()?;
    }
    let mut keys = BTreeSet::new();
    for number in 0..listed.as_ref().map_or(settings.rounds, Vec::len) {
        if number > 0 && settings.time_limit.is_some_and(|limit| began.elapsed() >= limit) {
            break;
        }
        life.keep_a_copy(&mut random)?;
        let shape = life.shape();
        let steps = listed.as_ref().map_or_else(|| deck.draw(shape), |listed| listed[number].clone());
        let shown = plan::show(&steps);
        if !plan::can_run(&steps, shape) {
            return Err(Check::Rig.violated(format!("{shown} cannot run in a cluster of {shape:?}")));
        }
        note(format_args!("==== round {}: {shown}", number + 1));
        lock(rounds).push(shown);
        steps.iter().for_each(|step| cluster.tally.step(step.name, steps.len() > 1));
        let steps_before = life.workload.total_steps();
        life.play(&Round::new(steps, shape.replicas), &mut Random::new(random.next_u64()))?;
        cluster.tally.event("verified changes by the writers", life.workload.total_steps() - steps_before);
        life.count_renewed_keys(&mut keys)?;
    }
    Ok(())
}

impl Life {
    fn begin(settings: &Settings, cluster: &Arc<Cluster>, random: &mut Random) -> Outcome<Self> {
        let first = cluster.new_node(random)?;
        cluster.repeat("cluster init", || {
            let machine = first.machine();
            cluster
                .run(machine.weft(&["cluster", "init", "--dir", &machine.directory(), "--admin"])?.arg(cluster.admin()))
        })?;
        first.machine().start()?;
        lock(&cluster.members).push(first);
        (1..FIRST_NODES).try_for_each(|_| operator::join_node(cluster, random).map(drop))?;
        operator::wait_until_healthy(cluster)?;
        let create = ["volume", "create", VOLUME, "--groups", "8", "--chunk", &format!("{}KiB", CHUNK_BYTES >> 10)];
        cluster.administer_unless(&create, |said| said.contains("exists"))?;
        let mut hosts = [Host::join(cluster)?, Host::join(cluster)?];
        hosts.iter_mut().try_for_each(|host| host.mount(cluster))?;
        let mounts = hosts.each_ref().map(|host| host.mount_point.clone());
        let workload = Workload::start(cluster, &workload::Settings { mounts, seed: settings.seed })?;
        let history = History { replicas: 3, runs_earlier_release: settings.earlier.is_some(), ..History::default() };
        let life = Self {
            cluster: Arc::clone(cluster),
            weft: settings.weft.clone(),
            hosts: Mutex::new(hosts),
            workload,
            files_made: SystemTime::now(),
            history: Mutex::new(history),
        };
        operator::wait_until_healthy(cluster)?;
        Ok(life)
    }

    /// An old node starts from a Raft snapshot, and not from the first entry of the log.
    fn wait_until_old(&self) -> Outcome {
        let has_snapshot = |directory: String| Path::new(&directory).join("raft/snapshot.weft").exists();
        self.cluster.wait(Check::Rig, "a Raft snapshot on every node", || {
            Ok(self.cluster.nodes().iter().all(|node| has_snapshot(node.machine().directory())))
        })
    }

    /// For step `revert`, which then takes a node back by several rounds.
    fn keep_a_copy(&self, random: &mut Random) -> Outcome {
        let (nodes, draw) = (self.cluster.nodes(), random.index(60));
        if nodes.iter().any(|node| node.machine().has_copy()) {
            return Ok(());
        }
        nodes[draw % nodes.len()].machine().take_copy()?;
        operator::wait_until_healthy(&self.cluster)
    }

    fn shape(&self) -> Shape {
        let History { replicas, runs_earlier_release, .. } = *lock(&self.history);
        Shape { nodes: self.cluster.nodes().len(), replicas, runs_earlier_release }
    }

    fn play(&self, round: &Round, random: &mut Random) -> Outcome {
        let cluster = &self.cluster;
        std::thread::scope(|scope| {
            for place in 0..round.steps.len() {
                let seed = random.next_u64();
                scope.spawn(move || cluster.record(round.play(self, place, seed)));
            }
            // Each wait of a step is bounded. A command may be waiting for the repair of the other step's accident.
            while !round.is_finished() && cluster.violation.get().is_none() {
                cluster.record(self.attend(round, random));
                sleep(WATCH_INTERVAL);
            }
        });
        self.settle(round, random)
    }

    fn attend(&self, round: &Round, random: &mut Random) -> Outcome {
        let mut nodes = self.cluster.nodes().into_iter().filter(|node| !round.is_busy_with(&node.name));
        nodes.try_for_each(|node| operator::attend(&self.cluster, &node, random))
    }

    /// By the manual the cluster has to become healthy, and then has to have all data on all replicas.
    fn settle(&self, round: &Round, random: &mut Random) -> Outcome {
        let cluster = &self.cluster;
        if round.is_known_to_health() && random.index(2) == 0 {
            // An impatient operator reboots the next node at the first moment at which that is said to be safe.
            cluster.wait(Check::Recovery, "a node that may be rebooted", || {
                self.attend(round, random)?;
                checks::follow_reboot_advice(self, random)
            })?;
        }
        let mut heal = || {
            cluster.wait_for(Check::Recovery, "the cluster to be healthy", || {
                self.attend(round, random)?;
                checks::is_healthy(cluster)
            })
        };
        heal()?;
        operator::readmit_repaired(cluster)?;
        self.workload.expect_progress(Check::Hang, "in a healthy cluster", || false)?;
        self.workload.ask(&Request::Pause)?;
        self.workload.ask(&Request::AllowNoSpace(false))?;
        self.workload.ask(&Request::Audit)?;
        cluster.wait_for(Check::Health, "identical replicas in a cluster that is said to be healthy", || {
            heal()?;
            checks::are_replicas_identical(cluster)
        })?;
        cluster.nodes().iter().for_each(|node| node.machine().damage = None);
        self.workload.ask(&Request::Resume)?;
        checks::metadata_match_the_disks(self)?;
        checks::revoked_identities_are_refused(self)
    }

    fn count_renewed_keys(&self, seen: &mut BTreeSet<(String, String)>) -> Outcome {
        for identity in self.cluster.query::<Vec<Value>>(&["identity", "list"])? {
            let (member, key) = (identity["identity"].to_string(), identity["key"].to_string());
            let had_one = seen.iter().any(|(known, _)| *known == member);
            let is_renewed = seen.insert((member, key)) && had_one;
            self.cluster.tally.event("renewed keys of hosts and administrators", u64::from(is_renewed));
        }
        Ok(())
    }
}
