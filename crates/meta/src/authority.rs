//! The cluster's certificate authority, and its exchange for another one while everything runs (decision 0043).
//!
//! Guarantees: two authorities are trusted only while one takes the other's place; the first in the list signs; the key of the former one
//! is forgotten as soon as it signs no more. Must not know: who has which certificate.

use crate::codec::{decode, encode, fetch};
use crate::command::CommandReply;
use crate::keys;
use crate::records::{ClusterRecord, OtherAuthority};
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use serde::{Deserialize, Serialize};
use weft_types::{ErrorKind, EventKind, NodeId};

/// Certificates in DER of those that are trusted. The first issues new ones.
///
/// # Errors
/// When the state cannot be read.
pub fn trusted(view: &dyn View) -> Result<Vec<Vec<u8>>, StateError> {
    let cluster: Option<ClusterRecord> = fetch(view, keys::CLUSTER)?;
    let other: Option<OtherAuthority> = fetch(view, keys::OTHER_AUTHORITY)?;
    Ok(cluster.map(|c| c.authority_certificate).into_iter().chain(other.map(|o| o.certificate)).collect())
}

/// An authority that signs, or is about to. Both are in DER, and the key is empty in the copies on data disks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Signer {
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

/// The one that signs, then the one that was announced.
///
/// # Errors
/// When the state cannot be read.
pub fn signers(view: &dyn View) -> Result<Vec<Signer>, StateError> {
    let cluster: Option<ClusterRecord> = fetch(view, keys::CLUSTER)?;
    let other: Option<OtherAuthority> = fetch(view, keys::OTHER_AUTHORITY)?;
    let first = cluster.map(|it| Signer { certificate: it.authority_certificate, key: it.authority_key });
    let next = other.and_then(|it| Some(Signer { key: it.key?, certificate: it.certificate }));
    Ok(first.into_iter().chain(next).collect())
}

/// The value of a record of the state without the private key in it. `None` if it has none.
#[must_use]
pub fn without_private_key(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    if key == keys::CLUSTER {
        let record = decode::<ClusterRecord>(key, value).ok().filter(|it| !it.authority_key.is_empty())?;
        return encode(&ClusterRecord { authority_key: Vec::new(), ..record }).ok();
    }
    let other = (key == keys::OTHER_AUTHORITY).then(|| decode::<OtherAuthority>(key, value).ok())??;
    let has_key = other.key.as_ref().is_some_and(|key| !key.is_empty());
    has_key.then(|| encode(&OtherAuthority { key: Some(Vec::new()), ..other }).ok())?
}

/// For a recovery: gives the metadata back their keys, or a new authority. A former authority stays trusted only beside the old one.
pub(crate) fn restore(txn: &mut Txn<'_>, signer: &Signer, announced: Option<&Signer>) -> Result<(), Fault> {
    let cluster: ClusterRecord = txn.require(keys::CLUSTER)?;
    let is_new = cluster.authority_certificate != signer.certificate;
    let (authority_certificate, authority_key) = (signer.certificate.clone(), signer.key.clone());
    txn.put(keys::CLUSTER.to_vec(), &ClusterRecord { authority_certificate, authority_key, ..cluster })?;
    match announced.cloned() {
        Some(Signer { certificate, key }) => {
            txn.put(keys::OTHER_AUTHORITY.to_vec(), &OtherAuthority { certificate, key: Some(key) })?;
        }
        None if is_new || exchange(txn)? == Exchange::Announced => txn.remove(keys::OTHER_AUTHORITY.to_vec()),
        None => {}
    }
    Ok(())
}

/// How far an exchange is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exchange {
    None,
    /// Everybody learns to trust the new one, which signs nothing yet.
    Announced,
    /// Everybody gets a certificate of the new one.
    Signing,
}

/// # Errors
/// When the state cannot be read.
pub fn exchange(view: &dyn View) -> Result<Exchange, StateError> {
    Ok(match fetch::<OtherAuthority>(view, keys::OTHER_AUTHORITY)? {
        None => Exchange::None,
        Some(OtherAuthority { key: Some(_), .. }) => Exchange::Announced,
        Some(OtherAuthority { key: None, .. }) => Exchange::Signing,
    })
}

pub(crate) fn announce(txn: &mut Txn<'_>, certificate: &[u8], key: &[u8]) -> Result<CommandReply, Fault> {
    if exchange(txn)? == Exchange::None {
        let other = OtherAuthority { certificate: certificate.to_vec(), key: Some(key.to_vec()) };
        txn.put(keys::OTHER_AUTHORITY.to_vec(), &other)?;
        crate::identities::note_keyless(txn)?;
        txn.touch_map()?;
        txn.record_event(
            NodeId(0),
            EventKind::CaRotationBegan,
            "the cluster changes to another certificate authority".to_owned(),
        )?;
    }
    Ok(CommandReply::Done)
}

/// The new one signs from now on.
pub(crate) fn turn(txn: &mut Txn<'_>) -> Result<CommandReply, Fault> {
    let other: Option<OtherAuthority> = txn.fetch(keys::OTHER_AUTHORITY)?;
    let Some(OtherAuthority { certificate, key: Some(key) }) = other else { return Ok(CommandReply::Done) };
    let mut cluster: ClusterRecord = txn.require(keys::CLUSTER)?;
    let former = std::mem::replace(&mut cluster.authority_certificate, certificate);
    cluster.authority_key = key;
    txn.put(keys::CLUSTER.to_vec(), &cluster)?;
    txn.put(keys::OTHER_AUTHORITY.to_vec(), &OtherAuthority { certificate: former, key: None })?;
    txn.touch_map()?;
    Ok(CommandReply::Done)
}

/// What the former one signed opens nothing any more.
pub(crate) fn end(txn: &mut Txn<'_>) -> Result<CommandReply, Fault> {
    if exchange(txn)? != Exchange::Signing {
        return Err(ErrorKind::Invalid("no certificate authority has been replaced".to_owned()).into());
    }
    txn.remove(keys::OTHER_AUTHORITY.to_vec());
    crate::identities::forget_keyless(txn)?;
    txn.touch_map()?;
    txn.record_event(
        NodeId(0),
        EventKind::CaRotationEnded,
        "the former certificate authority is no longer accepted".to_owned(),
    )?;
    Ok(CommandReply::Done)
}
