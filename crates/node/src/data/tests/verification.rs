//! Verification of a replica on request.

use super::client::pattern;
use super::{Client, Cluster, scenario};
use crate::bridge::ToData;
use std::time::{Duration, Instant};
use weft_proto::admin::VerifyReplica;
use weft_types::ChunkId;

#[test]
fn a_verification_on_request_keeps_to_the_rate_of_a_resync() {
    scenario(|| async {
        let cluster = Cluster::start(1).await;
        let client = Client::open(&cluster).await;
        for index in 0..8 {
            client.write(client.chunk(1, index), 0, &pattern(1, 16)).await;
        }
        let group = cluster.map().pgs[0].clone();
        let secondary = *group.members.iter().find(|member| Some(member.disk) != group.primary).unwrap();
        cluster.stop_cleanly(secondary.node).await;
        cluster.resync_bytes_per_second.set(256 << 10);
        cluster.start_node(secondary.node).await;
        cluster.until_all_level().await;
        let (began, mut next) = (Instant::now(), Some(ChunkId::default()));
        while let Some(from) = next {
            let request = VerifyReplica { pg: group.pg, disk: secondary.disk, from, repair: false };
            let page = cluster.ask(secondary.node, |reply| ToData::Verify { request, reply }).await.unwrap();
            assert_eq!(page.unrepairable, None);
            next = page.next;
        }
        assert!(began.elapsed() >= Duration::from_millis(1900), "512 KiB took {:?}", began.elapsed());
    });
}
