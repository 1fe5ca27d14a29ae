//! The cluster's certificate authority, and its exchange for another one while everything runs (decision 0043).
//!
//! Guarantees: two authorities are trusted only while one takes the other's place; the first in the list signs; the key of the former one
//! is forgotten as soon as it signs no more. Must not know: who has which certificate.

use crate::codec::fetch;
use crate::command::CommandReply;
use crate::keys;
use crate::records::{ClusterRecord, OtherAuthority};
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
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
        "the former certificate authority opens nothing any more".to_owned(),
    )?;
    Ok(CommandReply::Done)
}
