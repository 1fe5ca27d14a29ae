//! The list of VMs for the page and the metrics, and the thread that reads it.
//!
//! Only a session can count space, so each reading opens a short one in each volume, which opens no file. Guarantees: no poll and no alarm
//! waits for it; it works for at most a tenth of the time; a list that is old or incomplete says so.

pub mod views;

use crate::access::Source;
use crate::history::vms::Measured;
use crate::memory::Memory;
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weft_admin::{single_thread_runtime, unexpected};
use weft_command::{Failure, Outcome, While};
use weft_health::events::{Happened, listed, told_with_each_backup};
use weft_health::vms::{self, Io, Vm};
use weft_proto::admin::AdminRequest;
use weft_types::map::VolumeState;
use weft_volume::Options;

/// What `weft client list` shows of its sessions.
pub const PROGRAM: &str = "weft monitor";
/// This bounds the page, the history and the series of the metrics.
const MOST_VMS: usize = 1000;
const FIRST_PAUSE: Duration = Duration::from_secs(60);
/// While no page shows VMs.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
const SHORTEST_PAUSE: Duration = Duration::from_secs(15);
const PAUSE_PER_READING_TIME: u32 = 9;
/// An older list no longer gives the space to the history and the metrics.
const CURRENT_SECONDS: i64 = 1800;

#[derive(Default)]
pub struct Survey {
    /// `None` before the first reading has ended.
    read_at: Option<i64>,
    /// Why the latest reading failed, or lacks VMs.
    troubles: Vec<String>,
    vms: Vec<Vm>,
    /// `None` with a client's identity.
    events: Option<Vec<Happened>>,
}

impl Survey {
    /// `io` is as in [`crate::memory::Seen`].
    pub fn measured<'s>(
        &'s self,
        io: Option<&'s BTreeMap<String, Io>>,
        now: i64,
    ) -> impl Iterator<Item = (&'s str, Measured)> {
        self.each(io, now).map(|(vm, io, space)| {
            (vm, Measured { io, space_bytes: space.map(|space| space.own_bytes + space.snapshots_bytes) })
        })
    }

    /// Each VM with its I/O and its space, as far as they are known now.
    pub fn each<'s>(
        &'s self,
        io: Option<&'s BTreeMap<String, Io>>,
        now: i64,
    ) -> impl Iterator<Item = (&'s str, Option<Io>, Option<vms::Space>)> {
        let is_current = self.read_at.is_some_and(|at| (now - at).abs() <= CURRENT_SECONDS);
        self.vms.iter().map(move |vm| {
            let io = io.map(|all| all.get(&vm.vm).copied().unwrap_or_default());
            (vm.vm.as_str(), io, vm.space.filter(|_| is_current))
        })
    }
}

/// Asks the thread for a reading.
pub struct Surveyor(SyncSender<()>);

impl Surveyor {
    pub fn start(source: Source, memory: Arc<Mutex<Memory>>) -> std::io::Result<Self> {
        let (wanted, requests) = sync_channel(1);
        std::thread::Builder::new().name("weft-vms".into()).spawn(move || serve(&source, &memory, &requests))?;
        Ok(Self(wanted))
    }

    pub fn want(&self) {
        // A full queue means that a reading is due already.
        let _ = self.0.try_send(());
    }
}

fn serve(source: &Source, memory: &Mutex<Memory>, requests: &Receiver<()>) {
    let mut patience = FIRST_PAUSE;
    while requests.recv_timeout(patience) != Err(RecvTimeoutError::Disconnected) {
        let began = Instant::now();
        let survey = read(source);
        patience = if survey.is_ok() { LONGEST_PAUSE } else { FIRST_PAUSE };
        let Ok(mut kept) = memory.lock() else { return };
        match survey {
            Ok(survey) => kept.vms = survey,
            Err(failure) => kept.vms.troubles = vec![format!("The VMs cannot be read now: {failure}")],
        }
        drop(kept);
        std::thread::sleep(SHORTEST_PAUSE.max(began.elapsed() * PAUSE_PER_READING_TIME));
    }
}

fn read(source: &Source) -> Outcome<Survey> {
    let (admin, runtime) = (source.connect()?, single_thread_runtime()?);
    let mut survey = Survey { read_at: Some(jiff::Timestamp::now().as_second()), ..Survey::default() };
    for volume in admin.volumes()?.into_iter().map(|volume| volume.record) {
        if volume.state != VolumeState::Active {
            continue;
        }
        match runtime.block_on(read_volume(source, &volume.name)) {
            Ok(vms) => survey.vms.extend(vms),
            Err(why) => survey.troubles.push(format!("The VMs of volume {} are unknown: {why}", volume.name)),
        }
    }
    if survey.vms.len() > MOST_VMS {
        let count = survey.vms.len();
        survey.troubles.push(format!("These are the first {MOST_VMS} of {count} VMs. `weft vm list` shows all"));
        survey.vms.truncate(MOST_VMS);
    }
    if !admin.is_client() {
        let reply = admin.ask(AdminRequest::Events { after: 0, max: u32::MAX }, "list the events")?;
        survey.events = Some(told_with_each_backup(&listed(reply).map_err(|other| unexpected(&other))?));
    }
    Ok(survey)
}

async fn read_volume(source: &Source, name: &str) -> Outcome<Vec<Vm>> {
    let connected = Options::new("").program(PROGRAM).connect_as(source.identity()?, name).await;
    let volume = connected.map_err(|why| Failure::failed(why.to_string()))?;
    let vms = vms::read(name, &volume).await;
    volume.close().await.doing("end the session").and(vms)
}
