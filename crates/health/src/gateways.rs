//! The services of all gateways, and the findings about those that are down or have no standby. They are read without a session.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use serde::Serialize;
use std::collections::BTreeMap;
use weft_admin::Admin;
use weft_gateway::activity::Activity;
use weft_gateway::readiness::Readiness;
use weft_gateway::service::{Endpoint, Service};
use weft_gateway::store::{self, Stored};
use weft_proto::admin::SessionSummary;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::map::{VolumeRecord, VolumeState};
use weft_types::{ErrorKind, InodeNumber, SessionId, SessionKind};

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

#[derive(Clone, Default, Debug, Serialize)]
pub struct ServiceState {
    pub name: String,
    pub volume: String,
    pub protocol: &'static str,
    pub addresses: Vec<String>,
    /// The gateway that serves it.
    pub owner: Option<String>,
    pub standbys: Vec<String>,
    pub troubles: Vec<String>,
    /// Why a gateway could not take it over, or would serve it only in part.
    pub warnings: Vec<String>,
    /// `None` when no owner reports them.
    pub connected_clients: Option<usize>,
    #[serde(skip)]
    pub activity: Option<Activity>,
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
        for volume in observed.status.map.volumes.iter().filter(|volume| volume.state == VolumeState::Active) {
            let ask = |query| match admin
                .control(ControlRequest::Query { volume: volume.id, query }, "read the services of gateways")
            {
                Ok(ControlReply::Namespace(reply)) => *reply,
                Ok(ControlReply::Refused(why)) => Err(why),
                Ok(_) => Err(ErrorKind::NotSupported),
                Err(failure) => Err(ErrorKind::Unavailable(failure.to_string())),
            };
            let daemons = daemons_of(volume, &observed.mounts);
            let hosts: Vec<&str> = daemons.keys().copied().collect();
            // Each further volume would wait for its timeout too.
            let stored = gateways.unknown.last().map_or_else(
                || store::read_all(&ask, &hosts).map_err(|why| why.to_string()),
                |(_, why)| Err(why.clone()),
            );
            match stored {
                Ok(found) => {
                    let reports: Vec<Report<'_>> = (daemons.into_iter().zip(found.readiness))
                        .map(|((host, session), stored)| (host, stored.filter(|stored| stored.session == session)))
                        .collect();
                    let state = |stored| ServiceState::of(stored, volume, &observed.mounts, &reports);
                    gateways.services.extend(found.services.into_iter().map(state));
                }
                Err(why) => gateways.unknown.push((volume.name.clone(), why)),
            }
        }
        gateways.services.sort_by(|a, b| a.name.cmp(&b.name));
        gateways.note_shared_addresses();
        Some(gateways)
    }

    /// Commands check this, but two for different volumes may run at once.
    fn note_shared_addresses(&mut self) {
        let mut users: BTreeMap<String, String> = BTreeMap::new();
        for service in self.services.iter_mut().filter(|service| service.floats()) {
            for address in &service.addresses {
                if let Some(other) = users.insert(address.clone(), service.name.clone()) {
                    service.troubles.push(format!("the service {other} has {address} too: give one another --address"));
                }
            }
        }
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

/// A gateway that runs, and what it has said in its present session.
type Report<'a> = (&'a str, Option<Readiness>);

/// The newest session of each gateway of a volume.
fn daemons_of<'a>(volume: &VolumeRecord, sessions: &'a [SessionSummary]) -> BTreeMap<&'a str, SessionId> {
    let mut live: Vec<_> =
        sessions.iter().filter(|one| one.volume == volume.id && one.mount_point == SessionKind::GATEWAY).collect();
    live.retain(|one| !one.struck && one.silent_ms.is_none());
    live.sort_by_key(|one| one.session);
    live.into_iter().map(|one| (one.host.as_str(), one.session)).collect()
}

fn warnings_of(stored: &Stored, owner: Option<&str>, (host, readiness): &Report<'_>) -> Vec<String> {
    let is_standby = owner != Some(host);
    let Some(readiness) = readiness else {
        let why = format!("{host} does not report whether it could take over: restart its gateway with this release");
        return is_standby.then_some(why).into_iter().collect();
    };
    let Some(verdict) = readiness.services.get(&stored.name) else { return Vec::new() };
    let served_with = stored.ownership.as_ref().and_then(|ownership| ownership.secrets);
    let differs = owner.filter(|_| verdict.secrets.zip(served_with).is_some_and(|(own, other)| own != other));
    let secrets = differs.map(|owner| {
        if !is_standby {
            return format!("{host} still serves with the secrets that it read at its start: move the service to use the new ones");
        }
        format!("{host} has other secrets than {owner} serves with, so clients would be refused there: copy the files, and move the service if they are new")
    });
    let obstacle = verdict.obstacle.iter().filter(|_| is_standby).map(|why| format!("{host} cannot take over: {why}"));
    obstacle.chain(secrets).chain(verdict.flaws.iter().map(|why| format!("on {host}, {why}"))).collect()
}

impl ServiceState {
    /// One that a command is about to create, for the checks of the next.
    #[must_use]
    pub fn planned(name: &str, volume: &str, definition: Service) -> Self {
        Self {
            name: name.to_owned(),
            volume: volume.to_owned(),
            protocol: definition.protocol.name(),
            definition: Some(definition),
            ..Self::default()
        }
    }

    fn of(stored: Stored, volume: &VolumeRecord, sessions: &[SessionSummary], reports: &[Report<'_>]) -> Self {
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
        let warnings =
            reports.iter().flat_map(|report| warnings_of(&stored, owner.map(|owner| owner.host.as_str()), report));
        let activity = stored.activity.clone().filter(|seen| owner.is_some_and(|owner| owner.session == seen.session));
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
            warnings: warnings.map(|why| shown(&why)).collect(),
            connected_clients: activity.as_ref().map(|seen| seen.client_count),
            activity,
            owner_session: owner.map(|owner| owner.session),
            file: stored.inode,
            definition: definition.cloned(),
            name: stored.name.clone(),
        }
    }

    fn floats(&self) -> bool {
        self.definition.as_ref().is_some_and(|service| matches!(service.endpoint, Endpoint::Floating(_)))
    }

    #[must_use]
    pub fn finding(&self) -> Option<Finding> {
        let Self { name, volume, .. } = self;
        let start = format!("run `systemctl enable --now weft-gateway@{volume}`");
        let warnings = self.warnings.join("; ");
        let (severity, what) = match (&self.owner, self.troubles.first()) {
            (None, Some(trouble)) => (Severity::Problem, format!("is not served: {trouble}")),
            (None, None) if !warnings.is_empty() => (Severity::Problem, format!("is not served: {warnings}")),
            (None, None) => {
                (Severity::Problem, format!("is not served: {start} on two hosts, or see the log of that unit"))
            }
            (Some(_), Some(_)) => (
                Severity::Problem,
                format!("is served only in part: {}", [&self.troubles[..], &self.warnings].concat().join("; ")),
            ),
            (Some(owner), None) if !warnings.is_empty() => {
                let risk = if self.standbys.is_empty() { "stops" } else { "may stop" };
                (Severity::Warning, format!("{risk} if {owner} fails: {warnings}"))
            }
            (Some(owner), None) if self.floats() && self.standbys.is_empty() => (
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
