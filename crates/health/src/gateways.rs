//! The services of all gateways, and the findings about those that are down or have no standby. They are read without a session.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use serde::Serialize;
use weft_admin::Admin;
use weft_gateway::service::{Endpoint, Service};
use weft_gateway::store::{self, Stored};
use weft_proto::admin::SessionSummary;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::map::{VolumeRecord, VolumeState};
use weft_types::{ErrorKind, FeatureLevel, InodeNumber, SessionId, SessionKind};

/// A failover takes some 5 s, and the monitor reads the services every 10 s.
const FAILOVER_SECONDS: i64 = 25;
const SERVICE: &str = "gateway service ";
const UNKNOWN: &str = "gateways of ";

#[derive(Clone, Default, Debug)]
pub struct Gateways {
    pub services: Vec<ServiceState>,
    /// The volumes that could not be read, each with the reason.
    pub unknown: Vec<(String, String)>,
}

#[derive(Clone, Debug, Serialize)]
pub struct ServiceState {
    pub name: String,
    pub volume: String,
    pub protocol: &'static str,
    pub addresses: Vec<String>,
    /// The gateway that serves it.
    pub owner: Option<String>,
    pub standbys: Vec<String>,
    pub troubles: Vec<String>,
    #[serde(skip)]
    pub owner_session: Option<SessionId>,
    #[serde(skip)]
    pub file: InodeNumber,
    /// `None` when this release cannot read it. It has the key of NFS handles, and is never shown whole.
    #[serde(skip)]
    pub definition: Option<Service>,
}

impl Gateways {
    /// `None` without a metadata leader.
    #[must_use]
    pub fn read(admin: &Admin, observed: &Observation) -> Option<Self> {
        observed.status.leader?;
        let mut gateways = Self::default();
        let is_used = observed.features.used >= u64::from(FeatureLevel::GATEWAYS.0);
        for volume in observed.status.map.volumes.iter().filter(|volume| is_used && volume.state == VolumeState::Active)
        {
            let ask = |query| match admin
                .control(ControlRequest::Query { volume: volume.id, query }, "read the services of gateways")
            {
                Ok(ControlReply::Namespace(reply)) => *reply,
                Ok(ControlReply::Refused(why)) => Err(why),
                Ok(_) => Err(ErrorKind::NotSupported),
                Err(failure) => Err(ErrorKind::Unavailable(failure.to_string())),
            };
            // Each further volume would wait for its timeout too.
            let stored = gateways
                .unknown
                .last()
                .map_or_else(|| store::read_all(&ask).map_err(|why| why.to_string()), |(_, why)| Err(why.clone()));
            match stored {
                Ok(stored) => gateways
                    .services
                    .extend(stored.into_iter().map(|stored| ServiceState::of(stored, volume, &observed.mounts))),
                Err(why) => gateways.unknown.push((volume.name.clone(), why)),
            }
        }
        gateways.services.sort_by(|a, b| a.name.cmp(&b.name));
        Some(gateways)
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        let unknown = self.unknown.iter().map(|(volume, why)| {
            Finding::new(
                Severity::Warning,
                format!("{UNKNOWN}{volume}"),
                format!("it is unknown whether the gateways of {volume} work: {why}"),
            )
            .at(volume)
        });
        self.services
            .iter()
            .filter_map(ServiceState::finding)
            .chain(unknown)
            .map(|finding| Finding { passes_within_seconds: FAILOVER_SECONDS, ..finding })
    }
}

impl ServiceState {
    fn of(stored: Stored, volume: &VolumeRecord, sessions: &[SessionSummary]) -> Self {
        let shown = |text: &str| text.replace(char::is_control, "?");
        let is_candidate = |session: &&SessionSummary| {
            session.volume == volume.id
                && SessionKind::of(&session.mount_point) == SessionKind::Service(&stored.name)
                && !session.struck
                && session.silent_ms.is_none()
        };
        let candidates: Vec<&SessionSummary> = sessions.iter().filter(is_candidate).collect();
        let serving = stored.ownership.as_ref().filter(|ownership| ownership.is_serving);
        let owner =
            candidates.iter().find(|session| serving.is_some_and(|ownership| ownership.session == session.session));
        let standbys = candidates.iter().filter(|session| owner.is_none_or(|owner| owner.session != session.session));
        let reported = stored
            .ownership
            .iter()
            .flat_map(|last| last.troubles.iter().map(|trouble| shown(&format!("{}: {trouble}", last.host))));
        let definition = stored.service.as_ref().ok();
        Self {
            volume: volume.name.clone(),
            protocol: definition.map_or("unknown", |service| service.protocol.name()),
            addresses: definition
                .iter()
                .flat_map(|service| service.endpoint.addresses())
                .map(ToString::to_string)
                .collect(),
            owner: owner.map(|owner| shown(&owner.host)),
            standbys: standbys.map(|session| shown(&session.host)).collect(),
            troubles: stored
                .service
                .as_ref()
                .err()
                .map(|why| shown(&why.to_string()))
                .into_iter()
                .chain(reported)
                .collect(),
            owner_session: owner.map(|owner| owner.session),
            file: stored.inode,
            definition: definition.cloned(),
            name: stored.name.clone(),
        }
    }

    #[must_use]
    pub fn finding(&self) -> Option<Finding> {
        let Self { name, volume, .. } = self;
        let floats = self.definition.as_ref().is_some_and(|service| matches!(service.endpoint, Endpoint::Floating(_)));
        let start = format!("run `systemctl enable --now weft-gateway@{volume}`");
        let (severity, what) = match (&self.owner, self.troubles.first()) {
            (None, Some(trouble)) => (Severity::Problem, format!("is not served: {trouble}")),
            (None, None) => {
                (Severity::Problem, format!("is not served: {start} on two hosts, or see the log of that unit"))
            }
            (Some(_), Some(trouble)) => (Severity::Problem, format!("is served only in part: {trouble}")),
            (Some(owner), None) if floats && self.standbys.is_empty() => (
                Severity::Warning,
                format!("stops if {owner} fails: {start} on another host, or see the log of that unit"),
            ),
            (Some(_), None) => return None,
        };
        Some(
            Finding::new(severity, format!("{SERVICE}{volume}/{name}"), format!("the {SERVICE}{name} {what}"))
                .at(volume),
        )
    }
}

/// Whether the finding `unknown` says that the volume could not be read which the finding `about` concerns.
pub(crate) fn hides(unknown: &str, about: &str) -> bool {
    about.strip_prefix(SERVICE).is_some_and(|place| place.split('/').next() == unknown.strip_prefix(UNKNOWN))
}
