//! `weft cluster recover --dir` with `--gone` or `--backup`: a cluster that lost most of its voters, or their metadata, goes on from what one
//! node knows or from what was saved (decision 0046).
//!
//! Responsible for: who is meant, and saying what is given up. Guarantees: nothing is given up while a cluster answers. Must not know: how a
//! node's metadata are made those of the cluster.

use super::{Consent, Context, Decision, node};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};
use weft_admin::{Admin, identity};
use weft_command::{Failure, Outcome, units};
use weft_node::disk_copies::LaterCopies;
use weft_node::place::Place;
use weft_node::survivor::{self, Basis, Known};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_types::NodeId;
use weft_types::map::NodeState;

/// For an answer of the cluster that is believed to be gone.
const LOOK: Duration = Duration::from_secs(3);
/// Longer than busy boxes take to elect a leader.
const ELECTION: Duration = Duration::from_secs(10);
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// # Errors
/// When the node runs or there are no good metadata, enough voters are left, the cluster answers, or without consent.
pub fn run(context: Context<'_>, directory: &Path, basis: Basis<'_>, gone: &[String], consent: Consent) -> Outcome {
    let place = Place::open(directory, None).map_err(|error| Failure::input(error.to_string()))?;
    let mut chosen = Ok(None);
    let outcome = survivor::go_on(&place, basis, |known| {
        chosen = choose(context, &place, known, basis, gone, consent);
        chosen.as_ref().ok().cloned().flatten()
    });
    let outcome = outcome.map_err(|error| Failure::failed(error.to_string()))?;
    chosen?;
    let survivor::Outcome::GoesOn { former } = outcome else { return Ok(()) };
    context.audience.show(&former, |former| {
        let mut said = format!(
            "the cluster is recovered from this node: start this node with {}, then the other \
             remaining nodes, and remount every mount. Writes block until there are enough replicas: add nodes, or \
             give volumes fewer replicas",
            crate::locate::start_command(directory)
        );
        if matches!(basis, Basis::Saved(_)) {
            said += ". On every other node, even a healthy one, delete the node's directory `raft`: nodes that keep \
                 the old metadata could form a cluster without this one. Once this node runs, `weft cluster recover \
                 --dir` on each of them restores their metadata";
        }
        said += ". A volume can be mounted when it has been checked against the disks, which the cluster does \
             automatically: `weft cluster check` then names the files that were repaired or are blocked";
        if let Some(former) = former {
            said += &format!(". The former metadata are in {}: delete them when all is well", former.display());
        }
        said
    })
}

/// Who leads the cluster, should it go on.
fn leader(place: &Place) -> Outcome<Option<NodeId>> {
    let admin = Admin::connect_as(&identity::of_node(place)?, LOOK)?;
    Ok(elected_within(ELECTION, || {
        let status = admin.status().ok()?;
        // The box that answers may be the one that is cut off from the others.
        status.leader.or_else(|| {
            admin.ask_live_of(&status, &AdminRequest::ClusterStatus).into_iter().find_map(|answer| match answer.reply {
                Ok(AdminReply::Cluster(status)) => status.leader,
                _ => None,
            })
        })
    }))
}

/// Boxes that are about to elect a leader say that nobody leads, or point to a dead one, which looks like no answer. Only time tells them from
/// a cluster that is gone.
fn elected_within(patience: Duration, mut ask: impl FnMut() -> Option<NodeId>) -> Option<NodeId> {
    let began = Instant::now();
    loop {
        let leader = ask();
        if leader.is_some() || began.elapsed() >= patience {
            return leader;
        }
        std::thread::sleep(ASK_AGAIN);
    }
}

