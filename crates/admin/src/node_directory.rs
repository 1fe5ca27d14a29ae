//! Prepares the directory of a node on this machine: its configuration, and for the first node the cluster itself.

use std::path::Path;
use weft_client::Identity;
use weft_command::{Failure, Outcome, While};
use weft_local::files::Readers;
use weft_node::config::NodeConfig;
use weft_node::identity::{IdentityError, NodeIdentity};
use weft_node::layout::NodeLayout;
use weft_node::place::Place;
use weft_node::setup::{self, AdminIdentity};
use weft_node::volatile;

/// What a node's directory is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// Nothing of a node is there.
    None,
    /// Making a cluster or joining one was broken off; nothing there is in use.
    Unfinished,
    Member,
}

/// # Errors
/// When what is there does not read.
pub fn membership(directory: &Path) -> Outcome<Membership> {
    match NodeIdentity::load(&NodeLayout::new(directory)) {
        Ok(_) => Ok(Membership::Member),
        Err(IdentityError::Absent(_)) => Ok(Membership::None),
        Err(IdentityError::Unfinished { .. }) => Ok(Membership::Unfinished),
        Err(error) => Err(Failure::failed(error.to_string())),
    }
}

/// Makes the cluster, and the administrator's identity in `admin`.
///
/// # Errors
/// When there is something already, or it cannot be made.
pub fn initialise(place: &Place, admin: &Path) -> Outcome<NodeIdentity> {
    let save = |made: &AdminIdentity| {
        let identity = Identity {
            cluster: made.cluster,
            control_addresses: made.control_addresses.clone(),
            credentials: made.credentials.clone(),
        };
        identity.save(admin).map_err(|error| error.to_string())
    };
    setup::initialise(place, save).map_err(|error| Failure::input(error.to_string()))
}

/// Writes `node.toml`.
///
/// # Errors
/// When it cannot be written, or would put a new node or its disks into memory.
pub fn configure(directory: &Path, config: &NodeConfig) -> Outcome {
    let layout = NodeLayout::new(directory);
    let file = layout.config_file();
    if matches!(membership(directory), Ok(Membership::None)) {
        // Before the file is written: it would stand in the way of the corrected command.
        volatile::check_new_node(&Place { layout, config: config.clone(), config_file: file.clone() })
            .map_err(|error| Failure::input(format!("{error}; nothing was changed")))?;
    }
    let text = toml::to_string(config).doing(format!("write {}", file.display()))?;
    weft_local::files::make_directory(directory, Readers::Everybody)
        .and_then(|()| weft_local::files::replace(&file, text.as_bytes(), Readers::Everybody))
        .map_err(|e| Failure::input(format!("could not write {}: {e}", file.display())))
}
