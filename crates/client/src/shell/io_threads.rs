//! Threads that take TLS, sockets and hashing off a session's own thread (decision 0058).
//!
//! Each has its own connections. Numbers, routes and retries stay with the session. Guarantees: every call is answered once, on the
//! session's thread, so it counts as under way until then; the core bounds how many there are. Must not know: what a request means.

use super::network::{DataAnswer, DataCall, Network, NoAnswer};
use super::quic::QuicNetwork;
use crate::identity::Identity;
use crate::options::ConnectOptions;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::Rc;
use tokio::sync::{mpsc, oneshot};
use weft_transport::Credentials;
use weft_transport::lane::BULK_BYTES;

/// With fewer small requests under way, the two wake-ups cost more than a thread saves.
const SMALL_FROM_IN_FLIGHT: usize = 8;
/// Requests that follow each other go to the same thread, so that they share its system calls.
const BATCH_BYTES: usize = 128 << 10;

type OnAnswer = Box<dyn FnOnce(DataAnswer)>;
type Waiting = Rc<RefCell<HashMap<u64, OnAnswer>>>;

#[expect(clippy::large_enum_variant, reason = "nearly every order is a call")]
enum Order {
    Call(u64, DataCall),
    Run(Box<dyn FnOnce() + Send>),
    KeepOnly(Vec<SocketAddr>),
    Renew(Box<Credentials>),
    DialAnew,
}

/// The threads end when this is dropped.
pub struct IoThreads {
    orders: Vec<mpsc::UnboundedSender<Order>>,
    waiting: Waiting,
    last_call: Cell<u64>,
    handed_bytes: Cell<usize>,
}

impl IoThreads {
    /// `None` when there are to be none, or none can be started: the session then does everything itself.
    pub(super) fn start(identity: &Identity, options: &ConnectOptions) -> Option<Self> {
        let (answer, mut answers) = mpsc::unbounded_channel();
        let start = |number| {
            start_thread(number, identity.clone(), ConnectOptions { io_threads: 0, ..options.clone() }, answer.clone())
                .inspect_err(|why| tracing::warn!(why, "an I/O thread cannot be started"))
                .ok()
        };
        let orders: Vec<_> = (0..options.io_threads).map_while(start).collect();
        orders.first()?;
        let waiting = Waiting::default();
        let answered = Rc::clone(&waiting);
        weft_transport::spawn_local(async move {
            while let Some((call, answer)) = answers.recv().await {
                let on_answer = answered.borrow_mut().remove(&call);
                on_answer.into_iter().zip([answer]).for_each(|(on_answer, answer)| on_answer(answer));
            }
        });
        Some(Self { orders, waiting, last_call: Cell::new(0), handed_bytes: Cell::new(0) })
    }

    /// Whether a request that moves so much is worth a thread, with so many others under way.
    pub fn takes(bytes: usize, in_flight: usize) -> bool {
        bytes >= BULK_BYTES || (bytes > 0 && in_flight >= SMALL_FROM_IN_FLIGHT)
    }

    fn next_thread(&self, bytes: usize) -> &mpsc::UnboundedSender<Order> {
        let handed = self.handed_bytes.replace(self.handed_bytes.get().wrapping_add(bytes.min(BATCH_BYTES)));
        &self.orders[handed / BATCH_BYTES % self.orders.len()]
    }

    pub(super) fn call(&self, call: DataCall, bytes: usize, on_answer: OnAnswer) {
        self.last_call.update(|last| last + 1);
        let number = self.last_call.get();
        if self.next_thread(bytes).send(Order::Call(number, call)).is_ok() {
            self.waiting.borrow_mut().insert(number, on_answer);
        } else {
            weft_transport::spawn_local(async move { on_answer(Err(NoAnswer("an I/O thread has ended".to_owned()))) });
        }
    }

    /// Runs `work` on one of the threads. `None` when that has ended.
    pub async fn run<T: Send + 'static>(&self, bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.next_thread(bytes).send(Order::Run(Box::new(move || drop(done.send(work()))))).ok()?;
        result.await.ok()
    }

    pub(super) fn keep_only(&self, addresses: &[SocketAddr]) {
        self.tell_all(|| Order::KeepOnly(addresses.to_vec()));
    }

    pub(super) fn renew(&self, credentials: &Credentials) {
        self.tell_all(|| Order::Renew(Box::new(credentials.clone())));
    }

    pub(super) fn dial_anew(&self) {
        self.tell_all(|| Order::DialAnew);
    }

    fn tell_all(&self, order: impl Fn() -> Order) {
        // One that has ended has no connections.
        self.orders.iter().for_each(|orders| drop(orders.send(order())));
    }
}

fn start_thread(
    number: usize,
    identity: Identity,
    options: ConnectOptions,
    answers: mpsc::UnboundedSender<(u64, DataAnswer)>,
) -> Result<mpsc::UnboundedSender<Order>, String> {
    let (orders, given) = mpsc::unbounded_channel();
    let (started, starting) = std::sync::mpsc::sync_channel(1);
    let thread = move || {
        let ran = crate::block_on(async {
            let network = QuicNetwork::bind(&identity, &options).map_err(|error| error.to_string())?;
            drop(started.send(Ok(())));
            serve(&network, given, &answers).await;
            Ok(())
        });
        drop(started.try_send(ran.unwrap_or_else(|error| Err(error.to_string()))));
    };
    std::thread::Builder::new().name(format!("weft-io-{number}")).spawn(thread).map_err(|error| error.to_string())?;
    starting.recv().map_err(|error| error.to_string())?.map(|()| orders)
}

/// Answers its call when it is dropped, so that a thread that panics leaves no request waiting.
struct Answerer {
    call: u64,
    answer: DataAnswer,
    answers: mpsc::UnboundedSender<(u64, DataAnswer)>,
}

impl Answerer {
    fn set(&mut self, answer: DataAnswer) {
        self.answer = answer;
    }
}

impl Drop for Answerer {
    fn drop(&mut self) {
        // Without a receiver the session has ended.
        drop(self.answers.send((self.call, std::mem::replace(&mut self.answer, Err(NoAnswer(String::new()))))));
    }
}

async fn serve(
    network: &QuicNetwork,
    mut orders: mpsc::UnboundedReceiver<Order>,
    answers: &mpsc::UnboundedSender<(u64, DataAnswer)>,
) {
    while let Some(order) = orders.recv().await {
        match order {
            Order::Call(number, call) => {
                let mut answerer =
                    Answerer { call: number, answer: Err(NoAnswer(String::new())), answers: answers.clone() };
                network.data(call, Box::new(move |answer| answerer.set(answer)));
            }
            Order::Run(work) => work(),
            Order::KeepOnly(addresses) => network.keep_only(&addresses),
            Order::Renew(credentials) => {
                if let Err(error) = network.renew(&credentials) {
                    tracing::error!(%error, "an I/O thread keeps its old certificate");
                }
            }
            Order::DialAnew => network.dial_anew(),
        }
    }
}
