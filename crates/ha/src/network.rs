//! Has the kernel drop the packets of each protected guest from a deadline on, which moves only while its mount has a lease (design 14.2).
//!
//! The guard cannot freeze a guest in time if it is stopped together with it, as when a host is suspended or thrashes. The kernel needs no
//! process for this. Must not know: records.

use crate::guard::{self, Guest, Order};
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use weft_client::boot_time;
use weft_types::limits::SESSION_TTL;

const TABLE: &str = "netdev weft_ha";
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Deadlines are rounded down to this many seconds, so the rules change that seldom.
const STEP_SECONDS: u64 = 2;
/// The deadline is this long before the end of the grace time, at the latest.
const MARGIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Network(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each tap with its deadline in seconds since 1970. `None` when the kernel's rules are unknown.
    applied: Option<Vec<(String, u64)>>,
    trouble: Option<String>,
    has_ended: bool,
}

impl Network {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn trouble(&self) -> Option<String> {
        self.state().trouble.clone()
    }

    /// The life of its thread.
    pub fn keep(&self) -> ! {
        loop {
            if let Ok(deadlines) = deadlines(|_| true) {
                let mut state = self.state();
                if !state.has_ended {
                    state.apply(deadlines);
                }
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// An agent that is stopped in order must not take guests off the network that have a lease.
    pub fn end(&self) {
        let mut state = self.state();
        state.has_ended = true;
        state.apply(deadlines(|order| order != Order::Run).unwrap_or_default());
    }
}

fn deadlines(is_wanted: impl Fn(Order) -> bool) -> std::io::Result<Vec<(String, u64)>> {
    let running = guard::running()?;
    // In this order, a pause between the two makes a deadline earlier.
    let (wall_clock, now) = (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), boot_time());
    let mut all = Vec::new();
    for (Guest { session, grace_seconds, taps, .. }, mount) in running {
        let order = guard::order(session, mount.as_ref(), now);
        let after_lease = Duration::from_secs(grace_seconds).saturating_sub(SESSION_TTL + MARGIN);
        let live = mount.filter(|_| order != Order::Kill).map(|mount| (mount.lease_end + after_lease).since(now));
        let seconds = live
            .filter(|left| !left.is_zero())
            .map_or(1, |left| (wall_clock + left).as_secs() / STEP_SECONDS * STEP_SECONDS);
        let is_name = |tap: &String| tap.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        all.extend(taps.into_iter().filter(is_name).filter(|_| is_wanted(order)).map(|tap| (tap, seconds)));
    }
    all.sort();
    Ok(all)
}

impl State {
    fn apply(&mut self, deadlines: Vec<(String, u64)>) {
        if self.applied.as_ref() == Some(&deadlines) {
            return;
        }
        let is_same_tap = |((before, _), (now, _)): (&(String, u64), &(String, u64))| before == now;
        let has_chains = |applied: &Vec<(String, u64)>| {
            applied.len() == deadlines.len() && applied.iter().zip(&deadlines).all(is_same_tap)
        };
        // A new table also repairs what `nft flush ruleset` has removed.
        let moved =
            self.applied.as_ref().filter(|applied| has_chains(applied)).map(|_| nft(&script(&deadlines, false)));
        let done = moved.filter(Result::is_ok).unwrap_or_else(|| nft(&script(&deadlines, true)));
        if let Err(why) = &done
            && self.trouble.as_ref() != Some(why)
        {
            tracing::warn!("the kernel does not block the network of guests without a lease: {why}");
        }
        // Deadlines that can no longer be moved would take healthy guests off the network.
        if done.is_err() && self.trouble.is_none() {
            let _ = nft(&script(&[], true));
        }
        (self.applied, self.trouble) = (Some(deadlines), done.err());
    }
}

fn script(deadlines: &[(String, u64)], is_new: bool) -> String {
    let mut script =
        if is_new { format!("add table {TABLE}\ndelete table {TABLE}\n") } else { format!("flush table {TABLE}\n") };
    for (number, (tap, seconds)) in deadlines.iter().enumerate() {
        // A string takes any text.
        if is_new {
            let hook = format!("type filter hook ingress device \"{tap}\" priority -500;");
            let _ = writeln!(script, "add table {TABLE}\nadd chain {TABLE} guest{number} {{ {hook} }}");
        }
        let _ = writeln!(script, "add rule {TABLE} guest{number} meta time >= {seconds} drop");
    }
    script
}

fn nft(script: &str) -> Result<(), String> {
    let mut command = Command::new("nft");
    // nft converts times by the zone.
    command.args(["-f", "-"]).env("TZ", "UTC").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("could not run nft ({error}): install nftables"))?;
    // Its exit status tells of a failure.
    let _ = child.stdin.take().map(|mut input| input.write_all(script.as_bytes()));
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    let said = String::from_utf8_lossy(&output.stderr);
    let cause = said.lines().next().unwrap_or_default().rsplit("Error: ").next().unwrap_or_default();
    if output.status.success() { Ok(()) } else { Err(format!("nft failed: {cause}")) }
}
