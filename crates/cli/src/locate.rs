//! Where the cluster is: the directory that holds the identity with which this command speaks to it.
//!
//! Order: `--cluster`, `$WEFT_CLUSTER` (clap reads it), `./weft-data` of `weft dev`, `/etc/weft`.
//!
//! Where that is only a client's, commands take the administrator's in its subdirectory `admin`. Without one, administrative requests
//! of a node's root go out under the node's identity, with which root could make an administrator anyway. Guarantees: mounts and
//! gateways get neither, and neither leads to another cluster than the client's.

use std::path::{Path, PathBuf};
use std::time::Duration;
use weft_admin::identity::{self, has_client_role, has_identity};
use weft_admin::{Admin, PATIENCE};
use weft_client::Identity;
use weft_client::identity::CLUSTER_FILE;
use weft_command::{Failure, Outcome};
use weft_dev::ADMIN_DIRECTORY;
use weft_node::layout::NodeLayout;

const DEV_DIRECTORY: &str = "weft-data";
pub const SYSTEM_DIRECTORY: &str = "/etc/weft";
pub const NODE_DIRECTORY: &str = "/var/lib/weft";
/// Where an identity is looked for when none is named, in this order.
const PLACES: [&str; 2] = [DEV_DIRECTORY, SYSTEM_DIRECTORY];
/// The node's identity has waited for an answer already.
const SECOND_PATIENCE: Duration = Duration::from_secs(3);

/// Connects for administrative requests, with the most rights that this user has here.
///
/// # Errors
/// When there is no identity, or no node answers.
pub fn connect(given: Option<&Path>) -> Outcome<Admin> {
    match identity_directory(given) {
        Ok(directory) => connect_with(&directory),
        Err(_) if stands_in_for_missing(given) => Admin::connect_as_node(Path::new(NODE_DIRECTORY), PATIENCE),
        Err(failure) => Err(failure),
    }
}

/// The same, with the directory that [`identity_directory`] has found.
///
/// # Errors
/// When the identity does not read, or no node answers.
pub fn connect_with(directory: &Path) -> Outcome<Admin> {
    if let Some(node) = node_beside(directory) {
        let admin = Admin::connect_as_node(node, PATIENCE)?;
        let Err(failure) = admin.status() else { return Ok(admin) };
        // The directory of a removed node may stay on a machine that is still a host.
        if Admin::connect_with(directory, SECOND_PATIENCE).and_then(|client| client.status()).is_err() {
            return Err(failure);
        }
        eprintln!("weft: using the client's identity, because that of the node in {NODE_DIRECTORY} fails ({failure})");
    }
    Admin::connect_with(directory, PATIENCE)
}

/// What to type to start the node in `directory`. A packaged node that is started by hand ends with the login.
#[must_use]
pub fn start_command(directory: &Path) -> String {
    let by_hand = format!("`weft node run --dir {}`", directory.display());
    if directory == Path::new(NODE_DIRECTORY) {
        format!("`systemctl start weft` (without the package, {by_hand})")
    } else {
        by_hand
    }
}

/// Whether [`connect_with`] has more than a client's identity to try.
#[must_use]
pub fn can_administer(directory: &Path) -> bool {
    !identity::is_client(directory) || node_beside(directory).is_some()
}

/// The directory of this machine's node, if `directory` is this machine's client identity for the node's cluster and this user may
/// read both. An identity that lies elsewhere was named on purpose.
#[must_use]
pub fn node_beside(directory: &Path) -> Option<&'static Path> {
    let client = is_system(directory).then(|| Identity::load(directory).ok())?.filter(has_client_role)?;
    let node = Path::new(NODE_DIRECTORY);
    (identity::of_node_in(node).ok()?.cluster == client.cluster).then_some(node)
}

fn is_system(directory: &Path) -> bool {
    let system = Path::new(SYSTEM_DIRECTORY);
    directory == system || directory.canonicalize().is_ok_and(|real| system.canonicalize().is_ok_and(|own| own == real))
}

/// A node that is no host may have no other identity.
fn stands_in_for_missing(given: Option<&Path>) -> bool {
    let places = given.map_or_else(|| PLACES.map(Path::new).to_vec(), |given| vec![given]);
    given.is_none_or(is_system)
        && !places.into_iter().any(is_closed)
        && identity::of_node_in(Path::new(NODE_DIRECTORY)).is_ok()
}

