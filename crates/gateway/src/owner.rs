//! What the holder of a service's lock does: serves it, follows its definition, and reports its state.
//!
//! Guarantees: when this ends or is dropped, the connections are reset and then the addresses are removed. Requests under way go on, and
//! the caller waits for them before it gives up the lock (design 11.1).

use crate::daemon::Assignment;
use crate::floating::{self, Floating};
use crate::listening::Listening;
use crate::peers::Peers;
use crate::proposal::{Digest, Proposal};
use crate::readiness::{self, Fingerprint};
use crate::server::{Review, Server, locking_of};
use crate::service::Service;
use crate::store::{Clearing, Handover, Ownership, Record, Restored, ServiceFile, record_event};
use crate::{activity, claims, probe, secrets};
use std::cell::OnceCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;
use weft_client::Client;
use weft_export::{Budget, Disks};
use weft_types::{ErrorKind, EventKind};

const READ_ORDERS_EVERY: Duration = Duration::from_millis(500);
const TIDY_EVERY: Duration = Duration::from_secs(1);
const REVIEW_EVERY: Duration = Duration::from_secs(3);
/// They have to fit into an extended attribute.
const MAX_TROUBLES: usize = 8;

pub struct Owner<'a> {
    pub assignment: &'a Assignment,
    pub client: &'a Client,
    pub file: &'a ServiceFile,
    pub budget: &'a Budget,
    /// They outlive [`Self::serve`], and so do their locks.
    pub disks: OnceCell<Rc<Disks>>,
}

enum Next {
    Restart,
    HandOver,
}

/// The fields are dropped in this order: a reset can be sent only from an address that the host has.
struct Front {
    listening: Listening,
    floating: Floating,
}

