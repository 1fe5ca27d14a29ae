//! `weft node info`, and what the listings show of the settings that only a node knows: its journals and its replication address.

use super::{Context, node, status_to_list};
use crate::output::pairs;
use serde::Serialize;
use std::collections::BTreeMap;
use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome, units};
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus};
use weft_proto::programs::{JournalPlace, NodeDescription};
use weft_types::{DiskId, NodeId};

/// Of the live nodes that answer and whose release can describe itself.
pub struct Descriptions(BTreeMap<NodeId, NodeDescription>);

impl Descriptions {
    pub fn ask(admin: &Admin, status: &ClusterStatus) -> Self {
        let answers = if status.leader.is_some() && !admin.is_client() {
            admin.ask_while_live(status.clone(), &AdminRequest::Describe).1
        } else {
            Vec::new()
        };
        let described = answers.into_iter().filter_map(|answer| match answer.reply {
            Ok(AdminReply::Description(description)) => Some((answer.node, *description)),
            _ => None,
        });
        Self(described.collect())
    }

    pub fn of(&self, node: NodeId) -> Option<&NodeDescription> {
        self.0.get(&node)
    }

    pub fn journal_of(&self, disk: DiskId) -> Option<&JournalPlace> {
        self.0.values().flat_map(|description| &description.journals).find(|journal| journal.disk == disk)
    }

    pub fn replication_cell(&self, node: NodeId) -> String {
        match self.of(node) {
            Some(description) => {
                description.replication_address.map_or("none".to_owned(), |address| address.to_string())
            }
            None => "unknown".to_owned(),
        }
    }

    pub fn has_replication_network(&self) -> bool {
        self.0.values().any(|description| description.replication_address.is_some())
    }
}

#[derive(Serialize)]
struct Info {
    id: NodeId,
    name: String,
    host: String,
    directory: String,
    program: String,
    address: String,
    replication_address: Option<std::net::IpAddr>,
    failure_domain: Vec<String>,
    journals: Vec<JournalPlace>,
    settings: BTreeMap<String, String>,
}

/// # Errors
/// When the node does not answer, or its release cannot describe itself.
pub fn run(context: Context<'_>, text: &str) -> Outcome {
    let admin = context.connect()?;
    admin.require_administrator("read the settings of a node")?;
    let status = status_to_list(&admin)?;
    let node = node::meant(&status.map.nodes, text)?;
    let description = match admin.ask_node(node, AdminRequest::Describe) {
        Ok(AdminReply::Description(description)) => *description,
        Ok(other) => return Err(unexpected(&other)),
        Err(why) => return Err(Failure::failed(format!("could not ask {} for its settings: {why}", node.name))),
    };
    // These count only when a node joins, or change while it runs.
    let is_current = |(key, _): &(&str, &str)| !["name", "failure_domain", "disks"].contains(key);
    let settings = description.settings.lines().filter_map(|line| line.split_once(" = ")).filter(is_current);
    let info = Info {
        id: node.id,
        name: node.name.clone(),
        program: description.program.to_string(),
        address: node.control_address.to_string(),
        replication_address: description.replication_address,
        failure_domain: node.failure_domain.clone(),
        settings: settings.map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned())).collect(),
        host: description.host,
        directory: description.directory,
        journals: description.journals,
    };
    context.audience.show(&info, describe)
}

fn describe(info: &Info) -> String {
    let or_none = |text: String| if text.is_empty() { "none".to_owned() } else { text };
    let mut rows = vec![
        ("node", format!("{} ({})", info.name, info.id)),
        ("host", info.host.clone()),
        ("directory", info.directory.clone()),
        ("program", info.program.clone()),
        ("address", info.address.clone()),
        ("replication address", or_none(info.replication_address.iter().map(ToString::to_string).collect())),
        ("failure domain", or_none(info.failure_domain.join("/"))),
    ];
    rows.extend(info.journals.iter().map(|journal| {
        let (size, place) =
            (units::bytes(journal.size_bytes), journal.directory.as_deref().unwrap_or("its own directory"));
        ("journal", format!("of disk {:.8}: {size} in {place}", journal.disk.to_string()))
    }));
    rows.extend(info.settings.iter().map(|(key, value)| (key.as_str(), value.clone())));
    pairs(&rows.into_iter().map(|(name, value)| (name, value.replace(char::is_control, "?"))).collect::<Vec<_>>())
}
