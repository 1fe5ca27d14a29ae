//! What a command says when its identity is only a client's: what it cannot see, and what to type instead.

use crate::locate;
use std::path::Path;
use weft_admin::identity::ADMINISTER_ON_A_NODE;
use weft_types::ErrorKind;

/// How the nodes of every release word a refusal for lack of rights.
const REFUSALS: [&str; 2] = [weft_admin::NEEDS_ADMINISTRATOR, " is not for volume "];
/// Stands in a table for what a client's identity cannot see.
pub const UNKNOWN: &str = "unknown";

/// `cluster` is `--cluster`, or the directory that was found.
fn remedy(cluster: Option<&Path>) -> &'static str {
    // The node's identity opens no volume, so it cannot stand in for the client's there.
    if locate::identity_directory(cluster).is_ok_and(|identity| locate::node_beside(&identity).is_some()) {
        "run `weft cluster admin` once, which gives this node's commands an administrator's identity"
    } else {
        ADMINISTER_ON_A_NODE
    }
}

/// Appends what to type to a message that holds a refusal for lack of rights.
#[must_use]
pub fn advised(message: &str, cluster: Option<&Path>) -> String {
    let condition = if REFUSALS.iter().any(|refusal| message.contains(refusal)) {
        ""
    } else if message.contains(&ErrorKind::NotPermitted.to_string()) && is_client(cluster) {
        // A protected snapshot is refused in the same words.
        "if this client's token allows only reading, "
    } else {
        return message.to_owned();
    };
    let remedy = remedy(cluster);
    if message.contains(remedy) { message.to_owned() } else { format!("{message}; {condition}{remedy}") }
}

fn is_client(cluster: Option<&Path>) -> bool {
    locate::identity_directory(cluster).is_ok_and(|found| weft_admin::identity::is_client(&found))
}

/// `what` completes "a client's identity cannot see ...".
pub fn say_unseen(cluster: Option<&Path>, what: &str) {
    eprintln!("weft: a client's identity cannot see {what}; {}", remedy(cluster));
}

/// For a listing over all volumes. A client is not told whether there are others than its own.
pub fn say_only_own_volumes(cluster: Option<&Path>) {
    say_unseen(cluster, "the volumes that its token excludes, so this list may be incomplete");
}

/// The same, for a listing that is made through sessions. `only` is the volume that was named.
pub fn say_if_only_own_volumes(cluster: Option<&Path>, only: Option<&str>) {
    if only.is_none() && is_client(cluster) {
        say_only_own_volumes(cluster);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_for_lack_of_rights_gets_advice_and_only_once() {
        let advise = |message: &str| advised(message, Some(Path::new("/no/identity")));
        let refusal = advise("could not list the tokens: this needs the administrator's identity");
        assert!(refusal.ends_with(ADMINISTER_ON_A_NODE), "{refusal}");
        assert_eq!(advise(&refusal), refusal);
        assert_eq!(advise("there is no node `box9`"), "there is no node `box9`");
    }
}
