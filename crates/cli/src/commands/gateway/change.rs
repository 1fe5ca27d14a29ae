//! `weft gateway set`: changes the definition of a service. LUNs keep their numbers and identifiers, and NFS clients their handles.

use super::checks::{Surroundings, parse_address, path_in};
use super::units::{self, Choices};
use super::{in_volume, named, record_change, service, show};
use crate::commands::Context;
use clap::Args;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use weft_client::{Access, Client, OpenContents};
use weft_command::{Failure, Outcome, While, check_name};
use weft_gateway::proposal;
use weft_gateway::service::{Endpoint, Network, Protocol, Service, Unit, is_in_snapshot, parse_iscsi_name};
use weft_gateway::store::{Record as _, Restored, ServiceFile};
use weft_gateway::writing::Writing;
use weft_types::{ErrorKind, LockKind, LockOwner, LockRange};

const RELEASE_PATIENCE: Duration = Duration::from_secs(30);

const ACCEPTANCE_PATIENCE: std::time::Duration = std::time::Duration::from_secs(5);

#[derive(Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub struct SetArguments {
    /// Name of the service
    name: String,
    /// Replace the list of the clients that may connect
    #[arg(long, value_name = "IP[/BITS]", value_parser = Network::parse, value_delimiter = ',', group = "change")]
    allow: Vec<Network>,
    /// Replace the addresses with these, which move with the service
    #[arg(long, value_name = "IP", value_parser = parse_address, value_delimiter = ',', group = "change")]
    address: Vec<IpAddr>,
    /// Replace the addresses with these, which one gateway has already
    #[arg(long, value_name = "IP", value_parser = parse_address, value_delimiter = ',', group = "change", conflicts_with = "address")]
    listen: Vec<IpAddr>,
    /// TCP port
    #[arg(long, group = "change")]
    port: Option<u16>,
    /// Refuse all changes
    #[arg(long, group = "change")]
    read_only: bool,
    /// Allow changes
    #[arg(long, group = "change", conflicts_with = "read_only")]
    read_write: bool,
    /// iSCSI: replace the list of initiators
    #[arg(long, value_name = "IQN", value_parser = parse_iscsi_name, value_delimiter = ',', group = "change")]
    initiator: Vec<String>,
    /// iSCSI: admit initiators of any name
    #[arg(long, group = "change", conflicts_with = "initiator")]
    any_initiator: bool,
    /// iSCSI: name of the target
    #[arg(long, value_name = "IQN", value_parser = parse_iscsi_name, group = "change")]
    target: Option<String>,
    /// iSCSI: require CHAP; put the secrets on the gateways first
    #[arg(long, group = "change")]
    chap: bool,
    /// iSCSI: require no CHAP
    #[arg(long, group = "change", conflicts_with = "chap")]
    no_chap: bool,
    /// iSCSI: add an image as a LUN
    #[arg(long, value_name = "VOLUME/PATH", group = "change")]
    add: Vec<String>,
    /// iSCSI: remove a LUN, named by its image or number, and its reservations; the file stays, and gets its number, identifier and mask back when it is added again
    #[arg(long, value_name = "VOLUME/PATH", group = "change")]
    remove: Vec<String>,
    /// iSCSI: hide a LUN from all initiators but those of --visible-to
    #[arg(long, value_name = "VOLUME/PATH", group = "change", requires = "visible_to")]
    mask: Vec<String>,
    /// iSCSI: show a LUN to all initiators
    #[arg(long, value_name = "VOLUME/PATH", group = "change")]
    unmask: Vec<String>,
    #[command(flatten)]
    choices: Choices,
    /// NBD: require TLS; put the certificates on the gateways first
    #[arg(long, group = "change")]
    tls: bool,
    /// NBD: serve without TLS
    #[arg(long, group = "change", conflicts_with = "tls")]
    no_tls: bool,
    /// NFS: accept requests from ports above 1023, as behind NAT; every user of a client can then act as root
    #[arg(long, group = "change")]
    unprivileged_ports: bool,
    /// NFS: accept requests only from ports below 1024
    #[arg(long, group = "change", conflicts_with = "unprivileged_ports")]
    privileged_ports: bool,
    /// After a recovery from a metadata backup: let the service run again, with these settings
    #[arg(long, group = "change")]
    accept: bool,
    /// Make the change although the present owner could not serve it, or connected hosts know another disk at a LUN's number
    #[arg(long)]
    force: bool,
}

fn switch(setting: &mut bool, on: bool, off: bool) {
    *setting = (*setting || on) && !off;
}

/// An address's position is its iSCSI portal group, which is part of each registration. So an address that stays keeps its position if
/// the new list is long enough.
fn in_former_order(former: &[IpAddr], mut new: Vec<IpAddr>) -> Vec<IpAddr> {
    for (position, address) in former.iter().enumerate().take(new.len()) {
        if let Some(found) = new.iter().position(|other| other == address) {
            new.swap(position, found);
        }
    }
    new
}

