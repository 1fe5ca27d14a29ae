//! Dead sessions that stand in somebody's way (decision 0036): tests of their locks, deleted files that only they have open, their volume.

use super::leading::Clock;
use super::locks::{EXCLUSIVE, Two, range};
use super::world::World;
use super::{Outcome, must};
use weft_meta::command::{Command, CommandReply};
use weft_meta::kept::Deleter;
use weft_meta::leader::{LeaderAction, LeaderEvent, Ticket};
use weft_meta::mutants::{Mutant, plant};
use weft_meta::read;
use weft_proto::namespace::{Mutation, NamespaceReply, NewInode, Query};
use weft_types::limits::{DELETED_FILE_PATIENCE, HOLDER_SIGN_WAIT, SESSION_SILENT_AFTER, SESSION_TTL};
use weft_types::{ErrorKind, InodeNumber, LockOwner, SessionId, VolumeId};

const ROOT: InodeNumber = InodeNumber::ROOT;
/// Above those that `Clock` draws.
const TICKET: Ticket = Ticket(1_000_000);

fn ask(clock: &mut Clock, session: SessionId) -> Vec<LeaderAction> {
    clock.step(LeaderEvent::HolderAsked { ticket: TICKET, session })
}

fn said_to_live(actions: &[LeaderAction]) -> bool {
    actions.iter().any(|action| matches!(action, LeaderAction::AnswerSession { ticket: TICKET, .. }))
}

fn has_to_ask_again(actions: &[LeaderAction]) -> bool {
    actions.contains(&LeaderAction::Refuse { ticket: TICKET, why: ErrorKind::WouldBlock })
}

fn strikes(actions: &[LeaderAction]) -> Vec<SessionId> {
    let struck = |action: &LeaderAction| match action {
        LeaderAction::Propose(Command::StrikeSession { session }) => Some(*session),
        _ => None,
    };
    actions.iter().filter_map(struck).collect()
}

/// So many seconds in which nodes live, and of the sessions these. Who is struck, and after how many seconds.
fn live(clock: &mut Clock, w: &World, sessions: &[SessionId], seconds: u64) -> Option<(SessionId, u64)> {
    for second in 1..=seconds {
        clock.pass(1000);
        for session in sessions {
            clock.session_is_answered(*session);
        }
        if let Some(struck) = strikes(&clock.heartbeat_all(w)).first() {
            return Some((*struck, second));
        }
    }
    None
}

fn is_locked(two: &Two) -> bool {
    let (session, owner) = (two.t, LockOwner(2));
    let query = Query::LockConflict { inode: two.file, session, owner, range: range(0, 0), kind: EXCLUSIVE };
    matches!(two.w.query(query), Ok(NamespaceReply::LockConflict(Some(_))))
}

#[test]
fn the_session_of_a_service_has_a_short_lease_at_every_leader() {
    let mut w = World::with_group(3, 3);
    let mount_point = weft_types::SessionKind::mount_point_of_service("san");
    let (owner, volume_name, host) = (weft_types::SessionOwner(1), "v".to_owned(), "host".to_owned());
    let CommandReply::SessionOpened { session, .. } =
        w.run(Command::OpenSession { owner, volume_name, host, mount_point })
    else {
        panic!("no session")
    };
    let mut clock = Clock::lead(&w);
    ask(&mut clock, session);
    assert_eq!(live(&mut clock, &w, &[], 20), Some((session, 4)));
}

/// S4.14, for who asks once.
pub(super) fn a_test_outlasts_a_dead_holder() -> Outcome {
    let mut two = Two::new();
    let s = two.s;
    must!(two.lock(s, 1, range(0, 9), EXCLUSIVE), "cannot lock");
    let mut clock = Clock::lead(&two.w);
    live(&mut clock, &two.w, &[s], 2);
    clock.pass(500);
    // Its last heartbeat says nothing about now.
    let asked = ask(&mut clock, s);
    must!(!said_to_live(&asked), "said to live by a sign from before the question: {asked:?}");
    must!(asked.contains(&LeaderAction::AskForSign { session: s }), "nobody asks it: {asked:?}");
    let mut waited = 0;
    let struck = loop {
        clock.pass(250);
        waited += 250;
        let actions = clock.heartbeat_all(&two.w);
        must!(!said_to_live(&actions), "said to live after {waited} ms of silence");
        if let Some(struck) = strikes(&actions).first() {
            break *struck;
        }
        if has_to_ask_again(&actions) {
            let asked = ask(&mut clock, s);
            must!(!said_to_live(&asked), "said to live after {waited} ms of silence");
        }
        must!(waited < 12_000, "a dead holder is not struck");
    };
    must!(struck == s && waited >= 9_000, "{struck} is struck after {waited} ms");
    two.w.run(Command::StrikeSession { session: s });
    clock.applied(&two.w);
    must!(is_locked(&two), "the lock of a struck session is free before its fence is complete");
    ask(&mut clock, s);
    let late = clock.step(LeaderEvent::SessionHeard { session: s });
    must!(!said_to_live(&late), "a struck session keeps its lock by a sign of life");
    let since = two.w.map().version;
    let done = clock.heartbeat_all(&two.w);
    let complete = Command::FenceComplete { session: s, since };
    must!(done.contains(&LeaderAction::Propose(complete.clone())), "the fence is not complete: {done:?}");
    two.w.run(complete);
    let freed = clock.applied(&two.w);
    must!(has_to_ask_again(&freed), "who waits is not told that it is gone: {freed:?}");
    must!(!is_locked(&two), "the lock is not free when the fence is complete");
    two.w.verdict()
}

