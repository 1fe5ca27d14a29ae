//! What grows with the years: settings of jobs, tokens, revoked members and old keys. `mutants` runs the scenarios that it names.

use super::served::upgraded;
use super::snapshots::{ROOT, Shop, VOLUME};
use super::{Outcome, must};
use weft_meta::command::{CommandReply, HeardMember};
use weft_meta::namespace::cached;
use weft_meta::replay;
use weft_meta::{Command, read, upkeep};
use weft_proto::admin::TokenRole;
use weft_proto::names::Fact;
use weft_proto::namespace::{Mutation, NamespaceReply, NewInode, Query, XattrMode};
use weft_proto::programs::Process;
use weft_proto::snapshots::SnapshotChange;
use weft_proto::upkeep::Limit;
use weft_types::limits::{KEY_RENEWED_AFTER_HOURS, MAX_SNAPSHOT_NAMES, MAX_TOKENS, MAX_XATTRS_PER_INODE};
use weft_types::{ErrorKind, FeatureLevel, KeyId, NodeId, Timestamp};

impl Shop {
    pub(super) const fn now(&self) -> Timestamp {
        Timestamp { seconds: self.w.clock, nanoseconds: 0 }
    }

    fn set(&mut self, name: &str) -> Result<(), ErrorKind> {
        self.ask(Mutation::SetXattr { inode: ROOT, name: name.into(), value: name.into(), mode: XattrMode::Create })
    }

    fn near(&self) -> Vec<(Limit, u64)> {
        let near = upkeep::read(&self.w.view, self.now()).unwrap().near_limits;
        near.into_iter().map(|near| (near.limit, near.used)).collect()
    }

    fn token(&mut self, number: u16) -> [u8; 32] {
        let mut hash = [0; 32];
        hash[..2].copy_from_slice(&number.to_be_bytes());
        let (id, name, expires_at_seconds) = (format!("t{number}"), "hv".to_owned(), self.w.clock + 1_000_000);
        let made = self.w.run(Command::CreateToken { id, hash, role: TokenRole::Client, name, expires_at_seconds });
        assert_eq!(made, CommandReply::Done);
        hash
    }

    fn join_and_revoke(&mut self, member: &str, number: u16) {
        let (token, member) = (self.token(number), member.to_owned());
        self.w.run(Command::AdmitClient { token, member: member.clone(), key: key(number) });
        assert_eq!(self.w.run(Command::RevokeIdentity { member, key: None }), CommandReply::Done);
    }
}

fn key(number: u16) -> KeyId {
    KeyId(number.into())
}

pub(super) fn settings_move_with_the_feature_level_and_outgrow_the_root() -> Outcome {
    let mut shop = Shop::new();
    let name = |number: u32| format!("trusted.weft.schedule.{number:04}");
    let use_features = |shop: &mut Shop, up_to| {
        let known_by = shop.w.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
        assert_eq!(shop.w.run(Command::UseFeatures { up_to, known_by }), CommandReply::Done);
    };
    use_features(&mut shop, FeatureLevel(replay::LONG_HISTORY.0 - 1));
    (0..MAX_XATTRS_PER_INODE).for_each(|number| shop.set(&name(number)).unwrap());
    must!(shop.set("user.mine") == Err(ErrorKind::NoSpace), "the root is not full");
    use_features(&mut shop, replay::LONG_HISTORY);
    let get = |shop: &Shop, number| shop.w.query(Query::GetXattr { inode: ROOT, name: name(number).into() });
    must!(get(&shop, 7) == Ok(NamespaceReply::Xattr(name(7).into())), "a schedule is lost");
    let root = [cached::Subject { inode: ROOT, name: None }];
    let facts = cached::facts(&shop.w.view, VOLUME, root.iter()).unwrap();
    must!(matches!(facts[..], [Fact::Inode { has_xattrs: true, .. }]), "a mount would not ask for it");
    (MAX_XATTRS_PER_INODE..1100).for_each(|number| shop.set(&name(number)).unwrap());
    must!(shop.set("user.mine").is_ok() && shop.set(&name(7)) == Err(ErrorKind::Exists), "the root is still full");
    shop.ask(Mutation::RemoveXattr { inode: ROOT, name: name(7).into() }).unwrap();
    let mut paged: Vec<Vec<u8>> = Vec::new();
    while let Ok(NamespaceReply::JobSettings(page)) =
        shop.w.query(Query::JobSettings { prefix: Vec::new(), after: paged.last().cloned().unwrap_or_default() })
        && !page.is_empty()
    {
        paged.extend(page.into_iter().map(|(name, _)| name));
    }
    must!(paged.len() == 1099 && get(&shop, 7) == Err(ErrorKind::NoAttribute), "{} settings", paged.len());
    let listed = NamespaceReply::XattrNames([vec![b"user.mine".to_vec()], paged].concat());
    must!(shop.w.query(Query::ListXattrs { inode: ROOT }) == Ok(listed), "an earlier release misses some");
    shop.take("a").unwrap();
    let copied = shop.w.query(Query::ListXattrs { inode: shop.find(".snapshots/a").unwrap() });
    must!(copied == Ok(NamespaceReply::XattrNames(vec![b"user.mine".to_vec()])), "each snapshot copies them");
    Ok(())
}

