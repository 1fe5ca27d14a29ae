//! The writes of one command, laid over the view it reads.
//!
//! Responsible for: reading one's own writes, taking them back when the command is refused, counting the map version.
//! Guarantees: the batch is in key order, so the same command gives the same bytes.

use crate::applied::{Applied, NameChange, Subject};
use crate::codec;
use crate::command::{CommandReply, SetRefusal};
use crate::features;
use crate::keys;
use crate::view::{Key, StateError, Value, View};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use weft_types::{ErrorKind, FeatureLevel, InodeNumber, MapVersion, RequestNumber, SessionId, Timestamp};

/// Why a handler did not finish.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The command is refused; its writes are taken back.
    Refused(ErrorKind),
    SetRefused(SetRefusal),
    /// The state cannot be read; the node stops.
    State(StateError),
}

impl From<StateError> for Fault {
    fn from(error: StateError) -> Self {
        Self::State(error)
    }
}
impl From<ErrorKind> for Fault {
    fn from(error: ErrorKind) -> Self {
        Self::Refused(error)
    }
}
impl From<SetRefusal> for Fault {
    fn from(refusal: SetRefusal) -> Self {
        Self::SetRefused(refusal)
    }
}

pub(crate) struct Txn<'v> {
    view: &'v dyn View,
    /// When the command was proposed.
    pub at: Timestamp,
    /// Whose request it is.
    pub by: Option<SessionId>,
    /// The inodes that stand in that request.
    pub inodes: [Option<InodeNumber>; 2],
    /// The member who gave the command.
    pub who: Option<String>,
    /// The request is of a mount whose release knows no snapshots.
    pub knows_no_snapshots: bool,
    /// See `Command::WithinRoom`.
    pub stays_within_room: bool,
    /// The file that the request opens for writing.
    pub opened_for_writing: Option<InodeNumber>,
    writes: BTreeMap<Key, Option<Value>>,
    /// By how much the command raises the version of the map.
    map_step: u64,
    /// What the cluster uses from this command on, if that changes.
    features: Option<FeatureLevel>,
    work_touched: bool,
    wanted: BTreeSet<SessionId>,
    settled_waits: Vec<(SessionId, RequestNumber)>,
}

impl<'v> Txn<'v> {
    pub fn new(view: &'v dyn View, at: Timestamp) -> Self {
        let writes = BTreeMap::new();
        let (wanted, settled_waits) = (BTreeSet::new(), Vec::new());
        let (map_step, features) = (0, None);
        Self {
            view,
            at,
            by: None,
            inodes: [None; 2],
            who: None,
            knows_no_snapshots: false,
            stays_within_room: false,
            opened_for_writing: None,
            writes,
            map_step,
            features,
            work_touched: false,
            wanted,
            settled_waits,
        }
    }

    pub fn fetch<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StateError> {
        codec::fetch(self, key)
    }

    /// A record that has to be there; its absence is corruption.
    pub fn require<T: DeserializeOwned>(&self, key: &[u8]) -> Result<T, StateError> {
        self.fetch(key)?.ok_or_else(|| StateError::Missing { key: keys::text(key) })
    }

    pub fn all<T: DeserializeOwned>(&self, prefix: &[u8]) -> Result<Vec<T>, StateError> {
        codec::fetch_all(self, prefix, usize::MAX)
    }

    pub fn put<T: Serialize>(&mut self, key: Key, record: &T) -> Result<(), StateError> {
        self.put_encoded(key, codec::encode(record)?);
        Ok(())
    }

    /// For a record with another version byte than `codec::VERSION`.
    pub fn put_encoded(&mut self, key: Key, record: Value) {
        self.writes.insert(key, Some(record));
    }

    pub fn remove(&mut self, key: Key) {
        self.writes.insert(key, None);
    }

    /// Removes at most `limit` keys that begin with `prefix`; how many there were.
    pub fn remove_all(&mut self, prefix: &[u8], limit: usize) -> Result<usize, StateError> {
        let pairs = self.scan(prefix, &keys::after_prefix(prefix), limit)?;
        let count = pairs.len();
        for (key, _) in pairs {
            self.remove(key);
        }
        Ok(count)
    }

    pub fn counter(&self, key: &[u8]) -> Result<u64, StateError> {
        Ok(self.fetch(key)?.unwrap_or(0))
    }

