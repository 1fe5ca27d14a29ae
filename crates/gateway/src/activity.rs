//! Who is connected to a service, and with what load. The owner stores it, because commands cannot reach a gateway.

use crate::listening::{Counts, Listening};
use crate::server::Server;
use crate::service::Service;
use crate::store::{Record, ServiceFile};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use weft_iscsi::LunNumber;
use weft_types::SessionId;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Each record is a change of the metadata, so the load is the average of this time.
pub const LOAD_PERIOD: Duration = Duration::from_secs(10);
/// They have to fit into an extended attribute. The busiest are kept.
const MAX_CLIENTS: usize = 100;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Activity {
    /// Of the owner that saw it.
    pub session: SessionId,
    pub client_count: usize,
    pub clients: Vec<ClientActivity>,
    /// The initiators that hold a LUN by RESERVE(6) or (10), which is not stored otherwise.
    pub reserved: Vec<(LunNumber, String)>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClientActivity {
    /// `None` on a Unix socket.
    pub address: Option<IpAddr>,
    pub initiator: Option<String>,
    pub connections: u32,
    pub requests_per_second: u64,
    pub received_bytes_per_second: u64,
    pub sent_bytes_per_second: u64,
}

impl Record for Activity {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.activity";
}

pub(crate) async fn keep_stored(
    file: &ServiceFile,
    session: SessionId,
    listening: &Listening,
    server: &Server,
    service: &Service,
) -> Infallible {
    let (mut stored, mut period_began) = (None, Instant::now());
    let (mut totals, mut rates) = (BTreeMap::<u64, Counts>::new(), BTreeMap::<u64, Counts>::new());
    loop {
        sleep(LOOK_EVERY).await;
        let connections = listening.connections();
        if period_began.elapsed() >= LOAD_PERIOD {
            let period = std::mem::replace(&mut period_began, Instant::now()).elapsed();
            let before =
                std::mem::replace(&mut totals, connections.iter().map(|one| (one.number, one.counts)).collect());
            let rate =
                |number, now: &Counts| now.per_second_since(before.get(number).copied().unwrap_or_default(), period);
            rates = totals.iter().map(|(number, now)| (*number, rate(number, now))).collect();
        }
        let mut by_client = BTreeMap::<_, ClientActivity>::new();
        for one in connections {
            let rate = rates.get(&one.number).copied().unwrap_or_default();
            let client = by_client.entry((one.host, one.name.clone())).or_default();
            (client.address, client.initiator) = (one.host, one.name);
            client.connections += 1;
            client.requests_per_second += rate.requests;
            client.received_bytes_per_second += rate.received_bytes;
            client.sent_bytes_per_second += rate.sent_bytes;
        }
        let (client_count, mut clients) = (by_client.len(), by_client.into_values().collect::<Vec<_>>());
        clients.sort_by_key(|client| std::cmp::Reverse(client.requests_per_second));
        clients.truncate(MAX_CLIENTS);
        let holder = |lun| Some((lun, server.lun(lun)?.reserved_by()?));
        let reserved = service.units().iter().filter_map(|unit| holder(unit.lun)).collect();
        let activity = Some(Activity { session, client_count, clients, reserved });
        if let Some(changed) = activity.as_ref().filter(|_| activity != stored) {
            match file.write(changed).await {
                Ok(()) => stored = activity,
                Err(error) => tracing::debug!(%error, "the list of clients could not be stored"),
            }
        }
    }
}
