//! What a session does by itself, whatever is open: heartbeats, following the map and the cluster's authorities.

use super::session::MountSession;
use crate::core::{Event, RouteTable};
use crate::renewal::Renewal;
use crate::session::Session;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use weft_local::clock::boot_time;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::limits::{MAX_SHARDS, SESSION_HEARTBEAT_INTERVAL};
use weft_types::map::{ClusterMap, NodeRecord, NodeState};
use weft_types::{ErrorKind, ShardIndex};

/// How long the leader may hold an answer to GetMap while nothing changes.
const MAP_POLL_WAIT: Duration = Duration::from_secs(20);
/// Deadline for a map that some node's answer made us want. Short: the leader may be what died.
const MAP_FETCH_DEADLINE: Duration = Duration::from_millis(250);
/// How often operations that hang are looked for, and when one does.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const STALLED_AFTER: Duration = Duration::from_millis(300);
/// At most so often is a map asked for out of turn.
const MAP_FETCH_PAUSE: Duration = Duration::from_millis(20);
/// How often the map is looked at for another authority; while there is one the leader wants to hear how far everybody is.
const AUTHORITY_INTERVAL: Duration = Duration::from_secs(1);

/// How often it is looked whether the key is old.
const KEY_INTERVAL_HOURS: u32 = 6;

/// The map does not have the classes, and a change of class need not change the map.
const SLOW_DISKS_INTERVAL: Duration = Duration::from_secs(60);

/// Starts the tasks; each ends when the session is gone.
pub fn start(session: &Rc<MountSession>) {
    weft_transport::spawn_local(heartbeats(Rc::downgrade(session), session.heartbeat_interval));
    weft_transport::spawn_local(super::shards::follow(Rc::downgrade(session)));
    weft_transport::spawn_local(follow_map(Rc::downgrade(session)));
    weft_transport::spawn_local(fetch_wanted_maps(Rc::downgrade(session)));
    weft_transport::spawn_local(follow_slow_disks(Rc::downgrade(session)));
}

/// A fenced session takes no newer map and never lives again: it asks for nothing more. (A map that is newer than the one
/// it keeps would be answered at once, again and again.)
pub(super) fn in_use(session: &Rc<MountSession>) -> bool {
    session.is_open() && !session.engine.is_fenced()
}

async fn heartbeats(session: Weak<MountSession>, interval: Duration) {
    let mut every = tokio::time::interval(interval);
    loop {
        every.tick().await;
        every.reset_after(weft_local::clock::until_multiple_of(interval));
        let Some(session) = session.upgrade().filter(in_use) else { return };
        let sent = boot_time();
        let request =
            ControlRequest::SessionHeartbeat { session: session.id, low_water: session.mutations.low_water() };
        match session.control.try_once(request, SESSION_HEARTBEAT_INTERVAL).await {
            Ok(ControlReply::SessionAlive { map_version }) => {
                session.clock.borrow_mut().answered(sent);
                if map_version > session.engine.with_routes(RouteTable::version) {
                    session.engine.want_map();
                }
            }
            // The leader says so after a commit: it is for good (design 4.4).
            Ok(ControlReply::Refused(ErrorKind::Fenced | ErrorKind::NotFound | ErrorKind::Stale)) => session.struck(),
            Ok(other) => tracing::warn!(?other, "unexpected answer to a session heartbeat"),
            Err(why) => tracing::debug!(why, "session heartbeat was not answered"),
        }
        if session.control.is_relayed() || !session.engine.unreached_nodes().is_empty() {
            weft_transport::spawn_local(report_unreached(Rc::clone(&session)));
        }
        if session.met_full.take_news() {
            let request = ControlRequest::RoomWanted { session: session.id, volume: session.volume.id };
            // Whoever still finds no room says so again. Beside the heartbeats, which must not wait.
            weft_transport::spawn_local(
                async move { session.control.try_once(request, SESSION_HEARTBEAT_INTERVAL).await },
            );
        }
    }
}

/// For health, which names the nodes that this host reaches only through a relay.
async fn report_unreached(session: Rc<MountSession>) {
    let leader = session.control.unreached_leader(SESSION_HEARTBEAT_INTERVAL).await;
    let mut nodes = session.engine.unreached_nodes();
    session.engine.with_routes(|routes| {
        let is_leader = |node: &&NodeRecord| Some(node.control_address) == leader && !nodes.contains(&node.id);
        nodes.extend(routes.map().nodes.iter().find(is_leader).map(|node| node.id));
    });
    if !nodes.is_empty() {
        // The next heartbeat repeats it.
        drop(
            session
                .control
                .try_once(ControlRequest::Unreached { session: session.id, nodes }, SESSION_HEARTBEAT_INTERVAL)
                .await,
        );
    }
}

