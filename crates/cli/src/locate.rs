//! Where the cluster is: the directory that holds the identity with which this command speaks to it.
//!
//! Order: `--cluster`, `$WEFT_CLUSTER` (clap reads it), `./weft-data` of `weft dev`, `/etc/weft`.

use std::path::{Path, PathBuf};
use weft_admin::identity::{self, has_identity};
use weft_client::identity::CLUSTER_FILE;
use weft_command::{Failure, Outcome};
use weft_dev::ADMIN_DIRECTORY;

const DEV_DIRECTORY: &str = "weft-data";
const SYSTEM_DIRECTORY: &str = "/etc/weft";
/// Where an identity is looked for when none is named, in this order.
const PLACES: [&str; 2] = [DEV_DIRECTORY, SYSTEM_DIRECTORY];

/// The identity directory to use.
///
/// # Errors
/// When none of the places holds an identity; names them.
pub fn identity_directory(given: Option<&Path>) -> Outcome<PathBuf> {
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
        eprintln!(
            "weft: using the cluster of ./{DEV_DIRECTORY}; there is one in {SYSTEM_DIRECTORY} too (choose with \
             --cluster)"
        );
    }
    PLACES.iter().find_map(|place| identity_in(Path::new(place))).ok_or_else(|| {
        if let Some(place) = PLACES.iter().map(Path::new).find(|place| is_closed(place)) {
            return closed(place);
        }
        Failure::input(format!(
            "no cluster found in ./{DEV_DIRECTORY} or {SYSTEM_DIRECTORY}: start one with `weft dev`, or name its identity \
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