/// Who is gone; `None` when somebody only looks.
fn choose(
    context: Context<'_>,
    place: &Place,
    known: &Known,
    basis: Basis<'_>,
    gone: &[String],
    consent: Consent,
) -> Outcome<Option<BTreeSet<NodeId>>> {
    let mut nodes = Vec::new();
    for text in gone {
        let meant = node::meant(&known.nodes, text)?;
        if meant.id == known.node {
            return Err(Failure::input(format!(
                "{} is the node of this directory, from which the cluster is to be recovered",
                meant.name
            )));
        }
        nodes.push(meant);
    }
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    let last = known.last_event.as_ref().map_or_else(
        || "nothing".to_owned(),
        |event| format!("\"{}\" at {} UTC", event.what, units::utc(event.at_seconds)),
    );
    let given_up = match (basis, names.is_empty()) {
        (_, false) => format!("gives up {} permanently and", names.join(", ")),
        (Basis::Saved(_), true) => "gives up the metadata of every node and".to_owned(),
        (Basis::OwnStore, true) => "removes no node and".to_owned(),
    };
    let knows = if basis == Basis::OwnStore { "it" } else { "the backup" };
    let mut what = format!(
        "{given_up} makes this node the only voter. The last event that {knows} knows of is {last}: what other nodes \
         acknowledged since is lost"
    );
    what += ", except for what the check afterwards finds on the disks";
    let warnings = warnings(place, known, basis);
    for warning in &warnings {
        what += &format!(". {warning}");
    }
    if !names.is_empty() {
        what += ". Never start the removed nodes again, not even to inspect them: they would continue as a second \
             copy of the old cluster";
    }
    if consent.dry_run {
        check_no_leader(place, known)?;
    }
    if consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(None);
    }
    check_no_leader(place, known)?;
    for warning in &warnings {
        crate::output::tell(warning);
    }
    Ok(Some(nodes.iter().map(|node| node.id).collect()))
}

fn check_no_leader(place: &Place, known: &Known) -> Outcome {
    if known.has_lost_identity {
        return Ok(());
    }
    // The state is being read on a runtime, on which nobody may wait for another one.
    let asked = std::thread::scope(|scope| scope.spawn(|| leader(place)).join());
    let leader =
        asked.map_err(|_| Failure::failed("the thread that looks for the metadata leader panicked".to_owned()))??;
    let Some(leader) = leader else { return Ok(()) };
    Err(Failure::failed(format!("node {leader} leads the cluster, so no recovery is needed: nothing was changed")))
}

fn warnings(place: &Place, known: &Known, basis: Basis<'_>) -> Vec<String> {
    let Basis::Saved(path) = basis else { return Vec::new() };
    let LaterCopies { newer, recovered } = LaterCopies::than(path, place.disks());
    let newer = newer.map(|newer| format!("{} is a newer copy, and a recovery from it loses less", newer.display()));
    let recovered = recovered.map(|copy| {
        format!(
            "{} was saved after another recovery: it has the changes since then, and lacks what that recovery has lost",
            copy.display()
        )
    });
    let no_map = "No disk of this node has a saved map: unless another node has one, the data of volumes that were made after the \
                  backup are deleted, and identities that were revoked after it work again";
    let others = known.nodes.iter().filter(|node| node.id != known.node && node.state != NodeState::Removed);
    let others: Vec<&str> = others.map(|node| node.name.as_str()).collect();
    let new_authority = "The key of the certificate authority is lost with that identity, so the cluster gets a new one, and every host has to join again";
    let new_identity = known.has_lost_identity.then(|| {
        let made = "This directory has no identity, so the node of its disks gets a new one; `weft cluster admin` then makes an administrator's";
        if others.is_empty() {
            return made.to_owned();
        }
        format!("{made}. It cannot ask whether {} still run: make sure that they do not", others.join(", "))
    });
    newer
        .into_iter()
        .chain(recovered)
        .chain((!known.has_saved_map).then(|| no_map.to_owned()))
        .chain(new_identity)
        .chain(known.has_new_authority.then(|| new_authority.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boxes_that_elect_a_leader_are_not_taken_for_gone() {
        let mut answers = [None, None, Some(NodeId(2))].into_iter();
        let patience = weft_types::time_limits::patience(ELECTION);
        assert_eq!(elected_within(patience, || answers.next().unwrap()), Some(NodeId(2)));
        let began = Instant::now();
        assert_eq!(elected_within(2 * ASK_AGAIN, || None), None);
        assert!(began.elapsed() >= 2 * ASK_AGAIN);
    }
}
