//! `weft cluster admin`: an administrator's identity for whoever is root on a node.

use super::Context;
use crate::locate::{self, NODE_DIRECTORY, SYSTEM_DIRECTORY};
use clap::Args;
use std::path::{Path, PathBuf};
use weft_admin::identity::{self, has_client_role, has_identity};
use weft_admin::{Admin, PATIENCE, unexpected};
use weft_client::Identity;
use weft_command::{Failure, Outcome};
use weft_dev::ADMIN_DIRECTORY;
use weft_node::place::Place;
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_transport::ca::MemberKey;
use weft_transport::identity::PeerName;
use weft_types::ClusterId;

#[derive(Args)]
pub struct AdministratorArguments {
    /// Directory of a node of the cluster on this machine
    #[arg(long, default_value = NODE_DIRECTORY)]
    dir: PathBuf,
    /// Directory for the new identity; if it holds a client's, that stays for mounts and gateways, and the new one goes into its
    /// subdirectory `admin`
    #[arg(long, default_value = SYSTEM_DIRECTORY)]
    admin: PathBuf,
    /// Name of the administrator [default: that of the node]
    #[arg(long)]
    name: Option<String>,
}

/// A client's identity is never replaced: its mounts would take up the new key, and lose their sessions and their restrictions.
fn place_for(wanted: &Path, cluster: ClusterId) -> PathBuf {
    let is_host = Identity::load(wanted).is_ok_and(|there| has_client_role(&there) && there.cluster == cluster);
    if is_host { wanted.join(ADMIN_DIRECTORY) } else { wanted.to_owned() }
}

/// The administrator that an earlier run has made there, if that still works.
fn existing(place: &Path, cluster: ClusterId, name: Option<&str>) -> Outcome<String> {
    let is_wanted = |there: &Identity| {
        let is_named = name.is_none_or(|name| there.credentials.identity().member() == format!("admin-{name}"));
        there.cluster == cluster && !has_client_role(there) && is_named
    };
    let works = |there: &Identity| Admin::connect_as(there, PATIENCE).and_then(|admin| admin.volumes()).is_ok();
    let there = Identity::load(place).ok().filter(is_wanted).filter(works);
    there.map(|there| there.credentials.identity().member()).ok_or_else(|| {
        Failure::input(format!("{} holds an identity already: name another directory with --admin", place.display()))
    })
}

fn show(context: Context<'_>, member: &str, (wanted, target): (&Path, &Path)) -> Outcome {
    context.audience.show(&serde_json::json!({ "member": member }), |_| {
        let beside = locate::administrator_beside(wanted)
            .map(|_| format!("; mounts and gateways keep the client's in {}", wanted.display()));
        let (target, beside) = (target.display(), beside.unwrap_or_default());
        format!("{member} administers the cluster from this machine, with the identity in {target}{beside}")
    })
}

/// # Errors
/// When there is no node, an identity is there already, or the cluster refuses.
pub fn run(context: Context<'_>, arguments: &AdministratorArguments) -> Outcome {
    let AdministratorArguments { dir, admin: wanted, name } = arguments;
    let wrong = |error: &dyn std::fmt::Display| Failure::input(error.to_string());
    let place = Place::open(dir, None).map_err(|error| wrong(&error))?;
    let as_node = identity::of_node(&place)?;
    let target = &place_for(wanted, as_node.cluster);
    if has_identity(target) {
        let member = existing(target, as_node.cluster, name.as_deref())?;
        context.note_change(false);
        return show(context, &member, (wanted, target));
    }
    let of_node = || PeerName::from_host(&weft_node::readdress::name_of(&place)).as_str().to_owned();
    let name = name.clone().unwrap_or_else(of_node);

    let key = MemberKey::generate().map_err(|error| wrong(&error))?;
    let signing_request = key.signing_request().map_err(|error| wrong(&error))?;
    let request = AdminRequest::AddAdministrator { name, signing_request };
    let reply = Admin::connect_as(&as_node, PATIENCE)?.ask(request, "make an administrator")?;
    let AdminReply::Certificate { certificate, authorities } = reply else { return Err(unexpected(&reply)) };
    let authorities: Vec<&[u8]> = authorities.iter().map(Vec::as_slice).collect();
    let credentials = key.into_credentials(&certificate, &authorities).map_err(|error| wrong(&error))?;
    let member = credentials.identity().member();
    Identity { credentials, ..as_node }.save(target).map_err(|error| wrong(&error))?;
    context.note_change(true);
    show(context, &member, (wanted, target))
}
