//! Keys of clients and administrators: revoked, forgotten, limited.

use super::world::World;
use super::{Outcome, must};
use weft_meta::command::{Command, CommandReply, HeardMember};
use weft_meta::read;
use weft_proto::admin::TokenRole;
use weft_types::access::{Access, Rights, VolumeRight, rights_of};
use weft_types::limits::{KEY_LIFE_HOURS, KEY_RENEWED_AFTER_HOURS, MAX_KEYS_OF_A_MEMBER, REPLACED_KEY_GRACE_HOURS};
use weft_types::{ClusterId, ErrorKind, KeyId, NodeId, SessionOwner};

const HV: &str = "client-hv";

fn owner(member: &str) -> SessionOwner {
    SessionOwner::of_certificate(&format!("{member}.{}.weft", ClusterId(77)))
}

fn heard(world: &mut World, member: &str, key: u128, hours: u64) {
    let members = vec![HeardMember { member: member.to_owned(), key: KeyId(key) }];
    world.run(Command::Heard { members, hours });
}

fn hours_pass(world: &mut World, hours: u64) {
    world.run(Command::Heard { members: Vec::new(), hours });
}

fn is_good(world: &World, member: &str, key: u128) -> bool {
    rights_of(&world.map().listed, owner(member), KeyId(key)).is_some()
}

fn revoke(world: &mut World, member: &str, key: Option<u128>) -> CommandReply {
    world.run(Command::RevokeIdentity { member: member.to_owned(), key: key.map(KeyId) })
}

/// A token for `hv`, and a client that joins with it.
fn join(world: &mut World, token: u8, key: u128, rights: Rights) -> CommandReply {
    let create = Command::CreateClientToken {
        id: token.to_string(),
        hash: [token; 32],
        name: "hv".to_owned(),
        expires_at_seconds: i64::MAX,
        rights,
    };
    must_be_done(&world.run(create));
    world.run(Command::AdmitClient { token: [token; 32], member: HV.to_owned(), key: KeyId(key) })
}

fn must_be_done(reply: &CommandReply) {
    assert_eq!(*reply, CommandReply::Done);
}

pub(super) fn revoked_for_good() -> Outcome {
    let mut w = World::with_group(3, 3);
    // As one that was made before there was a list.
    heard(&mut w, HV, 1, 0);
    must!(is_good(&w, HV, 1) && w.map().listed.is_empty(), "who was never limited is listed");
    let open = Command::OpenSession {
        owner: owner(HV),
        volume_name: "v".to_owned(),
        host: "hv".to_owned(),
        mount_point: "/mnt".to_owned(),
    };
    let CommandReply::SessionOpened { session, .. } = w.run(open) else { return Err("no session".to_owned()) };
    must!(revoke(&mut w, HV, None) == CommandReply::Done, "it was not revoked");
    must!(!is_good(&w, HV, 1), "the key is good after it was revoked");
    must!(!w.map().is_live(session), "its mount goes on");
    must!(!is_good(&w, HV, 99), "a key of which nobody knew is good");
    heard(&mut w, HV, 1, 0);
    must!(!is_good(&w, HV, 1), "the key is good again because somebody tried it");
    must!(matches!(join(&mut w, 1, 2, Rights::Everything), CommandReply::TokenAccepted { .. }), "it cannot join again");
    must!(is_good(&w, HV, 2) && !is_good(&w, HV, 1), "after it joined again not just its new key is good");
    w.verdict()
}

pub(super) fn forgotten_after_a_year() -> Outcome {
    let mut w = World::cluster(1);
    heard(&mut w, HV, 1, 0);
    heard(&mut w, "admin-root", 2, 0);
    hours_pass(&mut w, KEY_LIFE_HOURS - 1);
    must!(is_good(&w, HV, 1), "it is shut out too early");
    heard(&mut w, HV, 1, 0);
    hours_pass(&mut w, 1);
    must!(is_good(&w, HV, 1), "it was used an hour ago");
    must!(!is_good(&w, "admin-root", 2), "nobody used it for a year, and it is good");
    let known = read::identities(&w.view).map_err(|error| error.to_string())?;
    must!(known.len() == 1 && known[0].unheard_hours == 1, "{known:?}");
    w.verdict()
}

/// The first key of a member, which makes another one after half a year; whether `comes` with that one from then on.
fn replaced(member: &str, comes: bool) -> World {
    let mut w = World::cluster(1);
    let first = KeyId(1);
    if member == HV {
        heard(&mut w, HV, 1, 0);
    } else {
        must_be_done(&w.run(Command::KnowNode { node: NodeId(1), key: first }));
    }
    hours_pass(&mut w, KEY_RENEWED_AFTER_HOURS);
    assert_eq!(read::key_age(&w.view, first).unwrap(), KEY_RENEWED_AFTER_HOURS);
    must_be_done(&w.run(Command::AddKey { of: first, key: KeyId(2) }));
    let used = if comes { 2 } else { 1 };
    hours_pass(&mut w, 1);
    heard(&mut w, member, used, 0);
    assert!(is_good(&w, member, 1) && is_good(&w, member, 2));
    hours_pass(&mut w, KEY_LIFE_HOURS - KEY_RENEWED_AFTER_HOURS - 1);
    w
}