pub(super) fn a_live_holder_keeps_its_lock_and_is_found_at_once() -> Outcome {
    let mut two = Two::new();
    let s = two.s;
    two.lock(s, 1, range(0, 9), EXCLUSIVE);
    let mut clock = Clock::lead(&two.w);
    live(&mut clock, &two.w, &[s], 2);
    for _ in 0..30 {
        clock.pass(500);
        let asked = ask(&mut clock, s);
        must!(strikes(&asked).is_empty(), "a live holder is struck because of a test");
        // It was asked, and watches again.
        let heard = clock.step(LeaderEvent::SessionHeard { session: s });
        must!(said_to_live(&heard), "a sign of life answers nobody: {heard:?}");
        // Once more at once: it need not be asked.
        must!(said_to_live(&ask(&mut clock, s)), "a sign of this moment does not count");
        clock.pass(500);
        must!(clock.session_is_answered(s), "a live holder is not answered");
        must!(strikes(&clock.heartbeat_all(&two.w)).is_empty(), "a live holder is struck because of a test");
    }
    two.w.verdict()
}

#[test]
fn who_tests_the_lock_of_a_dead_session_is_answered_when_it_is_free() {
    a_test_outlasts_a_dead_holder().unwrap();
}

#[test]
fn a_test_costs_a_live_holder_nothing() {
    a_live_holder_keeps_its_lock_and_is_found_at_once().unwrap();
}

#[test]
fn questions_after_a_holder_are_answered_in_time_and_by_no_deposed_leader() {
    let mut w = World::with_group(3, 3);
    let s = w.session();
    let mut clock = Clock::lead(&w);
    ask(&mut clock, s);
    clock.pass(u64::try_from(HOLDER_SIGN_WAIT.as_millis()).unwrap());
    assert!(has_to_ask_again(&clock.tick()), "a client waits longer than it waits for a node");
    assert!(has_to_ask_again(&ask(&mut clock, SessionId(99))), "a session that is gone");
    clock.step(LeaderEvent::LostLeadership);
    assert!(matches!(ask(&mut clock, s)[..], [LeaderAction::Refuse { why: ErrorKind::Unavailable(_), .. }]));
}

#[test]
fn a_silent_session_is_shown_with_its_silence() {
    let mut w = World::with_group(3, 3);
    let (dead, alive) = (w.session(), w.session());
    let mut clock = Clock::lead(&w);
    live(&mut clock, &w, &[dead, alive], 1);
    let longest = SESSION_SILENT_AFTER.as_secs();
    live(&mut clock, &w, &[alive], longest - 1);
    assert!(clock.leader.status(clock.now).silent_sessions.is_empty(), "a heartbeat or two may be missing");
    live(&mut clock, &w, &[alive], 4);
    let silent = clock.leader.status(clock.now).silent_sessions;
    assert_eq!(silent.into_iter().collect::<Vec<_>>(), [(dead, (longest + 3) * 1000)]);
}

/// A file that these sessions have open, without a name any more.
fn deleted(w: &mut World, openers: &[SessionId], by: SessionId) -> InodeNumber {
    let f = w.make(by, ROOT, "f", NewInode::Regular).unwrap();
    for session in openers {
        w.open(*session, f, false).unwrap();
    }
    w.mutate(by, Mutation::Unlink { parent: ROOT, name: b"f".to_vec() }).unwrap();
    f
}

fn patience(time: std::time::Duration) -> std::ops::RangeInclusive<u64> {
    time.as_secs()..=time.as_secs() + 2
}

