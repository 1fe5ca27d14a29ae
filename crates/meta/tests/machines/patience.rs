//! The leader blames no node and no session for its own stalls, for slow syncs or for an overloaded machine (design 16).

use super::leading::Clock;
use super::world::World;
use super::{Outcome, must};
use std::time::Duration;
use weft_meta::command::Command;
use weft_meta::leader::{LeaderAction, LeaderEvent, Patience};
use weft_proto::namespace::{Mutation, NewInode};
use weft_types::{InodeNumber, NodeId, RequestNumber, VolumeId};

/// After how many whole seconds the leader gives up a silent node, a node that applies no map, and a silent session whose lock is wanted.
fn given_up_after(patience: Patience, stall: Duration) -> [Option<u64>; 3] {
    let mut w = World::with_group(3, 3);
    let old_map = w.map().version;
    let session = w.session();
    let mut clock = Clock::lead(&w);
    clock.leader.set_patience(patience);
    clock.step(LeaderEvent::SessionWanted { session });
    clock.now = clock.now + stall;
    let mut seconds = [None; 3];
    for quarter in 0..120 {
        let mut actions = clock.heartbeat(&w, 1, w.map().version);
        actions.extend(clock.heartbeat(&w, 3, old_map));
        for action in actions.into_iter().chain(clock.tick()) {
            let who = match action {
                LeaderAction::Propose(Command::NodeDead { node: NodeId(2), .. }) => 0,
                LeaderAction::Propose(Command::NodeDead { node: NodeId(3), .. }) => 1,
                LeaderAction::Propose(Command::StrikeSession { .. }) => 2,
                _ => continue,
            };
            seconds[who].get_or_insert(quarter / 4);
        }
        clock.pass(250);
    }
    seconds
}

pub(super) fn a_slow_cluster_gets_more_time_but_not_for_ever() -> Outcome {
    for (allowance_seconds, is_overloaded, expected) in
        [(0, false, [2, 4, 10]), (6, false, [2, 10, 10]), (0, true, [6, 19, 14])]
    {
        let patience = Patience::new(Duration::from_secs(allowance_seconds), is_overloaded);
        let seconds = given_up_after(patience, Duration::ZERO);
        must!(seconds == expected.map(Some), "{patience:?}: {seconds:?}");
    }
    Ok(())
}

pub(super) fn a_stall_of_the_leader_is_no_silence_of_others() -> Outcome {
    let seconds = given_up_after(Patience::default(), Duration::from_secs(48 * 3600));
    must!(seconds == [2, 2, 10].map(Some), "{seconds:?}");
    Ok(())
}

pub(super) fn a_stall_of_the_leader_starts_no_rebuild() -> Outcome {
    let mut w = World::with_group(4, 3);
    w.kill(w.backups()[0]);
    let mut clock = Clock::lead(&w);
    clock.now = clock.now + Duration::from_secs(3600);
    let actions = clock.heartbeat_all(&w);
    let rebuilds = actions.iter().any(|action| matches!(action, LeaderAction::Propose(Command::ReplaceMember { .. })));
    must!(!rebuilds, "the node had no time to register");
    Ok(())
}

pub(super) fn a_deleted_file_does_not_shorten_a_grace_time() -> Outcome {
    let mut w = World::with_group(3, 3);
    let (session, other) = (w.session(), w.session());
    let file = w.make(other, InodeNumber::ROOT, "iso", NewInode::Regular).unwrap();
    w.open(session, file, false).unwrap();
    w.mutate(other, Mutation::Unlink { parent: InodeNumber::ROOT, name: b"iso".to_vec() }).unwrap();
    let mut clock = Clock::lead(&w);
    clock.step(LeaderEvent::SessionSpared { session, time: Duration::from_secs(60) });
    for second in 1..=60 {
        clock.pass(1000);
        let evicts = clock.heartbeat_all(&w).contains(&LeaderAction::Propose(Command::StrikeSession { session }));
        must!(evicts == (second == 60), "after {second} s");
    }
    Ok(())
}

pub(super) fn a_retry_of_a_live_session_needs_no_commit() -> Outcome {
    let mut w = World::with_group(3, 3);
    let (session, other, request) = (w.session(), w.session(), RequestNumber(1));
    w.make(other, InodeNumber::ROOT, "f", NewInode::Regular).unwrap();
    let mutation = Mutation::Unlink { parent: InodeNumber::ROOT, name: b"f".to_vec() };
    let command = Command::Mutate { session, request, low_water: request, volume: VolumeId(1), mutation };
    let stored = |w: &World| weft_meta::read::stored_reply(&w.view, &command).unwrap();
    must!(stored(&w).is_none(), "a reply before the commit");
    let reply = w.run(command.clone());
    must!(stored(&w) == Some(reply), "{:?}", stored(&w));
    w.run(Command::StrikeSession { session });
    must!(stored(&w).is_none(), "a fenced session is answered");
    Ok(())
}

#[test]
fn a_node_that_has_just_registered_has_a_slow_commit_for_its_first_heartbeat() {
    let mut w = World::with_group(3, 3);
    let mut clock = Clock::lead(&w);
    clock.leader.set_patience(Patience::new(Duration::from_secs(6), false));
    w.restart(3, true);
    clock.applied(&w);
    let death = LeaderAction::Propose(Command::NodeDead { node: NodeId(3), incarnation: w.incarnation(3) });
    for (millis, is_dead) in [(8000, false), (500, true)] {
        clock.pass(millis);
        assert_eq!(clock.tick().contains(&death), is_dead);
    }
}