/// Holds a poll open at the leader, so that a new map arrives as soon as it is committed.
async fn follow_map(session: Weak<MountSession>) {
    loop {
        let Some(session) = session.upgrade().filter(in_use) else { return };
        let have = session.engine.with_routes(RouteTable::version);
        let wait_ms = u32::try_from(MAP_POLL_WAIT.as_millis()).unwrap_or(u32::MAX);
        let request = ControlRequest::GetMap { volume: Some(session.volume.id), have, wait_ms };
        let poll = session.control.try_once(request, MAP_POLL_WAIT + Duration::from_secs(2));
        // A leader that vanished leaves the poll hanging; whoever finds the next leader ends it.
        let reply = tokio::select! {
            reply = poll => reply,
            () = session.control.leader_moved() => Err("the leader moved".into()),
        };
        match reply {
            Ok(ControlReply::Map(map)) if map.version > have => take_map(&session, *map),
            Ok(ControlReply::MapUnchanged) => {}
            Ok(_) | Err(_) => tokio::time::sleep(MAP_FETCH_PAUSE).await,
        }
    }
}

/// Keeps local reads off the hard disks of a volume whose class has SSDs serve the reads (design 15.3).
async fn follow_slow_disks(session: Weak<MountSession>) {
    let mut asked = None;
    loop {
        tokio::time::sleep(weft_local::clock::until_multiple_of(SESSION_HEARTBEAT_INTERVAL)).await;
        let Some(session) = session.upgrade().filter(in_use) else { return };
        let version = session.engine.with_routes(RouteTable::version);
        let is_current = asked.is_some_and(|(of, at)| of == version && boot_time().since(at) < SLOW_DISKS_INTERVAL);
        if is_current || !session.engine.reads_locally() {
            continue;
        }
        asked = Some((version, boot_time()));
        if let Ok(NamespaceReply::Disks(disks)) = session.query(Query::SlowDisks).await {
            session.engine.step(Event::SlowDisks(disks));
        }
    }
}

/// Renews the certificate when the cluster changes its authority, and the key when it is old; takes over a key that a command has made.
pub async fn follow_authorities(session: Weak<MountSession>, renewal: Renewal) {
    let mut looked = boot_time();
    loop {
        tokio::time::sleep(AUTHORITY_INTERVAL).await;
        let Some(session) = session.upgrade().filter(in_use) else { return };
        renewal.look_at_file();
        renewal.look_for_addresses(&session.control);
        renewal.save_addresses(&session.control);
        let wanted = session.engine.with_routes(|routes| routes.map().authorities.clone());
        let _ = renewal.follow(&session.control, &wanted).await;
        if boot_time().since(looked) >= weft_local::clock::key_hour() * KEY_INTERVAL_HOURS {
            renewal.renew_in_time(&session.control).await;
            looked = boot_time();
        }
    }
}

/// Fetches a map out of turn: some node routes by a newer one, or operations hang.
async fn fetch_wanted_maps(session: Weak<MountSession>) {
    loop {
        let Some(session) = session.upgrade().filter(in_use) else { return };
        let wanted = tokio::time::timeout(STALL_CHECK_INTERVAL, session.engine.map_wanted()).await.is_ok();
        if !wanted && !session.engine.is_stalled(STALLED_AFTER) {
            continue;
        }
        let have = session.engine.with_routes(RouteTable::version);
        let request = ControlRequest::GetMap { volume: Some(session.volume.id), have, wait_ms: 0 };
        if let Ok(ControlReply::Map(map)) = session.control.try_once(request, MAP_FETCH_DEADLINE).await {
            take_map(&session, *map);
        }
        tokio::time::sleep(MAP_FETCH_PAUSE).await;
    }
}

fn take_map(session: &Rc<MountSession>, map: ClusterMap) {
    if !session.is_open() {
        // The map after a clean end does not list the session, and that is no fence.
        return;
    }
    let present = || map.nodes.iter().filter(|n| n.state != NodeState::Removed);
    session.control.learned(present().map(|n| n.control_address).collect());
    let ports = |n: &NodeRecord| {
        let data = n.data_address;
        (0..MAX_SHARDS).map(move |shard| ShardIndex(shard).address(data)).chain([n.control_address])
    };
    let used: Vec<_> = present().flat_map(ports).collect();
    session.control.network().keep_only(&used);
    if let Some(routes) = RouteTable::new(session.volume.id, Arc::new(map)) {
        session.engine.step(Event::Map(routes));
        session.engine.find_local_node();
    } else {
        tracing::warn!("the volume is not in the newest map: it was deleted");
    }
}
