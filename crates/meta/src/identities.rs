//! Members and their keys: when those were made and last heard, and which open nothing any more (decision 0042).
//!
//! Guarantees: a key that was revoked or has ended is never good again; one that its holder may still need does not end. Who has no such key, and
//! none that is limited to some volumes, stands in no list: identities that were made before there were lists go on working. Must not know:
//! certificates.

use crate::authority;
use crate::cluster::{self, owner_of};
use crate::command::{CommandReply, HeardMember, TokenHash};
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::{IdentityRecord, SessionRecord, Succession};
use crate::replay;
use crate::sessions;
use crate::txn::{Fault, Txn};
use weft_proto::admin::TokenRole;
use weft_types::access::{ListedKey, ListedMember, Rights};
use weft_types::limits::{
    KEY_LIFE_HOURS, MAX_IDENTITIES, MAX_KEYS_OF_A_MEMBER, MAX_LABEL_BYTES, REPLACED_KEY_GRACE_HOURS,
};
use weft_types::{ErrorKind, EventKind, KeyId, NodeId};

/// How the names of nodes begin.
const NODE: &str = "node-";

fn keys_of(txn: &Txn<'_>, member: &str) -> Result<Vec<IdentityRecord>, Fault> {
    let mut known: Vec<IdentityRecord> = txn.all(keys::IDENTITIES)?;
    known.retain(|identity| identity.member == member);
    Ok(known)
}

/// Nodes take only the member's known keys from now on.
fn list(txn: &mut Txn<'_>, member: &str) -> Result<(), Fault> {
    let known = keys_of(txn, member)?.into_iter().map(|known| ListedKey { key: known.key, rights: known.rights });
    let listed = ListedMember { member: owner_of(txn, member)?, keys: known.collect() };
    txn.put(keys::listed(listed.member), &listed)?;
    if !planted(Mutant::ForgetRevokedLately) {
        txn.remove_if_there(keys::forgettable(listed.member))?;
    }
    txn.touch_map()?;
    Ok(())
}

fn is_listed(txn: &Txn<'_>, member: &str) -> Result<bool, Fault> {
    Ok(txn.fetch::<ListedMember>(&keys::listed(owner_of(txn, member)?))?.is_some())
}

fn add(txn: &mut Txn<'_>, member: &str, key: KeyId, rights: Rights) -> Result<(), Fault> {
    let limited = rights != Rights::Everything;
    let heard_hour = txn.counter(keys::HOUR)?;
    txn.put(keys::identity(key), &IdentityRecord { member: member.to_owned(), key, rights, heard_hour })?;
    txn.put(keys::succession(key), &Succession { made_hour: heard_hour, next: None })?;
    if limited || is_listed(txn, member)? {
        list(txn, member)?;
    }
    Ok(())
}

/// A client has joined with a token: its key is good for what the token says.
pub(crate) fn admit(txn: &mut Txn<'_>, token: &TokenHash, member: &str, key: KeyId) -> Result<CommandReply, Fault> {
    let crowded = |count: usize| count >= MAX_IDENTITIES;
    if crowded(txn.all::<IdentityRecord>(keys::IDENTITIES)?.len()) {
        let text = format!("there are {MAX_IDENTITIES} identities: revoke those that are not needed");
        return Err(ErrorKind::Refused(text).into());
    }
    if crowded(txn.all::<ListedMember>(keys::LISTED)?.len()) {
        let remedy = if feature_level(txn)? >= replay::LONG_HISTORY {
            "`weft cluster rotate-ca` lets it forget the revoked and expired ones"
        } else {
            "revoke those that are not needed"
        };
        return Err(ErrorKind::Refused(format!("there are {MAX_IDENTITIES} identities: {remedy}")).into());
    }
    let rights = txn.fetch::<Rights>(&keys::token_rights(token))?.unwrap_or_default();
    let reply = cluster::consume_token(txn, token, TokenRole::Client)?;
    add(txn, member, key, rights)?;
    txn.record_event(NodeId(0), EventKind::ClientJoined, format!("{member} joins"))?;
    Ok(reply)
}

