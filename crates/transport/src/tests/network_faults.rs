//! A lane over TCP while the kernel drops packets: a forgotten flow, a gap, lost jumbo frames. Each test has a network namespace, so it needs root.

use super::rig::{CLUSTER, SECOND, Server, client, client_hello, echo, node, node_hello, run, until};
use crate::connection::{Connection, NoService};
use crate::error::{CallError, CloseReason};
use crate::mutants::{Mutant, plant};
use crate::{Authority, Channel, Endpoint, EndpointConfig, Service, Tcp};
use std::cell::{Cell, RefCell};
use std::process::Command;
use std::rc::Rc;

const SERVER: [u8; 4] = [10, 77, 0, 1];
const CLIENT: [u8; 4] = [10, 77, 0, 2];
const LARGE_BYTES: usize = 300_000;

fn shell(line: &str) -> String {
    let output = Command::new("sh").args(["-ec", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn can_have_own_network() -> bool {
    let can = rustix::process::geteuid().is_root();
    if !can {
        weft_types::test_notes::skipped("a network namespace needs root");
    }
    can
}

/// Runs a test on a thread whose only interface has MTU 9000 and carries single frames, as a wire does.
fn in_own_network<T: Send>(bug: Option<Mutant>, test: impl AsyncFnOnce(Hosts) -> T + Send) -> T {
    let on_a_thread = || {
        // SAFETY: only the network namespace is unshared; the table of descriptors stays common.
        unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) }.expect("this test needs root");
        // A dial falls back to QUIC when its thread is kept waiting for a tenth of a second.
        rustix::process::setpriority_process(Some(rustix::thread::gettid()), -20).unwrap();
        shell(
            "ip link set lo mtu 9000 gso_max_segs 1 up; ip address add 10.77.0.1/32 dev lo; ip address add 10.77.0.2/32 dev lo",
        );
        plant(bug);
        run(async { test(Hosts::start()).await })
    };
    std::thread::scope(|scope| scope.spawn(on_a_thread).join().unwrap())
}

struct Hosts {
    here: Endpoint,
    there: Endpoint,
    server: Rc<Server>,
}

impl Hosts {
    fn start() -> Self {
        let (authority, server) = (Authority::create(CLUSTER).unwrap(), Rc::new(Server::default()));
        let bind = |address: [u8; 4], identity, tcp| {
            let config = EndpointConfig { tcp, ..EndpointConfig::new((address, 0).into()) };
            Endpoint::bind(config, &authority.issue(&identity).unwrap()).unwrap()
        };
        let (here, there) = (bind(CLIENT, client(), Tcp::Dial), bind(SERVER, node(1), Tcp::Serve { peers: 8 }));
        drop(there.serve(Rc::new(Cell::new(node_hello(1))), Rc::clone(&server) as _));
        Self { here, there, server }
    }

    async fn dial(&self, expect_tcp: bool) -> Connection {
        let address = self.there.local_address().unwrap();
        let connection = self.here.connect(address, client_hello(), None, Rc::new(NoService)).await.unwrap();
        assert_eq!(connection.statistics().unwrap().is_tcp, expect_tcp);
        assert_eq!(echo(&connection, 1, vec![7; LARGE_BYTES]).await.1.len(), LARGE_BYTES);
        connection
    }
}

/// Drops the TCP flows that exist, and lets new ones through. No new flow gets the port of a dropped one.
fn forget_flows() {
    shell(
        "ss -tnH state established src 10.77.0.2 | awk '{ sub(/.*:/, \"\", $3); print $3 }' | while read port; do
           iptables -A INPUT -p tcp -s 10.77.0.2 --sport $port -j DROP; iptables -A INPUT -p tcp -d 10.77.0.2 --dport $port -j DROP
           reserved=/proc/sys/net/ipv4/ip_local_reserved_ports; ports=$(cat $reserved); echo $port${ports:+,$ports} > $reserved; done",
    );
}

/// How often the kernel has retransmitted in a row, on the worst socket: the clock of these tests.
fn backoff() -> u32 {
    let sockets = shell("ss -tniH state established");
    sockets.split_whitespace().filter_map(|word| word.strip_prefix("backoff:")?.parse().ok()).max().unwrap_or(0)
}

/// Sends a request. `None` when it is still unanswered at the kernel's third retransmission, after 1.4 s.
async fn outcome(connection: &Connection, payload_bytes: usize) -> Option<Result<(), CallError>> {
    let payload = bytes::Bytes::from(vec![7; payload_bytes]);
    let third_retransmission = async {
        while backoff() < 3 {
            tokio::time::sleep(SECOND / 10).await;
        }
    };
    tokio::select! {
        biased;
        answer = connection.call::<u64, u64>(Service::Data, &1, payload, 60 * SECOND) => Some(answer.map(drop)),
        () = third_retransmission => None,
    }
}

fn is_stall(reason: &CloseReason) -> bool {
    reason.to_string().contains("TCP is stalled")
}

fn ended_by_stall(outcome: Option<&Result<(), CallError>>) -> bool {
    matches!(outcome, Some(Err(CallError::Closed(reason))) if is_stall(reason))
}

#[test]
fn a_flow_that_a_firewall_forgot_is_replaced() {
    if !can_have_own_network() {
        return;
    }
    let test = async |hosts: Hosts| {
        let connection = hosts.dial(true).await;
        forget_flows();
        let outcome = outcome(&connection, 0).await;
        hosts.dial(true).await;
        outcome
    };
    let outcome = in_own_network(None, test);
    assert!(ended_by_stall(outcome.as_ref()), "{outcome:?}");
    assert_eq!(in_own_network(Some(Mutant::WaitForRetransmission), test), None);
}

#[test]
fn the_accepting_side_finds_a_forgotten_flow_too() {
    if !can_have_own_network() {
        return;
    }
    in_own_network(None, async |hosts: Hosts| {
        let connection = hosts.dial(true).await;
        hosts.server.keep.set(true);
        connection.call_with(Channel::Small, Service::Data, &1u64, (), 60 * SECOND, drop).unwrap();
        until("the request is acknowledged", || {
            hosts.server.kept.borrow().len() == 1 && !shell("ss -tniH state established").contains("unacked:")
        })
        .await;
        forget_flows();
        hosts.server.kept.take().remove(0).reply(&2u64, ());
        let reason = connection.closed().await;
        assert!(is_stall(&reason) && matches!(reason, CloseReason::Peer(_)), "{reason}");
    });
}

#[test]
fn a_stall_of_one_lane_tests_the_idle_ones_and_spares_those_that_work() {
    if !can_have_own_network() {
        return;
    }
    in_own_network(None, async |hosts: Hosts| {
        let (used, idle) = (hosts.dial(true).await, hosts.dial(true).await);
        until("all is acknowledged", || !shell("ss -tniH state established").contains("unacked:")).await;
        forget_flows();
        let good = hosts.dial(true).await;
        assert!(ended_by_stall(outcome(&used, 0).await.as_ref()));
        let reason = idle.closed().await;
        // Without a probe, the kernel would end it with a timeout of its keepalives.
        assert!(is_stall(&reason), "{reason}");
        assert_eq!(echo(&good, 1, vec![7; LARGE_BYTES]).await.0, 2);
    });
}

#[test]
fn idle_streams_send_keepalives() {
    if !can_have_own_network() {
        return;
    }
    in_own_network(None, async |hosts: Hosts| {
        let _connection = hosts.dial(true).await;
        until("both ends of three streams have the timer", || shell("ss -tnoH").matches("keepalive").count() == 6)
            .await;
    });
}

#[test]
fn a_connection_is_kept_during_a_gap_and_replaced_after_it() {
    if !can_have_own_network() {
        return;
    }
    let test = async |hosts: Hosts| {
        let connection = hosts.dial(true).await;
        // TCP stays blocked after the gap, as if its next retransmission were far away.
        forget_flows();
        shell("iptables -I INPUT -p udp -j DROP");
        connection.send(Channel::Small, Service::Data, &1u64, ()).unwrap();
        until("the second retransmission", || backoff() >= 2 || !connection.is_open()).await;
        let was_kept = connection.is_open();
        shell("iptables -D INPUT 1");
        let reason = connection.closed().await;
        assert!(is_stall(&reason), "{reason}");
        was_kept
    };
    assert!(in_own_network(None, test));
    assert!(!in_own_network(Some(Mutant::RedialDuringGap), test));
}

#[test]
fn a_peer_that_does_not_read_is_not_given_up() {
    if !can_have_own_network() {
        return;
    }
    in_own_network(None, async |hosts: Hosts| {
        let connection = hosts.dial(true).await;
        let gate = crate::Gate::new(LARGE_BYTES);
        let pass = gate.try_enter(LARGE_BYTES).unwrap();
        *hosts.server.gate.borrow_mut() = Some(gate);
        let answers = Rc::new(RefCell::new(Vec::new()));
        let mut sent = 0;
        let payload = bytes::Bytes::from(vec![7; LARGE_BYTES]);
        while backoff() < 3 {
            while connection.has_room(Channel::Bulk) {
                let answers = Rc::clone(&answers);
                let on_reply = move |answer: Result<_, _>| answers.borrow_mut().push(answer.map(drop));
                connection
                    .call_with(Channel::Bulk, Service::Data, &1u64, payload.clone(), 60 * SECOND, on_reply)
                    .unwrap();
                sent += 1;
            }
            assert!(connection.is_open(), "{}", connection.closed().await);
            tokio::time::sleep(SECOND / 20).await;
        }
        drop(pass);
        until("all are answered", || answers.borrow().len() == sent).await;
        assert_eq!(answers.take(), vec![Ok(()); sent]);
    });
}

#[test]
fn quic_takes_over_when_a_switch_begins_to_drop_jumbo_frames() {
    if !can_have_own_network() {
        return;
    }
    in_own_network(None, async |hosts: Hosts| {
        let connection = hosts.dial(true).await;
        shell("iptables -A INPUT -m length --length 1501: -j DROP");
        let outcome = outcome(&connection, LARGE_BYTES).await;
        assert!(ended_by_stall(outcome.as_ref()), "{outcome:?}");
        hosts.dial(false).await;
    });
}