    /// Counts up and gives the new value, so that the first is 1.
    pub fn count_up(&mut self, key: &[u8]) -> Result<u64, StateError> {
        let next = self.counter(key)? + 1;
        self.put(key.to_vec(), &next)?;
        Ok(next)
    }

    /// Something that routes I/O changes: the version of the map that this command makes.
    pub fn touch_map(&mut self) -> Result<MapVersion, StateError> {
        self.leap_map(1)
    }

    /// The same, past versions that were made and are not known here.
    pub fn leap_map(&mut self, step: u64) -> Result<MapVersion, StateError> {
        self.map_step = self.map_step.max(step);
        self.pending_map_version()
    }

    /// The map version after this command.
    pub fn pending_map_version(&self) -> Result<MapVersion, StateError> {
        Ok(MapVersion(features::map_version(self.view)?.0 + self.map_step))
    }

    /// The cluster uses so much from this command on.
    pub fn use_features(&mut self, up_to: FeatureLevel) -> Result<(), StateError> {
        self.features = Some(up_to);
        self.touch_map().map(drop)
    }

    /// The feature level once this transaction has been committed.
    pub fn resulting_feature_level(&self) -> Result<FeatureLevel, StateError> {
        self.features.map_or_else(|| crate::features::feature_level(self), Ok)
    }

    pub fn touch_work(&mut self) {
        self.work_touched = true;
    }

    pub fn want_session(&mut self, session: SessionId) {
        self.wanted.insert(session);
    }

    /// A wait for a lock is over.
    pub fn settle_wait(&mut self, session: SessionId, request: RequestNumber) {
        self.settled_waits.push((session, request));
    }

    /// Writes nothing for a key that is not there, so that a command has the effect that it has on releases without such keys.
    pub fn remove_if_there(&mut self, key: Key) -> Result<(), StateError> {
        if self.get(&key)?.is_some() {
            self.remove(key);
        }
        Ok(())
    }

    /// Takes back every write so far.
    pub fn roll_back(&mut self) {
        self.writes.clear();
        self.map_step = 0;
        self.features = None;
        self.work_touched = false;
        self.settled_waits.clear();
    }

    fn name_change(&self, key: &[u8]) -> Option<NameChange> {
        let (volume, inode, name) = keys::inode_or_entry(key)?;
        let expected_by = self.by.filter(|_| self.inodes.contains(&Some(inode)));
        let new_writer = self.by.filter(|_| self.opened_for_writing == Some(inode));
        Some(NameChange { volume, subject: Subject { inode, name: name.map(<[u8]>::to_vec) }, expected_by, new_writer })
    }

    pub fn finish(mut self, reply: CommandReply) -> Result<Applied, StateError> {
        if self.map_step > 0 {
            let version = self.pending_map_version()?;
            let used = self.features.map_or_else(|| features::feature_level(self.view), Ok)?;
            self.writes.insert(keys::MAP_VERSION.to_vec(), Some(features::encode_map_version(used, version)?));
        }
        let notices_changed = self.writes.keys().any(|key| keys::is_notice(key));
        Ok(Applied {
            names: self.writes.keys().filter_map(|key| self.name_change(key)).collect(),
            notices_changed,
            batch: self.writes.into_iter().collect(),
            reply,
            map_changed: self.map_step > 0,
            work_changed: self.work_touched,
            wanted_sessions: self.wanted.into_iter().collect(),
            settled_waits: self.settled_waits,
        })
    }
}

impl View for Txn<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, StateError> {
        match self.writes.get(key) {
            Some(written) => Ok(written.clone()),
            None => self.view.get(key),
        }
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Key, Value)>, StateError> {
        if start >= end {
            return Ok(Vec::new());
        }
        let range = (Bound::Included(start), Bound::Excluded(end));
        let written: Vec<_> = self.writes.range::<[u8], _>(range).collect();
        let below = self.view.scan(start, end, limit.saturating_add(written.len()))?;
        if written.is_empty() {
            return Ok(below);
        }
        let mut merged: BTreeMap<Key, Value> = below.into_iter().collect();
        for (key, value) in written {
            match value {
                Some(value) => merged.insert(key.clone(), value.clone()),
                None => merged.remove(key),
            };
        }
        // `below` was cut at limit + written keys, so whatever lies past its end is past the limit here too.
        Ok(merged.into_iter().take(limit).collect())
    }
}