/// Another administrator, or another key of one.
pub(crate) fn admit_administrator(txn: &mut Txn<'_>, member: &str, key: KeyId) -> Result<CommandReply, Fault> {
    if txn.all::<IdentityRecord>(keys::IDENTITIES)?.len() >= MAX_IDENTITIES {
        let text = format!("there are {MAX_IDENTITIES} identities: revoke those that are not needed");
        return Err(ErrorKind::Refused(text).into());
    }
    if authority::exchange(txn)? != authority::Exchange::None {
        let text = "the certificate authority is being exchanged: make administrators when that is done";
        return Err(ErrorKind::Busy(text.to_owned()).into());
    }
    add(txn, member, key, Rights::Everything)?;
    txn.record_event(NodeId(0), EventKind::AdministratorAdded, format!("{member} may administer"))?;
    Ok(CommandReply::Done)
}

/// Keys that somebody used lately, and hours that are over. Those that nobody used for too long open nothing any more.
pub(crate) fn heard(txn: &mut Txn<'_>, members: &[HeardMember], hours: u64) -> Result<CommandReply, Fault> {
    let hour = txn.counter(keys::HOUR)?.saturating_add(hours);
    txn.put(keys::HOUR.to_vec(), &hour)?;
    for HeardMember { member, key } in members {
        if let Some(mut known) = txn.fetch::<IdentityRecord>(&keys::identity(*key))? {
            if known.heard_hour != hour {
                known.heard_hour = hour;
                txn.put(keys::identity(*key), &known)?;
            }
            continue;
        }
        // Nobody wrote it down when it was made: the first administrator's, or one from before there was a list. While the authority is
        // exchanged, perhaps because its key was stolen, nobody new is believed. Keys of nodes are written down when they register.
        let shut_out = is_listed(txn, member)? && !planted(Mutant::WelcomeBack)
            || authority::exchange(txn)? != authority::Exchange::None
            || member.starts_with(NODE);
        let sound =
            member.len() <= 2 * MAX_LABEL_BYTES && txn.all::<IdentityRecord>(keys::IDENTITIES)?.len() < MAX_IDENTITIES;
        if !shut_out && sound {
            add(txn, member, *key, Rights::Everything)?;
        }
    }
    if hours > 0 && feature_level(txn)? >= replay::LONG_HISTORY {
        // Files in a trash have aged.
        txn.touch_work();
    }
    if hours > 0 && !planted(Mutant::GoodForEver) {
        end_old_keys(txn, hour)?;
    }
    Ok(CommandReply::Done)
}

/// A year after it was made a key ends, if another one has taken its place and it is out of use; or a year after it was last used.
fn end_old_keys(txn: &mut Txn<'_>, hour: u64) -> Result<(), Fault> {
    let is_over = |since: u64| hour.saturating_sub(since) >= KEY_LIFE_HOURS;
    let has_grace = feature_level(txn)? >= replay::LONG_HISTORY && !planted(Mutant::EndKeyInUse);
    for known in txn.all::<IdentityRecord>(keys::IDENTITIES)? {
        let Some(succession) = txn.fetch::<Succession>(&keys::succession(known.key))? else {
            txn.put(keys::succession(known.key), &Succession { made_hour: hour, next: None })?;
            continue;
        };
        let is_heard = hour.saturating_sub(known.heard_hour) < REPLACED_KEY_GRACE_HOURS;
        let is_needed = has_grace && is_heard && !known.member.starts_with(NODE);
        let why = if is_over(succession.made_hour) && !is_needed && is_in_use(txn, succession.next)? {
            "was replaced by another one"
        } else if is_over(known.heard_hour) && !known.member.starts_with(NODE) {
            // A node may hold the only good copy of something, however long it was away.
            "was not used for a year"
        } else {
            continue;
        };
        txn.remove(keys::identity(known.key));
        txn.remove(keys::succession(known.key));
        list(txn, &known.member)?;
        txn.record_event(
            NodeId(0),
            EventKind::KeyExpired,
            format!("a key of {} {why} and is no longer accepted", known.member),
        )?;
    }
    Ok(())
}

/// Whether somebody came with the key. Who asked for one may have died before he had saved it.
fn is_in_use(txn: &Txn<'_>, key: Option<KeyId>) -> Result<bool, Fault> {
    let Some(key) = key else { return Ok(false) };
    let made: Option<Succession> = txn.fetch(&keys::succession(key))?;
    let known: Option<IdentityRecord> = txn.fetch(&keys::identity(key))?;
    Ok(made.zip(known).is_some_and(|(made, known)| known.heard_hour > made.made_hour)
        || planted(Mutant::EndBeforeTheNext))
}