#[test]
fn a_deleted_file_that_only_the_dead_have_open_costs_them_their_session() {
    let mut w = World::with_group(3, 3);
    let (dead, alive) = (w.session(), w.session());
    deleted(&mut w, &[dead], alive);
    let mut clock = Clock::lead(&w);
    // It lived on after the deletion, and nobody asks any more.
    assert_eq!(live(&mut clock, &w, &[dead, alive], 40), None, "a live session is struck for a deleted file");
    let (struck, after) = live(&mut clock, &w, &[alive], 60).expect("the room is never free");
    assert!(struck == dead && patience(DELETED_FILE_PATIENCE).contains(&after), "{struck} after {after} s");
    w.run(Command::StrikeSession { session: dead });
    let since = w.map().version;
    w.run(Command::FenceComplete { session: dead, since });
    let facts = read::facts(&w.view).unwrap();
    assert!(facts.keepers.is_empty() && facts.reclaims.is_empty(), "{:?}", facts.keepers);
    w.verdict().unwrap();
}

#[test]
fn a_deleted_file_that_a_live_session_has_open_too_costs_nobody_anything() {
    let mut w = World::with_group(3, 3);
    let (cut_off, alive) = (w.session(), w.session());
    let f = deleted(&mut w, &[cut_off, alive], alive);
    let mut clock = Clock::lead(&w);
    assert_eq!(live(&mut clock, &w, &[alive], 60), None, "no room would be free");
    w.mutate(alive, Mutation::Close { inode: f }).unwrap();
    clock.applied(&w);
    assert_eq!(live(&mut clock, &w, &[alive], 2), Some((cut_off, 1)));
}

/// A host that is cut off keeps its session, whatever temporary files it has, as long as there is room.
fn its_own_affair() -> Outcome {
    let mut w = World::with_group(3, 3);
    let (cut_off, alive) = (w.session(), w.session());
    deleted(&mut w, &[cut_off], cut_off);
    let mut clock = Clock::lead(&w);
    let struck = live(&mut clock, &w, &[alive], 60);
    must!(struck.is_none(), "struck for a file that nobody else knows of: {struck:?}");
    must!(clock.session_is_answered(cut_off), "it cannot resume");
    w.verdict()
}

#[test]
fn a_temporary_file_of_a_silent_session_is_its_own_affair() {
    its_own_affair().unwrap();
    plant(Some(Mutant::StrikeLapsed));
    let outcome = its_own_affair();
    plant(None);
    assert!(outcome.is_err(), "the planted bug goes unnoticed");
}

#[test]
fn a_full_volume_wants_the_room_of_every_deleted_file_and_of_no_other_volume() {
    let mut w = World::with_group(3, 3);
    let (dead, alive) = (w.session(), w.session());
    deleted(&mut w, &[dead], dead);
    let mut clock = Clock::lead(&w);
    live(&mut clock, &w, &[dead, alive], 1);
    clock.step(LeaderEvent::RoomWanted { volume: VolumeId(2) });
    assert_eq!(live(&mut clock, &w, &[alive], 20), None);
    live(&mut clock, &w, &[dead, alive], 1);
    clock.step(LeaderEvent::RoomWanted { volume: VolumeId(1) });
    let (struck, after) = live(&mut clock, &w, &[alive], 60).expect("a full volume stays full");
    assert!(struck == dead && patience(SESSION_TTL).contains(&after), "{struck} after {after} s");
}

#[test]
fn who_deleted_a_file_is_remembered_until_it_is_closed() {
    let mut w = World::with_group(3, 3);
    let (s, t) = (w.session(), w.session());
    let f = deleted(&mut w, &[s, t], s);
    let keepers = |w: &World| -> Vec<_> {
        read::facts(&w.view).unwrap().keepers.iter().map(|keeper| (keeper.session, keeper.deleter)).collect()
    };
    assert_eq!(keepers(&w), [(s, Deleter::Itself), (t, Deleter::Another)]);
    w.mutate(s, Mutation::Close { inode: f }).unwrap();
    assert_eq!(keepers(&w), [(t, Deleter::Another)]);
    w.run(Command::CloseSession { session: t });
    assert_eq!(keepers(&w), []);
}

#[test]
fn a_volume_that_cannot_be_deleted_wants_every_session_of_it() {
    let mut w = World::with_group(3, 3);
    let (s, t) = (w.session(), w.session());
    let refused = w.run(Command::DeleteVolume { name: "v".to_owned() });
    assert!(matches!(refused, CommandReply::Refused(ErrorKind::Busy(_))), "{refused:?}");
    assert_eq!(w.wanted, [s, t]);
}
