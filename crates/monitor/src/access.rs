//! The monitor's connection to the cluster, which follows the identity that it borrows from a node.
//!
//! Guarantees: after the node got another key, certificate or list of addresses, the next look uses them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use weft_admin::{Admin, identity};
use weft_client::Identity;
use weft_command::{Failure, Outcome};
use weft_node::place::Place;
use weft_proto::control::ControlRequest;
use weft_proto::programs::Process;
use weft_transport::PeerRole;
use weft_types::{AuthorityId, KeyId, NodeId};

/// How long one question may wait for the metadata group.
const PATIENCE: Duration = Duration::from_secs(3);

/// Of which node it tells the alarms that its leader sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Beside {
    Node(NodeId),
    /// Nobody else may look: it tells all.
    Nobody,
}

/// What can change in a node's identity.
type Version = (KeyId, Vec<AuthorityId>, Vec<SocketAddr>);

/// Where the identity is. A connection stays on its thread, so another thread makes its own from this.
#[derive(Clone)]
pub(crate) enum Source {
    Identity(PathBuf),
    Node(PathBuf),
}

impl Source {
    pub(crate) fn connect(&self) -> Outcome<Admin> {
        match self {
            Self::Identity(directory) => Admin::connect_with(directory, PATIENCE),
            Self::Node(directory) => Admin::connect_as(&load(directory)?.0, PATIENCE),
        }
    }

    pub(crate) fn identity(&self) -> Outcome<Identity> {
        match self {
            Self::Identity(directory) => Identity::load(directory).map_err(|why| Failure::failed(why.to_string())),
            Self::Node(directory) => Ok(load(directory)?.0),
        }
    }
}

pub struct Access {
    admin: Admin,
    pub(crate) source: Source,
    /// The cluster shows a client its volumes and the map, and nothing of nodes, mounts, quotas or events.
    pub(crate) is_client: bool,
    beside: Beside,
    /// The node's directory. An administrator's identity renews itself.
    borrowed: Option<(PathBuf, Version)>,
}

fn load(directory: &Path) -> Outcome<(Identity, Version)> {
    let identity =
        identity::of_node(&Place::open(directory, None).map_err(|error| Failure::input(error.to_string()))?)?;
    let version =
        (identity.credentials.key(), identity.credentials.authority_ids(), identity.control_addresses.clone());
    Ok((identity, version))
}

impl Access {
    /// # Errors
    /// When the identity does not read.
    pub fn as_administrator(identity: &Path) -> Outcome<Self> {
        let source = Source::Identity(identity.to_owned());
        let is_client =
            Identity::load(identity).is_ok_and(|own| matches!(own.credentials.identity().role, PeerRole::Client(_)));
        Ok(Self { admin: source.connect()?, source, is_client, beside: Beside::Nobody, borrowed: None })
    }

    /// # Errors
    /// When the directory holds no node.
    pub fn as_node(directory: &Path) -> Outcome<Self> {
        let (identity, version) = load(directory)?;
        Ok(Self {
            admin: Admin::connect_as(&identity, PATIENCE)?,
            source: Source::Node(directory.to_owned()),
            is_client: false,
            beside: identity.credentials.identity().as_node().map_or(Beside::Nobody, Beside::Node),
            borrowed: Some((directory.to_owned(), version)),
        })
    }

    /// So that health can name a monitor that an upgrade has missed. A leader of an earlier release refuses it.
    pub(crate) fn report_program(admin: &Admin, beside: Beside, hooks: &crate::hooks::Hooks) {
        let process = match beside {
            Beside::Node(node) => Process::MonitorOf(node),
            Beside::Nobody => Process::MonitorOn(weft_client::options::host_name()),
        };
        let program = weft_transport::program::running();
        let report = ControlRequest::Report(hooks.report(process.clone()));
        let _ = admin.control(ControlRequest::Running { process, program }, "report the monitor's program");
        let _ = admin.control(report, "report the state of the alarms");
    }

    /// The connection for one look. It stays as it is while the node's directory cannot be read: the monitor has to report that node.
    pub(crate) fn refreshed(&mut self) -> (&Admin, Beside) {
        if let Some((directory, version)) = &self.borrowed
            && load(directory).is_ok_and(|(_, now)| now != *version)
            && let Ok(renewed) = Self::as_node(directory)
        {
            *self = renewed;
        }
        (&self.admin, self.beside)
    }
}
