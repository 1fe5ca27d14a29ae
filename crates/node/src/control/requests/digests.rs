//! The digests that commands wait for. One goes on for as long as its command keeps asking for it.

use crate::bridge::{DigestProgress, ToData};
use crate::control::data_link::DataLink;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};
use weft_proto::admin::{AdminReply, ReplicaDigest};
use weft_types::{ErrorKind, VolumeId};

/// A question is answered with the progress after this time.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
const MOST_RUNNING: usize = 16;

type Key = (VolumeId, u64);
type Outcome = watch::Receiver<Option<Vec<ReplicaDigest>>>;

struct Run {
    progress: Arc<DigestProgress>,
    result: Outcome,
    asked: Instant,
}

#[derive(Default)]
pub(crate) struct Digests(RefCell<BTreeMap<Key, Run>>);

impl Digests {
    pub(crate) async fn ask(self: &Rc<Self>, data: &Rc<DataLink>, volume: VolumeId, id: u64) -> AdminReply {
        let Some((progress, mut result)) = self.join(data, (volume, id)) else {
            return AdminReply::Failed(ErrorKind::Busy(format!("{MOST_RUNNING} digests are running")));
        };
        if let Ok(ended) = timeout(ANSWER_WITHIN, result.wait_for(Option::is_some)).await {
            self.0.borrow_mut().remove(&(volume, id));
            return ended
                .ok()
                .and_then(|digests| digests.clone())
                .map_or_else(super::admin::no_data, AdminReply::Digests);
        }
        let [chunks_done, chunks_total] =
            [&progress.chunks_done, &progress.chunks_total].map(|count| count.load(Ordering::Relaxed));
        AdminReply::Digesting { chunks_done, chunks_total }
    }

    fn join(self: &Rc<Self>, data: &Rc<DataLink>, key: Key) -> Option<(Arc<DigestProgress>, Outcome)> {
        let mut runs = self.0.borrow_mut();
        if runs.len() >= MOST_RUNNING && !runs.contains_key(&key) {
            return None;
        }
        let run = runs.entry(key).or_insert_with(|| {
            let (progress, (done, result), (reply, answer)) =
                (Arc::default(), watch::channel(None), oneshot::channel());
            let (data, message) =
                (Rc::clone(data), ToData::Digests { volume: key.0, progress: Arc::downgrade(&progress), reply });
            weft_transport::spawn_local(async move {
                data.send(message).await;
                done.send_replace(answer.await.ok());
            });
            weft_transport::spawn_local(Rc::clone(self).end_when_abandoned(key));
            Run { progress, result, asked: Instant::now() }
        });
        run.asked = Instant::now();
        Some((Arc::clone(&run.progress), run.result.clone()))
    }

    async fn end_when_abandoned(self: Rc<Self>, key: Key) {
        let end =
            || self.0.borrow().get(&key).map(|run| run.asked + ABANDONED_AFTER).filter(|end| *end > Instant::now());
        while let Some(end) = end() {
            sleep_until(end).await;
        }
        self.0.borrow_mut().remove(&key);
    }
}
