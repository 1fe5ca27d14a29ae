//! Starts the monitor's threads, then polls the cluster and passes each result to the alarms and the HTTP server.

use crate::access::{Access, Beside};
use crate::alarms::{self, Alarms};
use crate::endpoint::Endpoint;
use crate::history::Files;
use crate::hooks::Hooks;
use crate::images::Images;
use crate::memory::{Memory, Seen};
use crate::vms::Surveyor;
use crate::{http, local_mounts};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome, While};
use weft_health::{Backups, Gateways, Hosts, Severity, judge, observe_settled};

/// Users' log filters name this, so it does not follow the module path.
const LOG_TARGET: &str = "weft::monitor";

/// Between two looks. An alarm is told after the second one that sees it.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Reading snapshots and schedules takes requests for each of them, and they change slowly.
const READ_BACKUPS_EVERY: Duration = Duration::from_secs(10);

/// A monitor that answers HTTP. It has nothing to show until [`Monitor::run`] has polled the cluster.
pub struct Monitor {
    access: Access,
    hooks: Hooks,
    memory: Arc<Mutex<Memory>>,
    address: SocketAddr,
    http: JoinHandle<()>,
}

impl Monitor {
    /// The history is kept in `state_directory`, and otherwise only in memory.
    ///
    /// # Errors
    /// When it cannot listen, or cannot start a thread.
    pub fn start(endpoint: Endpoint, access: Access, hooks: Hooks, state_directory: Option<&Path>) -> Outcome<Self> {
        let Endpoint { listen, password } = endpoint;
        let listener = std::net::TcpListener::bind(listen).doing(format!("listen on {listen}"))?;
        let address = listener.local_addr().doing("read the address")?;
        let files = state_directory.map(Files::new);
        let history = files.as_ref().map(Files::load).unwrap_or_default();
        let memory = Arc::new(Mutex::new(Memory::new(history, access.is_client)));
        let start = |name: &str| std::thread::Builder::new().name(name.into());
        if let Some(files) = files {
            let seen = Arc::clone(&memory);
            start("weft-history").spawn(move || files.keep(&seen)).doing("start a thread")?;
        }
        let images = Images::start(access.source.clone(), Arc::clone(&memory)).doing("start a thread")?;
        let vms = Surveyor::start(access.source.clone(), Arc::clone(&memory)).doing("start a thread")?;
        let seen = Arc::clone(&memory);
        let http = start("weft-http")
            .spawn(move || http::serve(listener, &seen, (images, vms), password))
            .doing("start a thread")?;
        let seen = Arc::clone(&memory);
        start("weft-mounts").spawn(move || local_mounts::watch(&seen)).doing("start a thread")?;
        Ok(Self { access, hooks, memory, address, http })
    }

    /// The bound address, which has the real port if the endpoint asked for port 0.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Polls the cluster without end.
    ///
    /// # Errors
    /// When the HTTP server has failed.
    pub fn run(self) -> Outcome {
        watch(self.access, &self.memory, &self.hooks, &self.http)
    }
}

/// For as long as HTTP is answered.
fn watch(mut access: Access, memory: &Mutex<Memory>, hooks: &Hooks, http: &JoinHandle<()>) -> Outcome {
    let mut alarms = Alarms::default();
    let mut backups: Option<(Instant, Backups)> = None;
    let (mut gateways, mut hosts) = (None, None);
    loop {
        if http.is_finished() {
            return Err(Failure::failed("the HTTP server has stopped: see the log"));
        }
        let now = jiff::Timestamp::now().as_second();
        let (admin, beside) = access.refreshed();
        let looked = observe_settled(admin).map(|mut observed| {
            if observed.status.leader.is_some() {
                Access::report_program(admin, beside, hooks);
            }
            let is_due = backups.as_ref().is_none_or(|(read, _)| read.elapsed() >= READ_BACKUPS_EVERY);
            if is_due || observed.status.leader.is_none() {
                backups = Backups::read(admin, &observed).map(|read| (Instant::now(), read));
                gateways = Gateways::read(admin, &observed);
                hosts = Hosts::read(admin, &observed, hosts.as_ref());
            }
            observed.backups = backups.as_ref().map(|(_, read)| read.clone());
            observed.gateways.clone_from(&gateways);
            observed.hosts.clone_from(&hosts);
            let verdict = judge(&observed);
            Seen::of(admin, observed, verdict)
        });
        let (findings, leader) = match &looked {
            Ok(seen) => (seen.verdict.findings.clone(), seen.observed.status.leader),
            Err(failure) => (vec![alarms::silence(failure)], None),
        };
        let tells = match beside {
            Beside::Nobody => true,
            // Where nobody leads, each says so.
            Beside::Node(node) => leader.is_none_or(|leader| leader == node),
        };
        for alarm in alarms.look(now, &findings, tells) {
            log(&alarm);
            hooks.tell(&alarm);
        }
        if let Ok(mut memory) = memory.lock() {
            memory.take(now, looked.map_err(|failure| failure.to_string()), alarms.open());
            (memory.raised, memory.deliveries) = (alarms.raised(), hooks.deliveries());
        }
        // A look that waited for a node tells how things were at its end.
        std::thread::sleep(LOOK_EVERY);
    }
}

fn log(alarms::Alarm { state, severity, what, .. }: &alarms::Alarm) {
    match (state, severity) {
        (alarms::State::Over, _) => tracing::info!(target: LOG_TARGET, ?state, what, "alarm"),
        (_, Severity::Warning) => tracing::warn!(target: LOG_TARGET, ?state, what, "alarm"),
        (_, Severity::Problem) => tracing::error!(target: LOG_TARGET, ?state, what, "alarm"),
    }
}