impl SetArguments {
    /// All but the LUNs.
    fn apply(&self, service: &mut Service) -> Result<(), &'static str> {
        let is_for_iscsi =
            [&self.initiator, &self.add, &self.remove, &self.mask, &self.unmask].iter().any(|list| !list.is_empty())
                || self.any_initiator
                || self.chap
                || self.no_chap
                || self.target.is_some()
                || self.choices.are_made();
        match &mut service.protocol {
            Protocol::Nbd { .. } | Protocol::Nfs { .. } if is_for_iscsi => {
                return Err("the options for LUNs, initiators and CHAP are for iSCSI only");
            }
            Protocol::Nfs { .. } | Protocol::Iscsi { .. } if self.tls || self.no_tls => {
                return Err("TLS is for NBD only");
            }
            Protocol::Nbd { .. } | Protocol::Iscsi { .. } if self.unprivileged_ports || self.privileged_ports => {
                return Err("the options for a client's ports are for NFS only");
            }
            Protocol::Nfs { path, .. } if self.read_write && is_in_snapshot(path) => {
                return Err("a snapshot is always read-only: serve a clone of its images");
            }
            Protocol::Nbd { tls, .. } => switch(tls, self.tls, self.no_tls),
            Protocol::Nfs { unprivileged_ports, .. } => {
                switch(unprivileged_ports, self.unprivileged_ports, self.privileged_ports)
            }
            Protocol::Iscsi { target, initiators, chap, .. } => {
                switch(chap, self.chap, self.no_chap);
                *target = self.target.as_ref().unwrap_or(target).clone();
                if self.any_initiator || !self.initiator.is_empty() {
                    initiators.clone_from(&self.initiator);
                }
            }
        }
        if !self.choices.visible_to.is_empty() && self.add.is_empty() && self.mask.is_empty() {
            return Err("--visible-to needs the LUN that it is for: add --mask VOLUME/PATH");
        }
        if !self.allow.is_empty() {
            service.allow.clone_from(&self.allow);
        }
        let ordered = |new: &[IpAddr]| in_former_order(service.endpoint.addresses(), new.to_vec());
        service.endpoint = match (&self.address[..], &self.listen[..]) {
            ([], []) => service.endpoint.clone(),
            ([], fixed) => Endpoint::Fixed(ordered(fixed)),
            (floating, _) => Endpoint::Floating(ordered(floating)),
        };
        service.port = self.port.unwrap_or(service.port);
        switch(&mut service.read_only, self.read_only, self.read_write);
        Ok(())
    }
}

fn position_of(units: &[Unit], path: &str, name: &str) -> Outcome<usize> {
    units.iter().position(|unit| unit.path == path).ok_or_else(|| {
        Failure::input(format!("the service does not have {}: see `weft gateway status {name}`", path.escape_debug()))
    })
}

/// For the event list.
fn differences(before: &Service, after: &Service) -> Vec<String> {
    fn list<T: ToString>(all: &[T]) -> String {
        if all.is_empty() { "any".to_owned() } else { all.iter().map(T::to_string).collect::<Vec<_>>().join(",") }
    }
    let settings = |service: &Service| {
        let kind = if matches!(service.endpoint, Endpoint::Fixed(_)) { "listen" } else { "address" };
        let mut all = vec![
            format!("{kind} {}", list(service.endpoint.addresses())),
            format!("port {}", service.port),
            format!("allow {}", list(&service.allow)),
            format!("read-only {}", service.read_only),
        ];
        match &service.protocol {
            Protocol::Nbd { tls, .. } => all.push(format!("TLS {tls}")),
            Protocol::Nfs { unprivileged_ports, .. } => all.push(format!("unprivileged ports {unprivileged_ports}")),
            Protocol::Iscsi { target, initiators, chap, units } => {
                all.extend([
                    format!("target {target}"),
                    format!("initiators {}", list(initiators)),
                    format!("CHAP {chap}"),
                ]);
                all.extend(units.iter().map(units::describe));
            }
        }
        all
    };
    let known = settings(before);
    let removed = removed_units(before, after).map(|unit| format!("without {}", units::describe(unit)));
    removed.chain(settings(after).into_iter().filter(|setting| !known.contains(setting))).collect()
}

fn removed_units<'a>(before: &'a Service, after: &'a Service) -> impl Iterator<Item = &'a Unit> {
    before.units().iter().filter(|unit| after.units().iter().all(|kept| kept.id != unit.id))
}

