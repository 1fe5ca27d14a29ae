//! Keys grow old, and members make others by themselves (decision 0042).

use super::hours;
use super::rig::{Cluster, RunningNode, ask, live, until};
use crate::identity::load_credentials;
use std::time::{Duration, SystemTime};
use weft_client::{AdminClient, ConnectOptions, Identity};
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_transport::Credentials;
use weft_types::access::rights_of;

/// A year is eighteen seconds.
const HOUR: Duration = Duration::from_millis(2);

fn credentials_of(node: &RunningNode) -> Credentials {
    load_credentials(&node.place.layout, &node.identity()).unwrap()
}

/// What an administrator is told who was away for two months.
fn look(options: &ConnectOptions) -> ClusterStatus {
    let file = std::fs::File::options().write(true).open(options.identity.join("credentials")).unwrap();
    file.set_modified(SystemTime::now() - Duration::from_secs(60 * 24 * 3600)).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let admin = AdminClient::connect(options).await.unwrap();
        match admin.request(AdminRequest::ClusterStatus).await.unwrap() {
            AdminReply::Cluster(status) => *status,
            other => panic!("{other:?}"),
        }
    })
}

mod second_tier {
    use super::*;

    #[test]
    fn every_member_makes_another_key_in_time_and_old_ones_open_nothing() {
        let mut cluster = Cluster::of(3);
        let directory = tempfile::tempdir().unwrap();
        let options = ConnectOptions::new(directory.path());
        let (first, control_addresses) =
            (cluster.credentials(), vec![cluster.node(1).control(), cluster.node(2).control()]);
        Identity { cluster: first.identity().cluster, control_addresses, credentials: first.clone() }
            .save(directory.path())
            .unwrap();

        // One node is off for more than a year. When it comes back it knows the others only by keys that have ended.
        let leader = cluster.leader();
        let away = (1..=3).find(|number| *number != leader).unwrap();
        let place = cluster.take(away).kill();
        let others: Vec<u64> = (1..=3).filter(|number| *number != away).collect();
        let former: Vec<Credentials> = others.iter().map(|number| credentials_of(cluster.node(*number))).collect();
        let age = |hour| (1..=3).for_each(|number| hours::set(cluster.place(number).config.control_address(), hour));
        let is_let_in = |credentials: &Credentials| {
            let reply =
                ask(credentials, cluster.node(leader).control(), ControlRequest::Admin(AdminRequest::ClusterStatus));
            matches!(reply, Ok(ControlReply::Admin(_) | ControlReply::NotLeader { .. }))
        };
        assert!(former.iter().chain([&first]).all(is_let_in));
        age(Some(HOUR));
        until("what they had at first opens nothing", || {
            // To try the administrator's first key would be a use of it.
            let is_listed =
                rights_of(&look(&options).map.listed, first.identity().session_owner(), first.key()).is_some();
            !is_listed && !former.iter().any(is_let_in)
        });
        assert!(!is_let_in(&first));
        age(None);
        for (number, former) in others.iter().zip(&former) {
            assert_ne!(credentials_of(cluster.node(*number)).key(), former.key(), "node {number}");
        }

        cluster.nodes[away as usize - 1] = Some(RunningNode::start(&place));
        until("the node that was away is back, and follows the map", || {
            let status = look(&options);
            let told = cluster.node(away).stand_in.told.lock().unwrap();
            live(&status) == 3 && told.map.as_ref().is_some_and(|map| map.version >= status.map.version)
        });
    }
}
