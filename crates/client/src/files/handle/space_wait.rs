//! Repeats a change that found a disk full, for as long as the leader purges a trash for it (design 17.2).

use super::OpenFile;
use crate::session::Session;
use std::time::Duration;
use weft_types::ErrorKind;

const PAUSE: Duration = Duration::from_millis(250);

impl<S: Session> OpenFile<S> {
    /// The caller holds no gate, so that a snapshot or a truncation need not wait meanwhile.
    pub(super) async fn with_space<T, F>(&self, change: impl Fn() -> F) -> Result<T, ErrorKind>
    where
        F: Future<Output = Result<T, ErrorKind>>,
    {
        let (session, mut waited) = (self.session(), Duration::ZERO);
        loop {
            let refusals = session.space_refusals();
            let result = change().await;
            // The quota refuses with the same error.
            let is_of_disk = matches!(result, Err(ErrorKind::NoSpace)) && session.space_refusals() != refusals;
            let may_wait = is_of_disk && session.fail_after().is_none_or(|longest| waited < longest);
            if !may_wait || !Box::pin(session.is_space_coming()).await {
                return result;
            }
            Box::pin(session.sleep(PAUSE)).await;
            waited += PAUSE;
        }
    }
}
