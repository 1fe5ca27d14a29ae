//! The thread of one service on a gateway: waits for the service's lock, serves while it has it, and begins again with a new session.
//!
//! Guarantees: the lock is given up only when no request is under way; otherwise the session is left to be fenced (design 11.1).

use crate::daemon::Assignment;
use crate::owner::Owner;
use crate::readiness;
use crate::service::Service;
use crate::store::{Handover, OwnerLock, Record, ServiceFile};
use std::cell::{Cell, OnceCell};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use weft_client::Client;
use weft_export::Budget;
use weft_types::{ErrorKind, SessionKind};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A gateway waits so long for each service that it has, so that the one with the fewest takes the next.
const DELAY_PER_SERVICE: Duration = Duration::from_millis(50);
/// How long the others leave a service to the host that an administrator has named.
const LEAVE_TO_CHOSEN: Duration = Duration::from_millis(1500);
/// After a handover or a failure, another gateway should have the service before this one stands by again.
const REST: Duration = Duration::from_secs(3);
const END_PATIENCE: Duration = Duration::from_secs(10);

/// The service's definition as the daemon has last read it. The sender is dropped when the thread has to end.
pub type Definitions = watch::Receiver<Service>;

async fn until_dismissed(definitions: &Definitions) {
    let mut definitions = definitions.clone();
    while definitions.changed().await.is_ok() {}
}

pub fn run(assignment: &Assignment, definitions: &Definitions) {
    let _span = tracing::info_span!("service", name = assignment.name).entered();
    let mut logged = None;
    while definitions.has_changed().is_ok() {
        // A runtime for each session: whatever is left of a fenced one goes with it.
        let outcome = weft_client::block_on(with_one_session(assignment, definitions));
        let trouble = outcome.unwrap_or_else(|error| Err(error.to_string())).err();
        if let Some(why) = trouble.as_ref().filter(|_| trouble != logged) {
            tracing::warn!("not serving: {why}");
        }
        logged = trouble;
        if weft_client::block_on(async { timeout(REST, until_dismissed(definitions)).await }).is_err() {
            std::thread::sleep(REST);
        }
    }
}

/// A host that could not serve has no session, and so does not count as a standby.
fn check_host(assignment: &Assignment, definitions: &Definitions) -> Result<(), String> {
    let service = definitions.borrow().clone();
    readiness::examine(&assignment.options, &assignment.name, &service)?.obstacle.map_or(Ok(()), Err)
}

async fn with_one_session(assignment: &Assignment, definitions: &Definitions) -> Result<(), String> {
    check_host(assignment, definitions)?;
    let (options, mount_point) = (&assignment.options, SessionKind::mount_point_of_service(&assignment.name));
    let client = tokio::select! {
        client = Client::connect(&options.connect, &options.volume, &mount_point) => client.map_err(|error| error.to_string())?,
        () = until_dismissed(definitions) => return Ok(()),
    };
    let (file, budget, lock, is_owner) =
        (ServiceFile::new(&client, assignment.file), Budget::of_service(), Cell::new(None), Cell::new(false));
    let owner = Owner { assignment, client: &client, file: &file, budget: &budget, disks: OnceCell::new() };
    let work = async {
        // Kept outside of this future, because closing the file frees the lock.
        lock.set(Some(stand_by(assignment, definitions, &client, &file).await?));
        is_owner.set(true);
        let _counted = Counted::new(assignment);
        file.remove(Handover::ATTRIBUTE).await.map_err(|error| error.to_string())?;
        owner.serve().await
    };
    let outcome = tokio::select! {
        biased;
        () = client.until_fenced() => return Err("this gateway was fenced, because the cluster had not heard from it".to_owned()),
        () = until_dismissed(definitions) => Ok(()),
        outcome = work => outcome,
    };
    let end = async {
        // The tasks of the connections end when they are next polled.
        sleep(Duration::from_millis(1)).await;
        budget.until_service_is_idle().await;
        if is_owner.get() {
            // It fails for a service that was deleted.
            let _ = owner.report_end(outcome.clone().err()).await;
            tracing::info!("giving the service up");
        }
        // The images first, for the next owner has to find them unlocked.
        if let Some(disks) = owner.disks.get() {
            disks.close_idle(Duration::ZERO).await;
        }
        client.clone().close().await
    };
    if !matches!(timeout(END_PATIENCE, end).await, Ok(Ok(()))) {
        tracing::warn!("the session was not closed in order, so the cluster fences it");
    }
    client.leave();
    outcome
}

/// Counts a service among those of this gateway.
struct Counted<'a> {
    assignment: &'a Assignment,
    others: u32,
}

impl<'a> Counted<'a> {
    fn new(assignment: &'a Assignment) -> Self {
        Self { assignment, others: assignment.owned.fetch_add(1, Ordering::Relaxed) }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.assignment.owned.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns with the lock.
async fn stand_by(
    assignment: &Assignment,
    definitions: &Definitions,
    client: &Client,
    file: &ServiceFile,
) -> Result<OwnerLock, String> {
    let failed = |error: ErrorKind| error.to_string();
    let lock = file.open().await.map_err(failed)?;
    tracing::info!("standing by");
    for round in 0_u64.. {
        if round.is_multiple_of(20) {
            check_host(assignment, definitions)?;
        }
        if !lock.is_held_elsewhere().await.map_err(failed)? {
            let claim = Counted::new(assignment);
            let chosen = file.read::<Handover>().await.ok().flatten().and_then(|handover| handover.to_host);
            let delay = match chosen {
                Some(host) if host == assignment.options.connect.host => Duration::ZERO,
                Some(_) => LEAVE_TO_CHOSEN,
                None => (DELAY_PER_SERVICE * claim.others).min(LEAVE_TO_CHOSEN / 2),
            };
            sleep(delay).await;
            check_host(assignment, definitions)?;
            // A gateway that wakes from a long pause would take the service and be fenced at once.
            if client.is_live() && lock.try_take().await.map_err(failed)? {
                break;
            }
        }
        sleep(LOOK_EVERY).await;
    }
    Ok(lock)
}
