//! The replies to requests that must happen once. A retransmission, on whichever connection, waits for the first reply and gets it (design
//! 11.5).

use crate::mutants::{Mutant, planted};
use crate::results::Results;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// Some 6 MiB, and more than can be under way.
const MAX_REPLIES: usize = 16 << 10;
/// Clients retransmit within a minute or two. After a reboot, one may use an old number for the same request.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// The host, and the hash of the call's number and arguments. A retransmission may have newer credentials.
type Key = (IpAddr, blake3::Hash);

#[derive(Default)]
pub struct ReplyCache {
    replies: HashMap<Key, Rc<OnceCell<Results>>>,
    by_age: VecDeque<(Instant, Key)>,
}

impl ReplyCache {
    /// The first caller that asks the cell for its value does the request.
    pub fn cell(&mut self, host: IpAddr, xid: u32, request: &[u8]) -> Rc<OnceCell<Results>> {
        if planted(Mutant::NoReplyCache) {
            return Rc::default();
        }
        while let Some((since, key)) = self.by_age.front()
            && (self.by_age.len() >= MAX_REPLIES || since.elapsed() >= KEPT_FOR && self.replies[key].initialized())
        {
            self.replies.remove(key);
            self.by_age.pop_front();
        }
        let key = (host, blake3::Hasher::new().update(&xid.to_be_bytes()).update(request).finalize());
        Rc::clone(self.replies.entry(key).or_insert_with(|| {
            self.by_age.push_back((Instant::now(), key));
            Rc::default()
        }))
    }
}