impl Owner<'_> {
    /// Returns when an administrator moves the service.
    pub async fn serve(&self) -> Result<(), String> {
        let definition = async || self.file.definition().await.map_err(|error| error.to_string());
        if self.file.read::<Restored>().await.map_err(|error| error.to_string())?.is_some() {
            return Err(format!(
                "its settings are those of a metadata backup, and may admit clients that were shut out later: check them, and run \
                 `weft gateway set {} --accept`",
                self.assignment.name
            ));
        }
        let mut service = definition().await?;
        let disks = self.disks.get_or_init(|| Disks::new(self.client.clone(), locking_of(&service)));
        let peers = Rc::new(Peers::load(self.file).await);
        loop {
            if matches!(self.serve_as(&service, disks, &peers).await?, Next::HandOver) {
                return Ok(());
            }
            // The next server reads the reservations that these requests may still change.
            self.budget.until_service_is_idle().await;
            service = definition().await?;
        }
    }

    async fn serve_as(&self, service: &Service, disks: &Rc<Disks>, peers: &Rc<Peers>) -> Result<Next, String> {
        let (assignment, mut troubles) = (self.assignment, Vec::new());
        let secrets = secrets::examine(service, &assignment.secrets())?.map(|found| found.fingerprint);
        let places = floating::places(&service.endpoint)?;
        probe::adopt(self.file, &places).await?;
        let server = Server::start(&assignment.name, service, self.file, disks, &assignment.secrets()).await?;
        let front = Front {
            listening: Listening::open(service, &assignment.socket(), &mut troubles)?,
            floating: Floating(places),
        };
        tracing::info!(protocol = service.protocol.name(), addresses = ?service.endpoint.addresses(), "serving");
        tokio::select! {
            biased;
            why = front.floating.keep(self.client, peers) => Err(why),
            never = front.listening.accept(&server, self.client, self.budget, peers) => match never {},
            never = peers.keep_stored(self.file), if !front.floating.0.is_empty() => match never {},
            never = front.listening.answer_datagrams(&server) => match never {},
            never = activity::keep_stored(self.file, self.client.session(), &front.listening, &server, service) => match never {},
            never = tidy(&server, disks) => match never {},
            next = self.follow_orders(&server, service) => next.map_err(|error| error.to_string()),
            next = self.review(&server, service, disks, &troubles, secrets) => next.map_err(|error| error.to_string()),
        }
    }

    async fn follow_orders(&self, server: &Server, service: &Service) -> Result<Next, ErrorKind> {
        loop {
            sleep(READ_ORDERS_EVERY).await;
            // An order that this release cannot read is none.
            if self
                .file
                .read::<Handover>()
                .await
                .ok()
                .flatten()
                .is_some_and(|handover| handover.from == self.client.session())
            {
                return Ok(Next::HandOver);
            }
            if self.file.definition().await? != *service {
                return Ok(Next::Restart);
            }
            if let Ok(Some(Proposal::Asked(changed))) = self.file.read().await {
                let answer =
                    Proposal::Answered { about: Digest::of(&changed), obstacle: self.try_out(&changed).await.err() };
                if let Err(error) = self.file.write(&answer).await {
                    tracing::warn!(%error, "a command could not be answered");
                }
            }
            if let Ok(Some(clearing)) = self.file.read::<Clearing>().await
                && clearing.owner == self.client.session()
                && let Some(lun) = server.lun(clearing.lun).cloned()
            {
                // In a task and with a permit, like a command: a restart of the server must wait for it, and not cancel it.
                let permit = self.budget.take(0).await;
                let cleared = tokio::task::spawn_local(async move {
                    (lun.clear_reservations(clearing.initiator.as_deref()).await, permit).0
                });
                if matches!(cleared.await, Ok(Ok(()))) {
                    self.file.remove(Clearing::ATTRIBUTE).await?;
                }
            }
        }
    }

    async fn try_out(&self, changed: &Service) -> Result<(), String> {
        readiness::examine(&self.assignment.options, &self.assignment.name, changed)?.obstacle.map_or(Ok(()), Err)?;
        probe::check(self.file, &floating::places(&changed.endpoint)?).await
    }

    /// `former` is what the last owner has stored.
    async fn record_takeover(&self, former: Option<Ownership>) {
        let name = &self.assignment.name;
        let (kind, what) = match former {
            Some(former) if former.session == self.client.session() => return,
            Some(former) if former.is_serving => (
                EventKind::ServiceFailedOver,
                format!("took the gateway service {name} over from {}, which failed", former.host),
            ),
            _ => (EventKind::ServiceChanged, format!("serves the gateway service {name}")),
        };
        if let Err(error) = record_event(self.client, kind, what).await {
            tracing::debug!(%error, "the event was not recorded");
        }
    }

    async fn review(
        &self,
        server: &Server,
        service: &Service,
        disks: &Disks,
        at_start: &[String],
        secrets: Option<Fingerprint>,
    ) -> Result<Next, ErrorKind> {
        let (mut reported, mut former) = (None, Some(self.file.read::<Ownership>().await.ok().flatten()));
        loop {
            let Review::Serves(found) = server.review(service, self.file, disks).await else {
                return Ok(Next::Restart);
            };
            let troubles = at_start.iter().cloned().chain(found).take(MAX_TROUBLES).collect();
            let ownership =
                Ownership { secrets, definition: Some(Digest::of(service)), ..self.ownership(true, troubles) };
            // A command of an earlier release changes a service without its claims.
            if self.file.definition().await? == *service
                && let Err(error) = claims::store(self.client, self.file, &[service]).await
            {
                tracing::warn!(%error, "the files of the service could not be protected against deletion");
            }
            if reported.as_ref() != Some(&ownership) {
                ownership.troubles.iter().for_each(|trouble| tracing::warn!("{trouble}"));
                // Clients are served all the same, and the next round tries again.
                match self.file.write(&ownership).await {
                    Ok(()) => reported = Some(ownership),
                    Err(error) => tracing::warn!(%error, "the state of the service could not be stored"),
                }
            }
            if let Some(former) = former.take() {
                self.record_takeover(former).await;
            }
            sleep(REVIEW_EVERY).await;
        }
    }

    fn ownership(&self, is_serving: bool, troubles: Vec<String>) -> Ownership {
        Ownership {
            host: self.assignment.options.connect.host.clone(),
            session: self.client.session(),
            is_serving,
            troubles,
            secrets: None,
            definition: None,
        }
    }

    pub async fn report_end(&self, why: Option<String>) -> Result<(), ErrorKind> {
        self.file.write(&self.ownership(false, why.into_iter().collect())).await
    }
}

async fn tidy(server: &Server, disks: &Disks) -> Infallible {
    loop {
        sleep(TIDY_EVERY).await;
        server.tidy(disks).await;
    }
}
