//! What hosts learn and report of each other's sessions: silence, evictions after a grace time, restarts of mounts and of VMs.
//!
//! Guarantees: the leader judges a session's silence and decides its eviction in one step, and only for a session of the asker's volume.
//! Restarts are not replicated: a new leader gets the next reports. Must not know: what a host does about a silent one.

use crate::control::leader::leadership::Leadership;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use weft_meta::leader::LeaderEvent;
use weft_meta::{Command, read};
use weft_proto::admin::SessionSummary;
use weft_proto::control::{ControlReply, Restarts, SessionLife};
use weft_types::limits::MAX_SESSIONS;
use weft_types::{ErrorKind, EventKind, NodeId, SessionId, VolumeId};

/// Agents repeat their request every second.
const SPARED_FOR: Duration = Duration::from_secs(5);

pub(crate) struct Lives {
    leader: Rc<Leadership>,
    restarts: RefCell<BTreeMap<SessionId, Restarts>>,
}

impl Lives {
    pub(crate) fn new(leader: Rc<Leadership>) -> Self {
        Self { leader, restarts: RefCell::default() }
    }

    async fn sessions(&self) -> Result<Vec<SessionSummary>, ControlReply> {
        self.leader.current(|view| read::sessions(view)).await
    }

    pub(crate) async fn list(&self, volume: Option<VolumeId>) -> Result<ControlReply, ControlReply> {
        let sessions = self.sessions().await?;
        let (silent, restarts) = (self.leader.status().silent_sessions, self.restarts.borrow());
        let life = |&SessionSummary { session, struck, .. }: &SessionSummary| SessionLife {
            session,
            struck,
            silent_ms: silent.get(&session).copied(),
            restarts: restarts.get(&session).copied(),
        };
        let wanted = sessions.iter().filter(|session| volume.is_none_or(|volume| volume == session.volume));
        Ok(ControlReply::SessionLives(wanted.map(life).collect()))
    }

    pub(crate) async fn evict_silent(
        &self,
        volume: VolumeId,
        other: SessionId,
        silent_ms: u64,
    ) -> Result<ControlReply, ControlReply> {
        let is_of_volume = self.sessions().await?.iter().any(|known| (known.session, known.volume) == (other, volume));
        if is_of_volume && self.leader.status().silent_sessions.get(&other).is_some_and(|ms| *ms >= silent_ms) {
            // The shortest grace time of its VMs decides.
            self.leader.step(LeaderEvent::SessionSpared { session: other, time: Duration::ZERO });
            // Unlike an administrator's eviction, this one waits for the end of the session's lease.
            self.leader.step(LeaderEvent::SessionWanted { session: other });
        }
        Ok(ControlReply::Done)
    }

    pub(crate) async fn spare(&self, volume: VolumeId, other: SessionId) -> Result<ControlReply, ControlReply> {
        if self.sessions().await?.iter().any(|known| (known.session, known.volume) == (other, volume)) {
            self.leader.step(LeaderEvent::SessionSpared { session: other, time: SPARED_FOR });
        }
        Ok(ControlReply::Done)
    }

    pub(crate) async fn fenced(&self) -> Result<ControlReply, ControlReply> {
        self.leader.current(|_| Ok(())).await?;
        Ok(ControlReply::FencedMounts(self.leader.fenced_mounts().list(weft_local::clock::boot_time())))
    }

    pub(crate) fn restarted(&self, session: SessionId, reported: Restarts) -> ControlReply {
        let mut restarts = self.restarts.borrow_mut();
        restarts.insert(session, reported);
        while restarts.len() > MAX_SESSIONS {
            restarts.pop_first();
        }
        ControlReply::Done
    }

    /// The text gets the host's name from its session, so that no host can speak for another.
    pub(crate) async fn record(
        &self,
        session: SessionId,
        kind: EventKind,
        what: &str,
    ) -> Result<ControlReply, ControlReply> {
        use EventKind::{MountRestarted, ServiceChanged, ServiceFailedOver, VmChanged, VmRestarted, VmStartFailed};
        let sessions = self.sessions().await?;
        let by =
            sessions.iter().find(|known| known.session == session).ok_or(ControlReply::Refused(ErrorKind::Fenced))?;
        let what = match kind {
            MountRestarted => format!("host {}, {}: {what}", by.host, by.mount_point),
            VmChanged | VmRestarted | VmStartFailed | ServiceChanged | ServiceFailedOver => {
                format!("host {}: {what}", by.host)
            }
            _ => return Err(ControlReply::Refused(ErrorKind::NotPermitted)),
        };
        Ok(self
            .leader
            .change(Command::Event { node: NodeId(0), kind, what: what.replace(char::is_control, " ") })
            .await)
    }
}
