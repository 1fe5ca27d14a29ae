//! `weft node set --failure-domain`: moves a node to another failure domain.

use super::{Context, node};
use clap::Args;
use weft_admin::unexpected;
use weft_command::Outcome;
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_types::map::NodeRecord;

#[derive(Args)]
pub struct SetArguments {
    /// Name or number of the node
    node: String,
    /// Failure domain of the node, outermost first, for example rack-2/chassis-7. An empty value removes it
    #[arg(long, value_name = "DOMAIN")]
    failure_domain: String,
}

/// # Errors
/// When there is no such node, a label is not valid, or the cluster has yet to finish an upgrade.
pub fn set(context: Context<'_>, arguments: &SetArguments) -> Outcome {
    let admin = context.connect()?;
    let map = admin.leader_status()?.map;
    let node = node::meant(&map.nodes, &arguments.node)?;
    let (name, text) = (&node.name, arguments.failure_domain.as_str());
    let failure_domain: Vec<String> = match text {
        "" => Vec::new(),
        labels => labels.split('/').map(str::to_owned).collect(),
    };
    let request = AdminRequest::SetFailureDomain { node: node.id, failure_domain: failure_domain.clone() };
    match admin.ask(request, &format!("change the failure domain of {name}"))? {
        AdminReply::Done => {}
        other => return Err(unexpected(&other)),
    }
    context.note_change(node.failure_domain != failure_domain);
    let follow = if admin.placement(Vec::new())?.automatic {
        "voters and replicas follow"
    } else {
        "voters follow, and replicas when balancing is on again"
    };
    context.audience.show(&NodeRecord { failure_domain, ..node.clone() }, |_| match text {
        "" => format!("{name} has no failure domain; {follow}"),
        _ => format!("{name} is in failure domain {text}; {follow}"),
    })
}
