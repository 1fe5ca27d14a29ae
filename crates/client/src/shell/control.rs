//! Calls to the metadata leader: finds it, follows redirects, tries every node, numbers what changes something.

use super::network::{Network, NoAnswer};
use crate::core::retry::{pause, timed_out};
use crate::core::{LeaderFinder, NameCache, RequestNumbers, namespace_reply};
use crate::crash::Notes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, oneshot};
use weft_local::clock::boot_time;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::names::LeasedRequest;
use weft_proto::namespace::{Mutation, NamespaceReply, Query};
use weft_proto::snapshots::SnapshotChange;
use weft_transport::OTHER_AUTHORITY;
use weft_types::limits::MAX_CLIENT_MUTATIONS_IN_FLIGHT;
use weft_types::{ErrorKind, RequestNumber, SessionId, VolumeId};

/// Deadline of one attempt at one node. A leader that lost its quorum must not hold a request for long.
const ATTEMPT_DEADLINE: Duration = Duration::from_millis(1500);
const FORMER_IDENTITY: &str = "this identity is from before `weft cluster rotate-ca`; move its directory away, then run `weft client join` \
                               with a new token, or for an administrator `weft cluster admin --dir /var/lib/weft` on a node";

pub struct Control {
    network: Rc<dyn Network>,
    finder: RefCell<LeaderFinder>,
    moved: Notify,
    answered_at: Cell<Option<SocketAddr>>,
    /// Nodes with a certificate of another authority than this identity has, since any node last answered.
    of_other_authority: RefCell<BTreeSet<SocketAddr>>,
    /// `None` waits for ever.
    fail_after: Option<Duration>,
}

impl Control {
    pub fn new(network: Rc<dyn Network>, addresses: Vec<SocketAddr>, fail_after: Option<Duration>) -> Self {
        Self {
            network,
            finder: RefCell::new(LeaderFinder::new(addresses)),
            moved: Notify::new(),
            answered_at: Cell::new(None),
            of_other_authority: RefCell::default(),
            fail_after,
        }
    }

    /// The addresses of a map. The one that answered stays: a node that has moved has its former one in the map until it has registered.
    pub fn learned(&self, mut addresses: Vec<SocketAddr>) {
        let answered = self.answered_at.get().filter(|address| !addresses.is_empty() && !addresses.contains(address));
        addresses.extend(answered);
        self.finder.borrow_mut().learned(addresses);
    }

    /// Adds addresses to those that are tried in turn.
    pub fn also_try(&self, addresses: &[SocketAddr]) {
        let mut known = self.known();
        let new: Vec<SocketAddr> = addresses.iter().copied().filter(|address| !known.contains(address)).collect();
        known.extend(new);
        self.finder.borrow_mut().learned(known);
    }

    pub fn known(&self) -> Vec<SocketAddr> {
        self.finder.borrow().known().to_vec()
    }

    /// Whether the last attempt found no leader.
    pub fn is_searching(&self) -> bool {
        self.finder.borrow().failures() > 0
    }

    fn note_authority(&self, address: SocketAddr, reply: &Result<ControlReply, NoAnswer>) {
        let mut of_other = self.of_other_authority.borrow_mut();
        match reply {
            Ok(_) => of_other.clear(),
            Err(NoAnswer(why)) if why.contains(OTHER_AUTHORITY) && of_other.insert(address) => {
                if of_other.len() == self.finder.borrow().known().len() && self.fail_after.is_none() {
                    tracing::error!("{FORMER_IDENTITY}");
                }
            }
            Err(_) => {}
        }
    }

    pub fn network(&self) -> &Rc<dyn Network> {
        &self.network
    }

    /// Asks one node once, wherever the leader is believed to be.
    ///
    /// # Errors
    /// A sentence on why there is no answer of the leader; the finder has moved on.
    pub async fn try_once(&self, request: ControlRequest, deadline: Duration) -> Result<ControlReply, String> {
        let Some(address) = self.finder.borrow().current() else {
            return Err("no control address is known".into());
        };
        tracing::debug!(%address, session = ?request.session(), number = ?request.number(), "asking");
        let relayed_to = self.finder.borrow().relayed_to();
        let request = if relayed_to.is_some() { ControlRequest::Relay(Box::new(request)) } else { request };
        let reply = self.network.control(address, request, deadline).await;
        self.note_authority(address, &reply);
        let failed = match reply {
            Ok(ControlReply::NotLeader { leader }) => {
                let (mut finder, leader) = (self.finder.borrow_mut(), leader.map(|(_, at)| at));
                if relayed_to.is_some() {
                    finder.redirected(address, leader);
                } else {
                    finder.redirected_or_relayed(address, leader);
                }
                Err(format!("{address} does not lead the metadata group"))
            }
            Ok(ControlReply::Refused(ErrorKind::Unavailable(why))) => {
                self.finder.borrow_mut().unreachable(address);
                Err(format!("{address} cannot answer now: {why}"))
            }
            Ok(reply) => {
                self.finder.borrow_mut().answered(address);
                self.answered_at.set(Some(address));
                return Ok(reply);
            }
            Err(error) => {
                self.finder.borrow_mut().was_silent(address);
                Err(format!("{address}: {error}"))
            }
        };
        if self.finder.borrow().current() != Some(address) {
            self.moved.notify_waiters();
        }
        failed
    }