/// The next command may be the rollback of the image. Returns whether the owner has let it go.
async fn until_released(client: &Client, path: &str) -> Result<bool, ErrorKind> {
    let file = client.open(client.resolve(path).await?.attributes.inode, Access::Read, OpenContents::Keep).await?;
    let began = Instant::now();
    // QEMU locks single bytes.
    let is_of_owner = |holder: weft_proto::namespace::LockHolder| holder.range == LockRange::WHOLE_FILE;
    while file.lock_conflict(LockOwner(0), LockRange::WHOLE_FILE, LockKind::Shared).await?.is_some_and(is_of_owner) {
        if began.elapsed() > RELEASE_PATIENCE {
            return Ok(false);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(true)
}

pub fn set(context: Context<'_>, arguments: &SetArguments) -> Outcome {
    let (admin, name) = (context.connect()?, &arguments.name);
    check_name("service", name)?;
    let mut surroundings = Surroundings::read(&admin)?;
    let state = named(&surroundings.others, name)?;
    surroundings.others.retain(|other| other.name != *name);
    let added = arguments.add.iter().map(|place| path_in(&state.volume, place)).collect::<Outcome<Vec<_>>>()?;
    let known = state.definition.as_ref().map_or(&[][..], Service::units);
    let paths = |typed: &[String]| {
        typed.iter().map(|lun| units::path_of(&state.volume, known, lun)).collect::<Outcome<Vec<_>>>()
    };
    let removed = paths(&arguments.remove)?;
    let masks = [(paths(&arguments.mask)?, &arguments.choices.visible_to[..]), (paths(&arguments.unmask)?, &[])];
    in_volume(context, &state.volume, async |client| {
        let (file, doing) = (ServiceFile::new(client, state.file), format!("change the service {name}"));
        let writing = Writing::begin(client).await.doing(&doing)?;
        surroundings.refresh(client, Some(name)).await?;
        let before = file.definition().await.doing(&doing)?;
        let (mut changed, mut notes) = (before.clone(), Vec::new());
        arguments.apply(&mut changed).map_err(Failure::input)?;
        if let Protocol::Iscsi { units, .. } = &mut changed.protocol {
            if let Some(path) = added.iter().find(|path| removed.contains(path)) {
                let path = path.escape_debug();
                return Err(Failure::input(format!(
                    "the service has {path} already: --remove it first, and then --add it"
                )));
            }
            let mut history = writing.history(name).await.doing(&doing)?;
            history.record(units);
            for path in &removed {
                units.remove(position_of(units, path, name)?);
            }
            let present: Vec<_> =
                added.iter().filter_map(|path| units.iter().find(|it| it.path == *path).cloned()).collect();
            if present.is_empty() || present.len() < added.len() || !arguments.choices.are_those_of(&present) {
                notes = arguments.choices.add(client, units, &history, &surroundings.others, &added).await?;
            }
            if let Some(former) = units.iter().find_map(|unit| history.displaced_by(unit))
                && state.connected_clients.is_some_and(|count| count > 0)
                && !arguments.force
            {
                return Err(Failure::input(format!(
                    "{name} is unchanged, because connected hosts may still have {} as LUN {}, and would write to the new disk: remove that device on each host, and add --force",
                    former.path.escape_debug(),
                    former.lun.0
                )));
            }
            for (path, initiators) in
                masks.iter().flat_map(|(paths, names)| paths.iter().map(move |path| (path, names)))
            {
                let at = position_of(units, path, name)?;
                units[at].initiators = initiators.to_vec();
            }
        }
        surroundings.check(name, &state.volume, &changed)?;
        if changed != before {
            let needs_trial = !arguments.force && changed.without_units() != before.without_units();
            if let Some(owner) = state.owner_session.filter(|_| needs_trial)
                && let Some(why) = proposal::obstacle(&file, owner, &changed).await.doing(&doing)?
            {
                return Err(Failure::input(format!(
                    "{name} is unchanged, because {why}; --force changes it all the same"
                )));
            }
            writing.change(name, &file, &before, &changed).await.doing(&doing)?;
            let what = differences(&before, &changed).join("; ");
            record_change(client, format!("the gateway service {name} is changed: {what}")).await;
            if let Some(owner) = state.owner_session
                && proposal::until_applied(&file, owner, &changed).await != Ok(true)
            {
                notes.push(format!("the owner has not applied the change yet: see `weft gateway status {name}`"));
            }
        }
        let is_accepted = arguments.accept && file.read::<Restored>().await.doing(&doing)?.is_some();
        if is_accepted {
            file.remove(Restored::ATTRIBUTE).await.doing(&doing)?;
            record_change(client, format!("the restored settings of the gateway service {name} are accepted")).await;
        }
        context.note_change(changed != before || is_accepted);
        for path in &removed {
            if until_released(client, path).await == Ok(false) {
                notes.push(format!(
                    "the owner still has {} open: see `weft gateway status {name}`",
                    path.escape_debug()
                ));
            }
        }
        units::warn(&notes);
        if !added.is_empty() {
            surroundings.warn_of_overlap(name, &state.volume, &changed);
        }
        Ok(())
    })?;
    // The gateways report a service as held back until they have read the acceptance.
    let until = std::time::Instant::now() + ACCEPTANCE_PATIENCE;
    while arguments.accept && !service(&admin, name)?.troubles.is_empty() && std::time::Instant::now() < until {
        std::thread::sleep(ACCEPTANCE_PATIENCE / 20);
    }
    show::details(context, &service(&admin, name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_stays_keeps_its_portal_group() {
        let [a, b, c] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        assert_eq!(in_former_order(&[a], vec![b, a]), [a, b]);
        assert_eq!(in_former_order(&[a, b], vec![b, c]), [c, b]);
        assert_eq!(in_former_order(&[a, b], vec![b]), [b]);
    }
}
