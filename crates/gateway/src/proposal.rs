//! How a command asks a service's owner whether it could serve a changed definition, and waits until it does.

use crate::service::Service;
use crate::store::{Ownership, Record, ServiceFile};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use weft_types::{ErrorKind, SessionId};

const PATIENCE: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Tells definitions apart.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Digest([u8; 8]);

impl Digest {
    #[must_use]
    pub fn of(service: &Service) -> Self {
        let hash = blake3::hash(&serde_json::to_vec(service).unwrap_or_default());
        Self(std::array::from_fn(|at| hash.as_bytes()[at]))
    }
}

/// The owner replaces the question with its answer.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Proposal {
    Asked(Box<Service>),
    Answered { about: Digest, obstacle: Option<String> },
}

impl Record for Proposal {
    const ATTRIBUTE: &'static [u8] = b"trusted.weft.proposal";
}

/// The owner of this session, if it still serves and takes part. One of an earlier release does not.
async fn serving(file: &ServiceFile, owner: SessionId) -> Result<Option<Ownership>, ErrorKind> {
    Ok(file.read::<Ownership>().await?.filter(|now| now.session == owner && now.is_serving && now.definition.is_some()))
}

/// Why the owner could not serve `changed`. `None` also when it does not answer: a hung gateway must not block a change.
///
/// # Errors
/// What the cluster refuses.
pub async fn obstacle(file: &ServiceFile, owner: SessionId, changed: &Service) -> Result<Option<String>, ErrorKind> {
    // Without its LUNs, which the command checks itself, it takes little of the file's attributes.
    let changed = changed.without_units();
    let answer = async {
        file.write(&Proposal::Asked(Box::new(changed.clone()))).await?;
        while let Some(Ownership { host, .. }) = serving(file, owner).await? {
            if let Some(Proposal::Answered { about, obstacle }) = file.read().await?
                && about == Digest::of(&changed)
            {
                return Ok(obstacle.map(|why| format!("{host} could not serve it: {why}")));
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(None)
    };
    let answer = timeout(PATIENCE, answer).await.unwrap_or(Ok(None));
    file.remove(Proposal::ATTRIBUTE).await.and(answer)
}

/// Returns whether the owner has stopped serving the former definition.
///
/// # Errors
/// What the cluster refuses.
pub async fn until_applied(file: &ServiceFile, owner: SessionId, changed: &Service) -> Result<bool, ErrorKind> {
    let applied = async {
        while serving(file, owner).await?.is_some_and(|now| now.definition != Some(Digest::of(changed))) {
            sleep(LOOK_EVERY).await;
        }
        Ok(true)
    };
    timeout(PATIENCE, applied).await.unwrap_or(Ok(false))
}