    /// While the leader is asked through a relay: tries the direct path, and returns the leader's address if that still fails.
    pub async fn unreached_leader(&self, deadline: Duration) -> Option<SocketAddr> {
        let leader = self.finder.borrow().relayed_to()?;
        let is_reached = self.network.control(leader, ControlRequest::KeyAge, deadline).await.is_ok();
        if is_reached {
            self.finder.borrow_mut().reached(leader);
        }
        (!is_reached).then_some(leader)
    }

    /// Whether the leader is asked through another node.
    pub fn is_relayed(&self) -> bool {
        self.finder.borrow().relayed_to().is_some()
    }

    /// Ends when somebody found that the leader is elsewhere.
    pub async fn leader_moved(&self) {
        self.moved.notified().await;
    }

    /// Asks until the leader answers, or `fail_after` is over. `request` is made anew for each attempt.
    ///
    /// # Errors
    /// `TimedOut`; `Refused` when the identity is of a former certificate authority.
    pub async fn call(
        &self,
        patience: Option<Duration>,
        mut request: impl FnMut() -> ControlRequest,
    ) -> Result<ControlReply, ErrorKind> {
        let began = boot_time();
        loop {
            let why = match self.try_once(request(), ATTEMPT_DEADLINE).await {
                Ok(reply) => return Ok(reply),
                Err(why) => why,
            };
            tracing::debug!(why, "asking again");
            let waited = boot_time().since(began);
            let is_over = patience.is_some_and(|limit| waited >= limit);
            let (rejecting, known) = (self.of_other_authority.borrow().len(), self.finder.borrow().known().len());
            if patience.is_some() && (rejecting >= known.max(1) || is_over && rejecting * 2 > known) {
                return Err(ErrorKind::Refused(FORMER_IDENTITY.to_owned()));
            }
            if is_over {
                return Err(timed_out(waited, format!("no metadata leader answered (last: {why})")));
            }
            // The first redirect is followed at once.
            let failures = self.finder.borrow().failures();
            if failures > 1 {
                tokio::time::sleep(pause(failures - 1)).await;
            }
        }
    }

    /// As `call`, with the patience that the mount was given.
    ///
    /// # Errors
    /// `TimedOut` only.
    pub async fn ask(&self, request: ControlRequest) -> Result<ControlReply, ErrorKind> {
        self.call(self.fail_after, || request.clone()).await
    }

    /// # Errors
    /// The answer's refusal, or `TimedOut`.
    pub async fn query(&self, volume: VolumeId, query: Query) -> Result<NamespaceReply, ErrorKind> {
        namespace_reply(self.ask(ControlRequest::Query { volume, query }).await?)
    }
}

/// Mutations of one session.
pub struct Mutations {
    control: Rc<Control>,
    session: SessionId,
    volume: VolumeId,
    numbers: RefCell<RequestNumbers>,
    answered: Notify,
    pub names: RefCell<NameCache>,
    pub(crate) notes: Notes,
    permits: Rc<Semaphore>,
    /// For what other sessions wait for: it must not stand behind requests that wait for those sessions.
    owed_permits: Rc<Semaphore>,
}

impl Mutations {
    pub fn new(control: Rc<Control>, session: SessionId, volume: VolumeId, numbers: RequestNumbers) -> Self {
        let permits = Rc::new(Semaphore::new(MAX_CLIENT_MUTATIONS_IN_FLIGHT));
        let owed_permits = Rc::new(Semaphore::new(MAX_CLIENT_MUTATIONS_IN_FLIGHT));
        Self {
            control,
            session,
            volume,
            numbers: RefCell::new(numbers),
            answered: Notify::new(),
            names: RefCell::default(),
            notes: Notes::default(),
            permits,
            owed_permits,
        }
    }

