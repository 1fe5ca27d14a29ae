//! Raft's log of one node: the production `RawLog`, on a disk of its own that loses its power together with the node.
//!
//! Responsible for: writing what a node takes over from the log of the group as `weft-raft` does (a tail that the leader does not
//! have is cut, what a snapshot holds is purged, and all of it is durable before it counts), and the oracle: a log that is opened
//! again holds what was synced, and of the changes after that some first ones, each as it was made.
//! Guarantees: no chance and no time of the world is used. Must not know: what an entry means, who leads.

use super::applied_state::AppliedState;
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_store::fault::{PowerLoss, SimDisk};
use weft_store::{RawLog, StoreError};

const DIRECTORY: &str = "raft/log";
const DISK_BYTES: u64 = 16 << 20;
/// Small, so that many files are begun and removed.
const FILE_BYTES: u64 = 4096;
/// Entries that are purged together: several files.
const PURGED_TOGETHER: u64 = 48;
/// Entries that stay behind a snapshot.
const KEPT: u64 = 16;
/// Works after a power loss, each of which could be the last of a process.
const REOPENINGS: u32 = 40;
const VOTE: &str = "vote";
const PURGED: &str = "purged";

pub type Entries = BTreeMap<u64, Arc<[u8]>>;

/// Why a log did not do what it was asked for.
pub enum Trouble {
    /// It could not: nobody may hold that against it.
    PowerIsOff,
    Broken(String),
}

/// Where within its work a log's disk stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Point {
    /// At the n-th change from now.
    Change { nth: u64 },
    /// When a file has its name, and its directory is not synced.
    NewFile,
    /// At the n-th change from when a purge begins.
    Purge { nth: u64 },
}

/// How a node ends when its log stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Death {
    /// Its process is killed; otherwise its machine loses its power.
    pub killed: bool,
    pub back_ms: u64,
}

/// What a log holds.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct State {
    entries: Entries,
    purged: Option<u64>,
    values: BTreeMap<&'static str, Vec<u8>>,
}

#[derive(Clone, Debug)]
enum Change {
    Append { index: u64, entry: Arc<[u8]> },
    Truncate { from: u64 },
    Purge { to: u64 },
    Put { key: &'static str, value: Vec<u8> },
}

pub struct RaftLog {
    disk: SimDisk,
    /// While a process has it open.
    log: Option<RawLog<SimDisk>>,
    /// What no power loss may take, and what was changed since.
    synced: State,
    since: Vec<Change>,
    /// So many of these changes were written: a killed process leaves them.
    written: usize,
    /// The power went since it was last opened.
    lost_power: bool,
    now: State,
    /// Up to here it holds what the group has committed.
    matches: u64,
    purge_stops_at: Option<u64>,
    death: Option<Death>,
    /// After so many of its next works it is opened anew, as by a process that was killed and is back: what the last power loss left
    /// behind its end must not follow what is written now.
    reopenings: u32,
    applied: AppliedState,
}

impl State {
    fn of(log: &RawLog<SimDisk>) -> Result<Self, StoreError> {
        let entries = log.read(0..u64::MAX)?.into_iter().map(|(index, bytes)| (index, bytes.into())).collect();
        let value = |key: &'static str| log.meta(key).map(|value| (key, value.to_vec()));
        Ok(Self { entries, purged: log.purged_to(), values: [VOTE, PURGED].into_iter().filter_map(value).collect() })
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Append { index, entry } => {
                self.entries.insert(*index, Arc::clone(entry));
            }
            Change::Truncate { from } => drop(self.entries.split_off(from)),
            Change::Purge { to } => {
                self.entries = self.entries.split_off(&(to + 1));
                self.purged = self.purged.max(Some(*to));
            }
            Change::Put { key, value } => {
                self.values.insert(key, value.clone());
            }
        }
    }

    fn last(&self) -> Option<u64> {
        self.entries.last_key_value().map(|(index, _)| *index).or(self.purged)
    }

    fn describe(&self) -> String {
        let first = self.entries.first_key_value().map(|(index, _)| *index);
        format!("entries {first:?} to {:?}, purged to {:?}, vote {:?}", self.last(), self.purged, self.values.get(VOTE))
    }
}

impl RaftLog {
    pub fn new() -> Self {
        let disk = SimDisk::new(DISK_BYTES);
        disk.keep_names_in_no_order();
        Self {
            disk,
            log: None,
            synced: State::default(),
            since: Vec::new(),
            written: 0,
            lost_power: false,
            now: State::default(),
            matches: 0,
            purge_stops_at: None,
            death: None,
            reopenings: 0,
            applied: AppliedState::default(),
        }
    }

    /// Planted: syncs make nothing durable.
    pub fn pretend_to_sync(&self) {
        self.disk.pretend_to_sync();
    }

    /// A process begins, and looks whether everything is there.
    pub fn open(&mut self) -> Result<(), Trouble> {
        let opened = RawLog::open_with(self.disk.clone(), DIRECTORY, FILE_BYTES);
        let log = self.answered(opened)?;
        let found = self.answered(State::of(&log))?;
        if !self.may_have_survived(&found) {
            let (synced, now, changes) = (self.synced.describe(), self.now.describe(), self.since.len());
            let what = format!(
                "holds {}; synced were {synced}, and {changes} changes later there were {now}",
                found.describe()
            );
            return Err(Trouble::Broken(what));
        }
        self.synced.clone_from(&found);
        self.now = found;
        self.since.clear();
        self.applied.open().map_err(Trouble::Broken)?;
        (self.log, self.written, self.lost_power, self.matches) = (Some(log), 0, false, 0);
        Ok(())
    }