pub(super) fn ends_after_its_successor_was_seen() -> Outcome {
    for member in [HV, "node-1"] {
        let w = replaced(member, true);
        must!(!is_good(&w, member, 1) && is_good(&w, member, 2), "{member}: the key from before is good after a year");
        // It asked for another key, and died before it had saved it.
        let w = replaced(member, false);
        must!(is_good(&w, member, 1), "{member} is shut out: nobody has the key that was to take the place of its own");
    }
    Ok(())
}

pub(super) fn a_replaced_key_lasts_while_a_copy_of_it_is_used() -> Outcome {
    let mut w = World::cluster(1).with_all_features();
    heard(&mut w, HV, 1, 0);
    hours_pass(&mut w, KEY_RENEWED_AFTER_HOURS);
    must_be_done(&w.run(Command::AddKey { of: KeyId(1), key: KeyId(2) }));
    for week in 0..100 {
        heard(&mut w, HV, 2, 7 * 24);
        heard(&mut w, HV, 1, 0);
        must!(is_good(&w, HV, 1), "the copy is shut out in week {week}");
    }
    let hours_left =
        read::identities(&w.view).unwrap().iter().find(|one| one.key == KeyId(1)).map(|one| one.hours_left);
    must!(hours_left == Some(REPLACED_KEY_GRACE_HOURS), "{hours_left:?}");
    heard(&mut w, HV, 2, REPLACED_KEY_GRACE_HOURS);
    must!(!is_good(&w, HV, 1) && is_good(&w, HV, 2), "a key that nobody uses any more stays");
    Ok(())
}

#[test]
fn a_key_that_is_asked_for_again_is_made_once_and_there_are_not_too_many() {
    let mut w = World::cluster(1);
    heard(&mut w, HV, 1, 0);
    heard(&mut w, "client-other", 2, 0);
    let add = |of, key| Command::AddKey { of: KeyId(of), key: KeyId(key) };
    must_be_done(&w.run(add(1, 3)));
    must_be_done(&w.run(add(1, 3)));
    assert_eq!(w.run(add(2, 3)), CommandReply::Refused(ErrorKind::Exists));
    assert_eq!(w.run(add(9, 4)), CommandReply::Refused(ErrorKind::NotFound));
    let replies: Vec<_> = (10..10 + MAX_KEYS_OF_A_MEMBER as u128).map(|key| w.run(add(1, key))).collect();
    assert_eq!(replies.iter().filter(|reply| **reply == CommandReply::Done).count(), MAX_KEYS_OF_A_MEMBER - 2);
}

#[test]
fn one_key_of_a_member_is_revoked_and_the_others_stay() {
    let mut w = World::cluster(1);
    heard(&mut w, HV, 1, 0);
    heard(&mut w, HV, 2, 0);
    assert!(matches!(revoke(&mut w, HV, Some(3)), CommandReply::Refused(ErrorKind::Invalid(_))));
    assert_eq!(revoke(&mut w, "client-nobody", None), CommandReply::Refused(ErrorKind::NotFound));
    must_be_done(&revoke(&mut w, HV, Some(1)));
    assert_eq!((is_good(&w, HV, 1), is_good(&w, HV, 2)), (false, true));
}

#[test]
fn a_client_may_use_what_its_token_names() {
    let mut w = World::cluster(1);
    let right = |volume: &str, access| VolumeRight { volume: volume.to_owned(), access, root_squash: false };
    let rights = Rights::Volumes(vec![right("vms", Access::Write), right("iso", Access::Read)]);
    assert!(matches!(join(&mut w, 1, 5, rights.clone()), CommandReply::TokenAccepted { name, .. } if name == "hv"));
    let listed = w.map().listed;
    assert_eq!(rights_of(&listed, owner(HV), KeyId(5)), Some(&rights));
    assert_eq!(read::tokens(&w.view).unwrap()[0].rights, rights);
    assert!(matches!(
        w.run(Command::AdmitClient { token: [1; 32], member: HV.to_owned(), key: KeyId(6) }),
        CommandReply::Refused(_)
    ));
    let nothing = Command::CreateClientToken {
        id: "2".to_owned(),
        hash: [2; 32],
        name: "hv".to_owned(),
        expires_at_seconds: i64::MAX,
        rights: Rights::Volumes(Vec::new()),
    };
    assert!(matches!(w.run(nothing), CommandReply::Refused(ErrorKind::Invalid(_))));
}

#[test]
fn events_say_who_did_it() {
    let mut w = World::cluster(1);
    let create = Command::CreateToken {
        id: "a".to_owned(),
        hash: [1; 32],
        role: TokenRole::Client,
        name: "hv".to_owned(),
        expires_at_seconds: i64::MAX,
    };
    w.run(create);
    w.run(Command::AdmitClient { token: [1; 32], member: HV.to_owned(), key: KeyId(1) });
    let mut w = w.with_all_features();
    let revoke = Command::RevokeIdentity { member: HV.to_owned(), key: None };
    let by = |command| Command::By { who: "admin-root".to_owned(), command: Box::new(command) };
    must_be_done(&w.run(by(revoke.clone())));
    let last = read::events(&w.view, 0, 1).unwrap().remove(0).what;
    assert_eq!(last, "client-hv is revoked, by admin-root");
    assert!(matches!(w.run(by(by(revoke))), CommandReply::Refused(_)));
}