    /// The number that comes next; `None` while a request is not answered.
    pub fn left(&self) -> Option<RequestNumber> {
        self.numbers.borrow().left()
    }

    pub fn next(&self) -> RequestNumber {
        self.numbers.borrow().next()
    }

    pub fn low_water(&self) -> RequestNumber {
        self.numbers.borrow().low_water()
    }

    /// Does it once, across leader changes. Runs to its end even if the caller goes away: a request whose number was
    /// used may be done any time until it is answered.
    ///
    /// # Errors
    /// The answer's refusal, or `TimedOut`.
    pub async fn run(self: &Rc<Self>, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        match self.notes.earlier_reply(&mutation) {
            // The size cap and the size in that reply are out of date.
            Some(NamespaceReply::Opened { record, others: earlier, .. }) => {
                let write = !matches!(mutation, Mutation::Open { write: false, .. });
                let again = Mutation::Open { inode: record.attributes.inode, write, truncate: false };
                match self.run_now(again).await? {
                    NamespaceReply::Opened { record, size_cap, .. } => {
                        Ok(NamespaceReply::Opened { record, size_cap, others: earlier })
                    }
                    other => Ok(other),
                }
            }
            Some(reply) => Ok(reply),
            None => self.run_now(mutation).await,
        }
    }

    async fn run_now(self: &Rc<Self>, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        let receiver = self.begin(mutation);
        let gone = || ErrorKind::Io("the client is shutting down".into());
        match self.control.fail_after {
            None => receiver.await.unwrap_or_else(|_| Err(gone())),
            Some(limit) => match tokio::time::timeout(limit, receiver).await {
                Ok(result) => result.unwrap_or_else(|_| Err(gone())),
                Err(_) => Err(timed_out(limit, "no metadata leader answered")),
            },
        }
    }

    /// The same, however long it takes: for what must not happen after something that is begun later.
    ///
    /// # Errors
    /// The answer's refusal.
    pub async fn run_to_the_end(self: &Rc<Self>, mutation: Mutation) -> Result<NamespaceReply, ErrorKind> {
        self.begin(mutation).await.unwrap_or_else(|_| Err(ErrorKind::Io("the client is shutting down".into())))
    }

    fn begin(self: &Rc<Self>, mutation: Mutation) -> oneshot::Receiver<Result<NamespaceReply, ErrorKind>> {
        let (sender, receiver) = oneshot::channel();
        let (this, logged) = (Rc::clone(self), self.notes.request_of(&mutation));
        weft_transport::spawn_local(async move {
            let owed = matches!(
                mutation,
                Mutation::ReleaseSizeCap { .. }
                    | Mutation::AcknowledgeTruncate { .. }
                    | Mutation::Snapshots(
                        SnapshotChange::Paused { .. }
                            | SnapshotChange::Seal { .. }
                            | SnapshotChange::SealInSteps { .. }
                    )
            );
            let permits = if owed { &this.owed_permits } else { &this.permits };
            let Ok(_permit) = permits.acquire().await else { return };
            while !owed && this.numbers.borrow().is_crowded() {
                this.answered.notified().await;
            }
            let number = this.numbers.borrow_mut().begin();
            this.names.borrow_mut().change_begins(&mutation);
            logged.inspect(|request| this.notes.asked(*request, number, &mutation));
            let reply = this.until_answered(number, &mutation).await;
            logged.inspect(|request| this.notes.answered(*request, &mutation, &reply));
            this.names.borrow_mut().change_ends(&mutation, &reply);
            this.numbers.borrow_mut().answered(number);
            this.answered.notify_waiters();
            // The caller may have gone away.
            let _ = sender.send(reply);
        });
        receiver
    }
}

impl Mutations {
    /// For ever: the mark must not pass a number that may still be acted on.
    async fn until_answered(&self, number: RequestNumber, mutation: &Mutation) -> Result<NamespaceReply, ErrorKind> {
        let mut refused = 0u32;
        loop {
            let request = || {
                let request =
                    LeasedRequest::Mutate { request: number, low_water: self.low_water(), mutation: mutation.clone() };
                self.names.borrow().request(self.session, self.volume, request)
            };
            let asked = self.names.borrow().asked(boot_time());
            match self
                .control
                .call(None, request)
                .await
                .and_then(|reply| self.names.borrow_mut().answered(asked, reply))
            {
                // "Not yet": the leader did not take it, and wants the same request again (a cut is under way).
                Err(ErrorKind::WouldBlock) => {
                    refused = refused.saturating_add(1);
                    tokio::time::sleep(pause(refused)).await;
                }
                reply => return reply,
            }
        }
    }
}