    fn may_have_survived(&self, found: &State) -> bool {
        let fewest = if self.lost_power { 0 } else { self.written };
        let mut state = self.synced.clone();
        for at in 0..=self.since.len() {
            if at >= fewest && state == *found {
                return true;
            }
            if let Some(change) = self.since.get(at) {
                state.apply(change);
            }
        }
        false
    }

    /// The process that has it open ends; with `loss`, the machine's power went.
    pub fn end(&mut self, loss: PowerLoss) {
        self.log = None;
        self.disk.power_cycle(loss);
        self.applied.end();
        if loss != PowerLoss::KeepAll {
            self.applied.set_aside();
            (self.lost_power, self.reopenings) = (true, REOPENINGS);
        }
        (self.death, self.purge_stops_at) = (None, None);
    }

    /// Its disk stops at that point of its work, and the node with it.
    pub fn stop_at(&mut self, point: Point, death: Death) {
        self.death = Some(death);
        match point {
            Point::Change { nth } => self.disk.power_off_after(nth),
            Point::NewFile => self.disk.power_off_at_names(),
            Point::Purge { nth } => self.purge_stops_at = Some(nth),
        }
    }

    /// It goes on, unless it has stopped.
    pub fn spare(&mut self) {
        if !self.disk.is_off() {
            self.disk.power_off_after(u64::MAX / 2);
            (self.death, self.purge_stops_at) = (None, None);
        }
    }

    /// How the node is to end, once its log has stopped.
    pub fn take_death(&mut self) -> Option<Death> {
        self.death.take_if(|_| self.disk.is_off())
    }

    /// Keeps whom the node voted for.
    pub fn vote(&mut self, term: u64, candidate: u64) -> Result<(), Trouble> {
        let value = [term.to_le_bytes(), candidate.to_le_bytes()].concat();
        self.change(vec![Change::Put { key: VOTE, value: value.clone() }], |log| log.put_meta(VOTE, &value))?;
        self.sync()
    }

    /// Takes over the log of the group, of which everything up to `committed` stays as it is.
    pub fn follow(&mut self, entries: &Entries, committed: u64) -> Result<(), Trouble> {
        let known = self.matches.max(self.now.purged.unwrap_or(0));
        let same = |(index, entry): &(&u64, &Arc<[u8]>)| self.now.entries.get(index) == Some(entry);
        let new: Vec<(u64, Arc<[u8]>)> =
            entries.range(known + 1..).skip_while(same).map(|(index, entry)| (*index, Arc::clone(entry))).collect();
        if let Some(&(first, _)) = new.first() {
            self.make_way_for(first)?;
            let changes = new.iter().map(|(index, entry)| Change::Append { index: *index, entry: Arc::clone(entry) });
            self.change(changes.collect(), |log| log.append(&new))?;
            self.sync()?;
        }
        self.matches = self.now.last().unwrap_or(0).min(committed);
        self.applied.apply(self.now.purged.unwrap_or(0), self.matches);
        self.purge(committed)?;
        if self.reopenings > 0 && self.death.is_none() {
            self.reopenings -= 1;
            self.end(PowerLoss::KeepAll);
            self.open()?;
        }
        Ok(())
    }

    /// Cuts what another leader had written there, or goes on after a snapshot.
    fn make_way_for(&mut self, first: u64) -> Result<(), Trouble> {
        let last = self.now.last();
        if self.now.entries.last_key_value().is_some_and(|(last, _)| *last >= first) {
            self.change(vec![Change::Truncate { from: first }], |log| log.truncate_from(first))?;
            return self.sync();
        }
        if last.is_some_and(|last| first > last + 1) {
            let to = first - 1;
            return self.change(vec![Change::Purge { to }], |log| log.purge_to(to));
        }
        Ok(())
    }

    /// A snapshot holds all that is committed, and some of it stays for those who lack little.
    fn purge(&mut self, committed: u64) -> Result<(), Trouble> {
        let to = committed.min(self.matches).saturating_sub(KEPT);
        let first = self.now.entries.first_key_value().map_or(u64::MAX, |(index, _)| *index);
        if to < first.saturating_add(PURGED_TOGETHER) {
            return Ok(());
        }
        let mark = to.to_le_bytes().to_vec();
        self.change(vec![Change::Put { key: PURGED, value: mark.clone() }], |log| log.put_meta(PURGED, &mark))?;
        if let Some(nth) = self.purge_stops_at.take() {
            self.disk.power_off_after(nth);
        }
        self.change(vec![Change::Purge { to }], |log| log.purge_to(to))?;
        self.sync()
    }

    fn change(
        &mut self,
        changes: Vec<Change>,
        act: impl FnOnce(&mut RawLog<SimDisk>) -> Result<(), StoreError>,
    ) -> Result<(), Trouble> {
        let Some(log) = &mut self.log else { return Err(Trouble::PowerIsOff) };
        changes.iter().for_each(|change| self.now.apply(change));
        self.since.extend(changes);
        let done = act(log);
        self.answered(done)?;
        self.written = self.since.len();
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Trouble> {
        let Some(log) = &mut self.log else { return Err(Trouble::PowerIsOff) };
        let done = log.sync();
        self.answered(done)?;
        for change in self.since.drain(..) {
            self.synced.apply(&change);
        }
        self.written = 0;
        Ok(())
    }

    fn answered<T>(&self, result: Result<T, StoreError>) -> Result<T, Trouble> {
        let blame = |error: StoreError| {
            if self.disk.is_off() { Trouble::PowerIsOff } else { Trouble::Broken(format!("says: {error}")) }
        };
        result.map_err(blame)
    }
}
