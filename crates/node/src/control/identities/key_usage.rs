//! Which keys are in use, as the metadata leader sees them, and the clock by which keys age.
//!
//! Guarantees: a key that is used appears in the cluster's list of identities seconds later; keys age by a clock that cannot be set,
//! and only while there is a leader (decision 0042). Must not know: what an identity permits.

use crate::control::access::authorization::Caller;
use crate::control::leader::leadership::Leadership;
use crate::control::local_node::LocalNode;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use weft_local::clock::{boot_time, key_hour, until_multiple_of};
use weft_meta::Command;
use weft_meta::command::HeardMember;
use weft_raft::GroupError;
use weft_types::KeyId;
use weft_types::limits::MAX_IDENTITIES;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);

#[cfg(not(test))]
fn hour(_: &LocalNode) -> Duration {
    key_hour()
}

/// Some tests see years pass.
#[cfg(test)]
fn hour(local: &LocalNode) -> Duration {
    crate::control::tests::hours::of(local.control_address).unwrap_or_else(key_hour)
}

pub(crate) struct KeyUsage {
    /// Keys that were used in this hour, each with its member.
    heard: RefCell<BTreeMap<KeyId, String>>,
    local: Rc<LocalNode>,
    leader: Rc<Leadership>,
}

impl KeyUsage {
    pub(crate) fn new(local: Rc<LocalNode>, leader: Rc<Leadership>) -> Self {
        Self { heard: RefCell::default(), local, leader }
    }

    pub(crate) fn note(&self, caller: &Caller) {
        let mut heard = self.heard.borrow_mut();
        if heard.len() < MAX_IDENTITIES {
            heard.entry(caller.key()).or_insert_with(|| caller.identity.member());
        }
    }

    /// Commits every key that was used in this hour.
    ///
    /// # Errors
    /// When it could not be committed.
    pub(crate) async fn commit_now(&self) -> Result<(), GroupError> {
        let members = self.heard.borrow().iter().map(member).collect();
        self.leader.commit(Command::Heard { members, hours: 0 }).await.map(drop)
    }

    /// On the leader: commits a new key at once, the others every hour.
    pub(crate) async fn commit_regularly(self: Rc<Self>) {
        let mut told = BTreeSet::new();
        let mut hour_began = None;
        loop {
            tokio::time::sleep(until_multiple_of(LOOK_INTERVAL)).await;
            if !self.leader.is_leading() {
                (told, hour_began) = (BTreeSet::new(), None);
                self.heard.take();
                continue;
            }
            // It asks itself for what others ask over the wire.
            self.note(&self.local.as_caller());
            let (now, hour) = (boot_time(), hour(&self.local));
            let began = *hour_began.get_or_insert(now);
            let hours = u64::try_from(now.since(began).as_nanos() / hour.as_nanos()).unwrap_or(u64::MAX);
            if hours > 0 {
                told.clear();
            }
            let news: Vec<HeardMember> =
                self.heard.borrow().iter().filter(|(key, _)| !told.contains(*key)).map(member).collect();
            if news.is_empty() && hours == 0 {
                continue;
            }
            let keys: Vec<KeyId> = news.iter().map(|heard| heard.key).collect();
            match self.leader.commit(Command::Heard { members: news, hours }).await {
                Ok(_) => {
                    told.extend(keys);
                    if hours > 0 {
                        hour_began = Some(began + hour * u32::try_from(hours).unwrap_or(u32::MAX));
                        self.heard.take();
                        told.clear();
                    }
                }
                Err(error) => tracing::debug!(%error, "key usage could not be recorded; it is reported later"),
            }
        }
    }
}

fn member((key, member): (&KeyId, &String)) -> HeardMember {
    HeardMember { member: member.clone(), key: *key }
}
