//! Namespace queries and mutations, from the request to the reply.
//!
//! Responsible for: waiting for the recalls that `NameLeases` decides on. Guarantees: no reply shows a change while a mount may still
//! serve the earlier state from its cache. Must not know: which mount caches what.

use super::locks;
use super::watch::Watches;
use crate::control::access::authorization::Caller;
use crate::control::leader::leadership::Leadership;
use crate::control::leader::name_leases::Asker;
use crate::control::leader::replies::unreadable;
use std::rc::Rc;
use tokio::sync::Notify;
use weft_local::clock::boot_time;
use weft_meta::guests::{self, Verdict};
use weft_meta::leader::LeaderEvent;
use weft_meta::namespace::cached::Subject;
use weft_meta::{Command, namespace, read};
use weft_proto::control::ControlReply;
use weft_proto::names::{NamesVersion, Tenant};
use weft_proto::namespace::{Mutation, Query};
use weft_proto::snapshots::{SealInto, SnapshotChange};
use weft_raft::{MetaGroup, StateView};
use weft_types::{ErrorKind, FeatureLevel, SessionId, VolumeId};

pub(crate) struct Names {
    /// A session has returned its name lease.
    returned: Notify,
    group: MetaGroup,
    leader: Rc<Leadership>,
    watches: Rc<Watches>,
}

impl Names {
    pub(crate) fn new(group: MetaGroup, leader: Rc<Leadership>, watches: Rc<Watches>) -> Self {
        Self { returned: Notify::new(), group, leader, watches }
    }

    pub(crate) async fn query(&self, tenant: Option<Tenant>, volume: VolumeId, query: Query) -> Option<ControlReply> {
        let answer = |view: &StateView<'_>| {
            Ok((namespace::query(view, volume, &query)?, guests::holders_to_ask(view, volume, &query)?))
        };
        let reply = match self.leader.current(answer).await {
            Ok(found) => locks::judged(&self.leader, &query, found).await?,
            Err(reply) => return Some(reply),
        };
        Some(self.after_recalls(&Asker { volume, tenant, subject: Subject::of(&query) }, reply).await)
    }

    pub(crate) async fn mutate(
        &self,
        caller: &Caller,
        tenant: Option<Tenant>,
        volume: VolumeId,
        command: Command,
    ) -> ControlReply {
        if let Command::Mutate { session, mutation, .. } = &command {
            let silent_ms = || self.leader.status().silent_sessions;
            match self.group.read(|view| guests::judge(view, (volume, *session), mutation, silent_ms)) {
                Ok(Verdict::Propose { wanted }) => {
                    wanted.into_iter().for_each(|session| self.leader.step(LeaderEvent::SessionWanted { session }));
                }
                Ok(Verdict::Refuse(why)) => {
                    let asker = Asker { volume, tenant, subject: None };
                    return self.after_recalls(&asker, ControlReply::Namespace(Box::new(Err(why)))).await;
                }
                Ok(Verdict::Await(session)) => {
                    self.leader.step(LeaderEvent::SessionWanted { session });
                    let asker = Asker { volume, tenant, subject: None };
                    return self
                        .after_recalls(&asker, ControlReply::Namespace(Box::new(Err(ErrorKind::WouldBlock))))
                        .await;
                }
                Err(error) => return unreadable(&error),
            }
        }
        let uses = |level| self.group.read(|view| read::feature_level(view)).is_ok_and(|used| used >= level);
        // Its copy would lack the holes on which a recovery relies.
        if let Command::Mutate { mutation: Mutation::Snapshots(SnapshotChange::Hold { into, .. }), .. } = &command
            && matches!(into, SealInto::BeginFlatten { .. })
            && caller.features < FeatureLevel::COVERING_COPIES
            && uses(FeatureLevel::COVERING_COPIES)
        {
            let why = "this program is older than the cluster: install the cluster's release".to_owned();
            return ControlReply::Namespace(Box::new(Err(ErrorKind::Refused(why))));
        }
        // A node of the last release could not decode the log entry.
        if let Command::Mutate { mutation: Mutation::Snapshots(SnapshotChange::Event { kind, .. }), .. } = &command
            && !self.group.read(|view| read::feature_level(view)).is_ok_and(|used| kind.is_known_at(used))
        {
            let why = "not every node runs this release yet".to_owned();
            return ControlReply::Namespace(Box::new(Err(ErrorKind::Refused(why))));
        }
        let wrap = |command| if tenant.is_some() { Command::WithinRoom(Box::new(command)) } else { command };
        let reply = self.leader.mutate(command, wrap).await;
        self.watches.mutated();
        self.after_recalls(&Asker { volume, tenant, subject: None }, reply).await
    }

    pub(crate) fn returned(&self, session: SessionId, version: NamesVersion) -> ControlReply {
        self.leader.name_leases().borrow_mut().returned(session, version);
        self.returned.notify_waiters();
        ControlReply::Done
    }

    async fn after_recalls(&self, asker: &Asker, reply: ControlReply) -> ControlReply {
        // Only the leader knows the leases. The next one gives the same answer to the same request.
        if !self.leader.leads_in(self.group.watch_status().borrow().term) {
            return self.leader.not_leader();
        }
        let answered = self.group.read_with_changes(|view, changes| {
            let mut leases = self.leader.name_leases().borrow_mut();
            leases.changed(changes.as_deref());
            leases.answer(view, asker, reply, boot_time())
        });
        let (reply, barrier) = match answered {
            Ok(answered) => answered,
            Err(error) => return unreadable(&error),
        };
        let waits_until = || self.leader.name_leases().borrow().waits_until(&barrier, boot_time());
        if waits_until().is_some() {
            self.watches.wake();
        }
        while let Some(end) = waits_until() {
            let _ = tokio::time::timeout(end.since(boot_time()), self.returned.notified()).await;
        }
        reply
    }
}
