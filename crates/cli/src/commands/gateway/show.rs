//! `weft gateway list` and `status`.

use super::{service, services};
use crate::commands::Context;
use crate::output::{Audience, Listing, pairs, say};
use crate::sessions::fail_with;
use serde::Serialize;
use std::net::SocketAddr;
use weft_command::Outcome;
use weft_gateway::service::{Endpoint, Protocol, is_in_snapshot};
use weft_health::{ServiceState, Severity};

#[derive(Serialize)]
struct Lun {
    lun: u8,
    path: String,
    id: String,
    /// Empty means all.
    visible_to: Vec<String>,
    read_only: bool,
}

#[derive(Serialize)]
struct Details<'a> {
    #[serde(flatten)]
    state: &'a ServiceState,
    /// What a client is given, for each address.
    urls: Vec<String>,
    floating: bool,
    allow: Vec<String>,
    read_only: bool,
    unprivileged_ports: bool,
    authentication: Option<&'static str>,
    path: Option<&'a str>,
    target: Option<&'a str>,
    initiators: &'a [String],
    luns: Vec<Lun>,
}

impl<'a> Details<'a> {
    fn of(state: &'a ServiceState) -> Self {
        let mut details = Self {
            state,
            urls: Vec::new(),
            floating: false,
            allow: Vec::new(),
            read_only: false,
            unprivileged_ports: false,
            authentication: None,
            path: None,
            target: None,
            initiators: &[],
            luns: Vec::new(),
        };
        let Some(service) = &state.definition else { return details };
        let (scheme, resource) = match &service.protocol {
            Protocol::Nbd { path, tls } => {
                (details.path, details.authentication) = (Some(path.as_str()), tls.then_some("TLS"));
                (if *tls { "nbds" } else { "nbd" }, "IMAGE")
            }
            Protocol::Nfs { path, unprivileged_ports, .. } => {
                (details.path, details.unprivileged_ports) = (Some(path.as_str()), *unprivileged_ports);
                ("nfs", state.name.as_str())
            }
            Protocol::Iscsi { target, units, initiators, chap } => {
                (details.target, details.initiators, details.authentication) =
                    (Some(target.as_str()), initiators.as_slice(), chap.then_some("CHAP"));
                details.luns = units
                    .iter()
                    .map(|unit| Lun {
                        lun: unit.lun.0,
                        path: unit.path.clone(),
                        id: format!("naa.{}", unit.id),
                        visible_to: unit.initiators.clone(),
                        read_only: service.read_only || is_in_snapshot(&unit.path),
                    })
                    .collect();
                ("iscsi", target.as_str())
            }
        };
        details.urls = service
            .endpoint
            .addresses()
            .iter()
            .map(|address| format!("{scheme}://{}/{resource}", SocketAddr::new(*address, service.port)))
            .collect();
        if service.endpoint == Endpoint::Socket {
            details.urls.push(format!(
                "{scheme}+unix:///{resource}?socket={}/{}.socket",
                weft_gateway::SOCKETS_DIRECTORY,
                state.name
            ));
        }
        (details.floating, details.read_only) = (
            matches!(service.endpoint, Endpoint::Floating(_)),
            service.read_only || details.path.is_some_and(is_in_snapshot),
        );
        details.allow = service.allow.iter().map(ToString::to_string).collect();
        details
    }

    fn text(&self) -> String {
        let state = self.state;
        let place = |path: &str| format!("{}/{}", state.volume, path.escape_debug());
        let mut rows = vec![(
            "service",
            format!("{} ({}{})", state.name, state.protocol, if self.read_only { ", read-only" } else { "" }),
        )];
        rows.extend(self.urls.iter().map(|url| ("connect to", url.escape_debug().to_string())));
        rows.extend(self.path.map(|path| ("serves", place(path))));
        rows.extend(self.luns.iter().map(|lun| {
            let access = if lun.read_only && !self.read_only { " (read-only)" } else { "" };
            let mask = if lun.visible_to.is_empty() {
                String::new()
            } else {
                format!(" only for {}", lun.visible_to.join(", ").escape_debug())
            };
            ("LUN", format!("{} {} {}{access}{mask}", lun.lun, lun.id, place(&lun.path)))
        }));
        rows.extend(self.allow.iter().map(|network| ("allows", network.clone())));
        rows.extend(
            self.unprivileged_ports.then(|| ("ports", "any, so every user of a client can act as root".to_owned())),
        );
        rows.extend(self.initiators.iter().map(|name| ("initiator", name.escape_debug().to_string())));
        rows.extend(self.authentication.map(|kind| ("requires", kind.to_owned())));
        rows.extend([
            ("owner", state.owner.clone().unwrap_or("none".to_owned())),
            ("standbys", or_none(&state.standbys)),
        ]);
        rows.extend(state.connected_clients.map(|count| ("clients", count.to_string())));
        rows.extend(state.warnings.iter().map(|warning| ("warning", warning.clone())));
        rows.extend(state.troubles.iter().map(|trouble| ("trouble", trouble.clone())));
        pairs(&rows)
    }
}

fn or_none(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

fn problems(services: &[ServiceState]) -> Outcome {
    let findings =
        services.iter().filter_map(ServiceState::finding).filter(|finding| finding.severity == Severity::Problem);
    fail_with(&findings.map(|finding| finding.what).collect::<Vec<_>>())
}

pub fn details(context: Context<'_>, state: &ServiceState) -> Outcome {
    context.audience.show(&Details::of(state), Details::text)
}

pub fn created(context: Context<'_>, state: &ServiceState) -> Outcome {
    details(context, state)?;
    if context.audience == Audience::Person && state.owner.is_none() {
        say(&format!(
            "a gateway takes it within seconds; if none runs yet: systemctl enable --now weft-gateway@{}",
            state.volume
        ))?;
    }
    Ok(())
}

pub fn status(context: Context<'_>, name: &str) -> Outcome {
    let state = service(&context.connect()?, name)?;
    details(context, &state).and_then(|()| problems(&[state]))
}

pub fn list(context: Context<'_>) -> Outcome {
    let all = services(&context.connect()?)?;
    context.audience.show(&all.iter().map(Details::of).collect::<Vec<_>>(), |_| {
        let mut table = Listing::new(
            &["service", "protocol", "volume", "addresses", "owner", "standbys"],
            "no services: create one with `weft gateway create`",
        )
        .compact();
        for state in &all {
            let owner = state.owner.clone().unwrap_or("none".to_owned());
            table.row([
                state.name.clone(),
                state.protocol.to_owned(),
                state.volume.clone(),
                or_none(&state.addresses),
                owner,
                or_none(&state.standbys),
            ]);
        }
        table.finish()
    })?;
    problems(&all)
}