/// The identity directory of a command.
///
/// # Errors
/// When none of the places holds an identity; names them.
pub fn identity_directory(given: Option<&Path>) -> Outcome<PathBuf> {
    let directory = host_identity(given)?;
    Ok(administrator_beside(&directory).unwrap_or(directory))
}

/// The identity that `weft cluster admin` has added to a client's.
#[must_use]
pub fn administrator_beside(directory: &Path) -> Option<PathBuf> {
    let admin = directory.join(ADMIN_DIRECTORY);
    let (added, client) = (Identity::load(&admin).ok()?, Identity::load(directory).ok()?);
    (has_client_role(&client) && !has_client_role(&added) && added.cluster == client.cluster).then_some(admin)
}

/// The identity directory of a mount or a gateway, which keep the restrictions of the host's token.
///
/// # Errors
/// When none of the places holds an identity; names them.
pub fn host_identity(given: Option<&Path>) -> Outcome<PathBuf> {
    find(given).map_err(|failure| {
        let node = NodeLayout::new(Path::new(NODE_DIRECTORY));
        if given.is_none() && is_closed(&node.identity()) {
            return Failure::input(format!("this user may not read the identity of the node in {NODE_DIRECTORY}: run it again with `sudo`"));
        }
        if !stands_in_for_missing(given) {
            return failure;
        }
        Failure::input(format!(
            "{SYSTEM_DIRECTORY} holds no identity, and that of this machine's node cannot open volumes: run `weft cluster \
             admin` once, or `weft client join` for a client's identity"
        ))
    })
}

fn find(given: Option<&Path>) -> Outcome<PathBuf> {
    if let Some(directory) = given {
        return identity_in(directory).ok_or_else(|| {
            if is_closed(directory) {
                return closed(directory);
            }
            Failure::input(format!(
                "{} holds no cluster identity ({}): name the directory that `weft cluster init` or `weft dev` made",
                directory.display(),
                identity::FILES.join(", ")
            ))
        });
    }
    if all_hold(&PLACES) {
        weft_command::log::line(format_args!(
            "weft: using the cluster of ./{DEV_DIRECTORY}; there is one in {SYSTEM_DIRECTORY} too (choose with \
             --cluster)"
        ));
    }
    PLACES.iter().find_map(|place| identity_in(Path::new(place))).ok_or_else(|| {
        if let Some(place) = PLACES.iter().map(Path::new).find(|place| is_closed(place)) {
            return closed(place);
        }
        Failure::input(format!(
            "no cluster found in ./{DEV_DIRECTORY} or {SYSTEM_DIRECTORY}: make one with `weft cluster deploy` or `weft dev`, or name its identity \
             directory with --cluster or $WEFT_CLUSTER"
        ))
    })
}

/// Identities are for their owner alone, so to other users it looks as if there were none.
fn is_closed(directory: &Path) -> bool {
    let files = [directory.join(CLUSTER_FILE), directory.join(ADMIN_DIRECTORY).join(CLUSTER_FILE)];
    files.iter().any(|file| file.metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied))
}

fn closed(directory: &Path) -> Failure {
    Failure::input(format!(
        "this user may not read the cluster's identity in {}: run it again with `sudo`, or name one of your own with --cluster",
        directory.display()
    ))
}

fn all_hold(places: &[&str]) -> bool {
    places.iter().all(|place| identity_in(Path::new(place)).is_some())
}

/// For what cannot be taken back: the cluster that is meant has to be clear.
///
/// # Errors
/// When none was named and there are two.
pub fn only_one(given: Option<&Path>) -> Outcome {
    if given.is_some() || !all_hold(&PLACES) {
        return Ok(());
    }
    Err(Failure::input(format!(
        "there is a cluster in ./{DEV_DIRECTORY} and one in {SYSTEM_DIRECTORY}: say which you mean with --cluster; nothing was changed"
    )))
}

fn identity_in(directory: &Path) -> Option<PathBuf> {
    [directory.to_path_buf(), directory.join(ADMIN_DIRECTORY)].into_iter().find(|place| has_identity(place))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_clusters_are_only_there_when_both_places_hold_an_identity() {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let places = [0, 1].map(|n| directories[n].path().to_str().unwrap());
        let admin = directories[0].path().join(ADMIN_DIRECTORY);
        std::fs::create_dir(&admin).unwrap();
        for directory in [&admin, directories[1].path()] {
            assert!(!all_hold(&places));
            identity::FILES.iter().for_each(|file| std::fs::write(directory.join(file), b"").unwrap());
        }
        assert!(all_hold(&places));
        assert!(only_one(Some(&admin)).is_ok(), "the cluster was named");
    }
}
