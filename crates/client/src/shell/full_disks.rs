//! What a session knows of full disks: how often it was refused, and whether the leader frees space for it (design 17.2).

use crate::session::{Session, within};
use std::cell::Cell;
use std::time::Duration;
use tokio::sync::Mutex;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::Query;
use weft_proto::trash::WantedFiles;
use weft_types::{BootTime, ErrorKind};

/// All writers that wait share one answer.
const ANSWER_SERVES_FOR: Duration = Duration::from_millis(200);
/// Longer than an election.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct FullDisks {
    refusals: Cell<u64>,
    has_news: Cell<bool>,
    answer: Mutex<Option<(BootTime, bool)>>,
}

impl FullDisks {
    pub fn note_refusal(&self) {
        self.refusals.set(self.refusals.get() + 1);
        self.has_news.set(true);
    }

    pub fn refusals(&self) -> u64 {
        self.refusals.get()
    }

    /// Whether there was a refusal since the last call.
    pub fn take_news(&self) -> bool {
        self.has_news.take()
    }

    pub async fn is_space_coming(&self, session: &impl Session) -> bool {
        let mut answer = self.answer.lock().await;
        if let Some((_, is_coming)) = answer.filter(|(at, _)| session.now().since(*at) < ANSWER_SERVES_FOR) {
            return is_coming;
        }
        let ask = async {
            // Any node answers the second request, and only the leader the first.
            session.query(Query::Deleted(WantedFiles::None)).await?;
            session.ask(ControlRequest::RoomWanted { session: session.id(), volume: session.volume().id }).await
        };
        let is_coming =
            matches!(within(session, PATIENCE, ask).await, Some(Ok(ControlReply::Refused(ErrorKind::WouldBlock))));
        *answer = Some((session.now(), is_coming));
        is_coming
    }
}