pub(super) fn a_new_authority_forgets_only_who_cannot_have_its_certificate() -> Outcome {
    let mut shop = upgraded();
    let before = shop.w.map().listed.len();
    shop.join_and_revoke("client-gone", 1);
    shop.join_and_revoke("client-back", 2);
    shop.w.run(Command::AnnounceAuthority { certificate: vec![1], key: vec![2] });
    shop.w.run(Command::TurnAuthority);
    shop.join_and_revoke("client-back", 3);
    shop.w.run(Command::EndAuthority);
    shop.w
        .run(Command::Heard { members: vec![HeardMember { member: "client-back".to_owned(), key: key(3) }], hours: 0 });
    let listed = shop.w.map().listed;
    must!(listed.len() == before + 1 && listed.iter().any(|member| member.keys.is_empty()), "{listed:?}");
    Ok(())
}

#[test]
fn spent_tokens_make_way_and_unused_ones_are_warned_of() {
    let (mut shop, most) = (upgraded(), MAX_TOKENS as u16);
    for number in 0..most / 2 + 5 {
        let token = shop.token(number);
        shop.w.run(Command::ConsumeToken { token, role: TokenRole::Client });
    }
    assert_eq!((read::tokens(&shop.w.view).unwrap().len(), shop.near()), (MAX_TOKENS / 2, Vec::new()));
    (most..most + 820).for_each(|number| _ = shop.token(number));
    assert_eq!(shop.near(), [(Limit::Tokens, 820)]);
}

#[test]
fn a_snapshot_with_many_names_is_warned_of_until_the_next_has_fewer() {
    let mut shop = upgraded();
    let (vm, files) = (shop.find("vm").unwrap(), MAX_SNAPSHOT_NAMES * 4 / 5);
    (0..files).for_each(|number| _ = shop.w.make(shop.admin, vm, &number.to_string(), NewInode::Directory).unwrap());
    let take = |shop: &mut Shop, name| {
        let hold = shop.hold("vm", super::snapshots::snapshot(name)).unwrap();
        let step = Mutation::Snapshots(SnapshotChange::SealInSteps { hold });
        while shop.w.mutate(shop.admin, step.clone()) == Ok(NamespaceReply::Done) {}
        shop.near()
    };
    assert_eq!(take(&mut shop, "a"), [(Limit::SnapshotNames, files as u64 + 3)]);
    (0..9).for_each(|number| {
        shop.ask(Mutation::RemoveDirectory { parent: vm, name: number.to_string().into() }).unwrap()
    });
    assert_eq!(take(&mut shop, "b"), []);
}

#[test]
fn a_key_in_use_that_is_not_renewed_is_reported_whether_or_not_anybody_has_tried() {
    let mut shop = upgraded();
    let mut after = |hours: u64, used: u16| {
        shop.w.run(Command::Heard {
            members: vec![HeardMember { member: "client-hv".to_owned(), key: key(used) }],
            hours,
        });
        if hours == KEY_RENEWED_AFTER_HOURS {
            shop.w.run(Command::AddKey { of: key(used), key: key(used + 1) });
        }
        upkeep::read(&shop.w.view, shop.now()).unwrap().old_keys.len()
    };
    assert_eq!([after(0, 1), after(241 * 24, 1), after(2 * 24, 1)], [0, 0, 1], "nobody renews");
    assert_eq!([after(KEY_RENEWED_AFTER_HOURS, 1), after(24, 1)], [0, 0], "renewed at last");
    assert_eq!([after(30 * 24, 1), after(8 * 24, 2)], [1, 0], "a copy goes on with the old key, and is replaced");
}

#[test]
fn a_monitor_is_expected_until_it_has_no_receiver_or_its_machine_is_long_gone() {
    let mut shop = upgraded();
    let all = [Process::MonitorOf(NodeId(1)), Process::MonitorOf(NodeId(2)), Process::MonitorOn("desk".to_owned())];
    for monitor in all.clone() {
        assert!(upkeep::is_news(&shop.w.view, &monitor, true).unwrap());
        shop.w.run(Command::ExpectMonitor { monitor: monitor.clone(), has_receivers: true });
        assert!(!upkeep::is_news(&shop.w.view, &monitor, true).unwrap());
    }
    assert_eq!(upkeep::expected_monitors(&shop.w.view).unwrap(), all);
    shop.w.run(Command::ExpectMonitor { monitor: all[1].clone(), has_receivers: false });
    shop.w.run(Command::Heard { members: Vec::new(), hours: 31 * 24 });
    assert_eq!(upkeep::expected_monitors(&shop.w.view).unwrap(), all[..1]);
}
