//! How far a file reaches, and how much space it takes: asked of every placement group of its volume (design 7, "Size").
//!
//! Responsible for: collecting the highest end of any sequenced entry after the holder of a size cap was fenced.
//! Guarantees: an end is told only if every group has answered at the present map.

use crate::control::cluster::second_network::SecondNetwork;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinSet;
use weft_meta::records::SizeRecovery;
use weft_proto::data::{DataReply, DataRequest};
use weft_transport::connection::NoService;
use weft_transport::dialer::DialTarget;
use weft_transport::{Endpoint, Hello, PeerHandle, Service};
use weft_types::map::{ClusterMap, PgRecord};
use weft_types::{DataError, DiskId, NodeId, ObjectId, TruncateGeneration, VolumeId};

/// One group's answer; it may wait for its writes first.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A disk has about so many replicas of a volume.
const SAMPLED_GROUPS: usize = 32;

/// Connections to data ports, made when a size has to be recovered.
pub(crate) struct Extents {
    endpoint: Endpoint,
    hello: Rc<Cell<Hello>>,
    connections: RefCell<BTreeMap<SocketAddr, PeerHandle>>,
    second: Option<Rc<SecondNetwork>>,
}

impl Extents {
    pub(crate) fn new(endpoint: Endpoint, hello: Rc<Cell<Hello>>, second: Option<Rc<SecondNetwork>>) -> Self {
        Self { endpoint, hello, connections: RefCell::default(), second }
    }

    fn connection(&self, node: NodeId, address: SocketAddr) -> PeerHandle {
        let fallback = self.second.as_ref().and_then(|second| second.route_to(node, address.port()));
        let (endpoint, address) = fallback.unwrap_or_else(|| (self.endpoint.clone(), address));
        let mut connections = self.connections.borrow_mut();
        let dial = || {
            let target = DialTarget { address, expect: None, hello: Rc::clone(&self.hello) };
            PeerHandle::dial(&endpoint, target, Rc::new(NoService))
        };
        connections.entry(address).or_insert_with(dial).clone()
    }

    /// The space that an object takes on a disk, from some of the groups there. `None` when one of them did not answer.
    pub(crate) async fn bytes_on(
        &self,
        map: &ClusterMap,
        (volume, disk): (VolumeId, DiskId),
        object: ObjectId,
    ) -> Option<u64> {
        let is_there = |pg: &&PgRecord| pg.pg.volume == volume && pg.members.iter().any(|member| member.disk == disk);
        let (groups, mut asked) = (map.pgs.iter().filter(is_there), JoinSet::new());
        for pg in groups.clone().take(SAMPLED_GROUPS) {
            let generation = TruncateGeneration(0);
            asked.spawn_local(self.ask_primary(map, pg, object, generation)?);
        }
        let (sampled, mut bytes) = (asked.len().max(1) as u64, 0);
        while let Some(answer) = asked.join_next().await {
            bytes += answer.ok().flatten()?.allocated_bytes;
        }
        Some(bytes * groups.count() as u64 / sampled)
    }

    fn ask_primary(
        &self,
        map: &ClusterMap,
        pg: &PgRecord,
        object: ObjectId,
        generation: TruncateGeneration,
    ) -> Option<impl Future<Output = Option<Extent>> + use<>> {
        let primary = pg.primary_member()?.node;
        let address = map.nodes.iter().find(|node| node.id == primary)?.data_address;
        let peer = self.connection(primary, address);
        let request = DataRequest::ObjectExtent { pg: pg.pg, map_version: map.version, object, generation };
        Some(async move { ask(&peer, &request).await })
    }

    /// `None` when some group did not answer.
    pub(crate) async fn highest_end(&self, map: &ClusterMap, recovery: &SizeRecovery) -> Option<u64> {
        let SizeRecovery { volume, object, generation, .. } = *recovery;
        let mut asked = JoinSet::new();
        for pg in map.pgs.iter().filter(|pg| pg.pg.volume == volume) {
            asked.spawn_local(self.ask_primary(map, pg, object, generation)?);
        }
        let mut highest = 0;
        while let Some(answer) = asked.join_next().await {
            highest = highest.max(answer.ok().flatten()?.end_bytes);
        }
        Some(highest)
    }
}

struct Extent {
    end_bytes: u64,
    allocated_bytes: u64,
}

async fn ask(peer: &PeerHandle, request: &DataRequest) -> Option<Extent> {
    let connection = peer.wait_up(TIMEOUT).await?;
    let answer = connection.call::<_, Result<DataReply, DataError>>(Service::Data, request, (), TIMEOUT).await;
    match answer {
        Ok((Ok(DataReply::ObjectExtent { end_bytes, allocated_bytes, .. }), _)) => {
            Some(Extent { end_bytes, allocated_bytes })
        }
        Ok((other, _)) => {
            tracing::debug!(?other, "a placement group did not report where a file's data ends");
            None
        }
        Err(error) => {
            tracing::debug!(%error, "a placement group did not report where a file's data ends");
            None
        }
    }
}