pub(crate) fn know_node(txn: &mut Txn<'_>, node: NodeId, key: KeyId) -> Result<CommandReply, Fault> {
    let member = format!("{NODE}{node}");
    if !is_listed(txn, &member)? {
        add(txn, &member, key, Rights::Everything)?;
        list(txn, &member)?;
    }
    Ok(CommandReply::Done)
}

pub(crate) fn add_key(txn: &mut Txn<'_>, of: KeyId, key: KeyId) -> Result<CommandReply, Fault> {
    let known: IdentityRecord = txn.fetch(&keys::identity(of))?.ok_or(ErrorKind::NotFound)?;
    if let Some(there) = txn.fetch::<IdentityRecord>(&keys::identity(key))? {
        // Asked again, because the answer was lost.
        let again = there.member == known.member;
        return if again { Ok(CommandReply::Done) } else { Err(ErrorKind::Exists.into()) };
    }
    let all: Vec<IdentityRecord> = txn.all(keys::IDENTITIES)?;
    let own = all.iter().filter(|other| other.member == known.member).count();
    if own >= MAX_KEYS_OF_A_MEMBER || all.len() >= MAX_IDENTITIES {
        let text =
            format!("{} has {own} keys, and there are {}: revoke those that are not needed", known.member, all.len());
        return Err(ErrorKind::Refused(text).into());
    }
    add(txn, &known.member, key, known.rights)?;
    let made_hour = match txn.fetch::<Succession>(&keys::succession(of))? {
        Some(before) => before.made_hour,
        None => txn.counter(keys::HOUR)?,
    };
    txn.put(keys::succession(of), &Succession { made_hour, next: Some(key) })?;
    txn.record_event(NodeId(0), EventKind::KeyAdded, format!("{} has another key", known.member))?;
    Ok(CommandReply::Done)
}

/// Another authority is announced. A member without a key cannot get a certificate of it, unless it joins again.
pub(crate) fn note_keyless(txn: &mut Txn<'_>) -> Result<(), Fault> {
    if feature_level(txn)? < replay::LONG_HISTORY {
        return Ok(());
    }
    for listed in txn.all::<ListedMember>(keys::LISTED)?.into_iter().filter(|listed| listed.keys.is_empty()) {
        txn.put(keys::forgettable(listed.member), &listed.member)?;
    }
    Ok(())
}

/// The former authority has ended, and with it the certificates for whose sake these members were listed.
pub(crate) fn forget_keyless(txn: &mut Txn<'_>) -> Result<(), Fault> {
    for member in txn.all(keys::FORGETTABLE)? {
        txn.remove(keys::listed(member));
        txn.remove(keys::forgettable(member));
    }
    Ok(())
}

/// Shuts out one key of a member, or all that it has and ever had.
pub(crate) fn revoke(txn: &mut Txn<'_>, member: &str, key: Option<KeyId>) -> Result<CommandReply, Fault> {
    let known = keys_of(txn, member)?;
    if known.is_empty() && !is_listed(txn, member)? {
        return Err(ErrorKind::NotFound.into());
    }
    if key.is_some_and(|key| known.iter().all(|known| known.key != key)) {
        return Err(ErrorKind::Invalid(format!("{member} has no key {}", key.unwrap_or_default())).into());
    }
    let (gone, left): (Vec<_>, Vec<_>) = known.into_iter().partition(|known| key.is_none_or(|key| known.key == key));
    for identity in &gone {
        txn.remove(keys::identity(identity.key));
        txn.remove(keys::succession(identity.key));
    }
    list(txn, member)?;
    let (kind, what) = if left.is_empty() {
        (EventKind::IdentityRevoked, format!("{member} is revoked"))
    } else {
        (EventKind::KeyRevoked, format!("a key of {member} is revoked"))
    };
    txn.record_event(NodeId(0), kind, what)?;
    if left.is_empty() {
        // What it has open is free for others as soon as every node knows.
        let owner = owner_of(txn, member)?;
        let sessions: Vec<SessionRecord> = txn.all(keys::SESSIONS)?;
        for session in sessions.into_iter().filter(|session| session.owner == owner) {
            sessions::strike(txn, session.id)?;
        }
    }
    Ok(CommandReply::Done)
}
