//! Makes the identity of a node anew from its data disks, when its system disk is gone with every copy of `identity/`.
//!
//! Guarantees: the node keeps its number, so its replicas stay its own; its former keys open nothing afterwards. Must not know: when the
//! identity is saved.

use crate::disk_copies::SavedMetadata;
use crate::identity::NodeIdentity;
use crate::place::Place;
use std::path::{Path, PathBuf};
use weft_meta::{Command, StateError, View, authority, read};
use weft_store::RealDisk;
use weft_transport::ca::{Authority, MemberKey};
use weft_transport::{Credentials, PeerIdentity};

/// Who the node was, by its disks and the saved metadata.
pub(crate) fn of_disks(place: &Place, saved: &Path) -> Result<NodeIdentity, String> {
    let disks: Vec<PathBuf> = place.disks().collect();
    let of_disk = |path: &PathBuf| weft_store::identity_of(&RealDisk::new(path).ok()?).ok();
    let found: Vec<_> = disks.iter().filter_map(of_disk).collect();
    let Some(first) = found.first() else {
        return Err(format!(
            "{} holds no node, and no data disk is where {} says: write `disks = [\"/srv/weft\"]` and `listen = \"ADDRESS\"` there",
            place.layout.directory().display(),
            place.config_file.display()
        ));
    };
    if found.iter().any(|other| (other.cluster, other.node) != (first.cluster, first.node)) {
        return Err(format!("the disks in {} are of different nodes: name those of one", place.config_file.display()));
    }
    let metadata = SavedMetadata::read(&disks, Some(saved), Some(first.cluster))?;
    let known = metadata.map.iter().flat_map(|map| &map.nodes).find(|node| node.id == first.node);
    Ok(NodeIdentity {
        cluster: first.cluster,
        node: first.node,
        incarnation: known.map(|node| node.incarnation).unwrap_or_default(),
        control_addresses: vec![place.config.control_address()],
    })
}

/// New credentials, and the commands that put their key in the place of the lost ones.
pub(crate) fn issue(view: &dyn View, identity: &NodeIdentity) -> Result<(Credentials, Vec<Command>), String> {
    let unreadable = |error: StateError| error.to_string();
    let cluster = read::cluster(view).map_err(unreadable)?.ok_or("the metadata have no certificate authority")?;
    let (trusted, peer) =
        (authority::trusted(view).map_err(unreadable)?, PeerIdentity::node(cluster.id, identity.node));
    let sign = || {
        let (issuer, key) = (
            Authority::load(cluster.id, &cluster.authority_certificate, &cluster.authority_key)?,
            MemberKey::generate()?,
        );
        let certificate = issuer.sign(&key.signing_request()?, &peer)?;
        key.into_credentials(&certificate, &trusted.iter().map(Vec::as_slice).collect::<Vec<_>>())
    };
    let credentials = sign().map_err(|error| format!("no certificate could be made: {error}"))?;
    let mut lost = Vec::new();
    for listed in read::cluster_map(view, None).map_err(unreadable)?.listed.iter().flat_map(|member| &member.keys) {
        if read::member_of(view, listed.key).map_err(unreadable)? == Some(peer.member()) {
            lost.push(listed.key);
        }
    }
    let revoke = |key: &_| Command::RevokeIdentity { member: peer.member(), key: Some(*key) };
    let Some((last, others)) = lost.split_last() else { return Ok((credentials, Vec::new())) };
    // A member has only so many keys, and one of them has to vouch for the new one.
    let add = Command::AddKey { of: *last, key: credentials.key() };
    Ok((credentials, others.iter().map(revoke).chain([add, revoke(last)]).collect()))
}
