//! A bounded set of threads for one queue. They start when work waits, and end when they are idle.
//!
//! Must not know: what the work is, and in which order the queue gives it out.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const IDLE_AFTER: Duration = Duration::from_secs(10);

pub type Work = Box<dyn FnOnce() + Send>;
/// Work, and what its end changes in the queue.
pub type Taken<Q> = (Work, fn(&mut Q));

pub trait Queue: Send + 'static {
    /// How many threads could begin work now.
    fn ready(&self) -> usize;

    /// `None` exactly when nothing is ready.
    fn take(&mut self) -> Option<Taken<Self>>;
}

struct State<Q> {
    queue: Q,
    threads: usize,
    idle_threads: usize,
}

struct Shared<Q> {
    state: Mutex<State<Q>>,
    filled: Condvar,
}

impl<Q: Queue> Shared<Q> {
    fn state(&self) -> MutexGuard<'_, State<Q>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the queue has had nothing ready for `patience`.
    fn serve<'s>(&'s self, mut state: MutexGuard<'s, State<Q>>, patience: Duration) {
        loop {
            state.idle_threads += 1;
            let waited = self.filled.wait_timeout_while(state, patience, |state| state.queue.ready() == 0);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            state.idle_threads -= 1;
            let Some((work, ended)) = state.queue.take() else {
                state.threads -= 1;
                return;
            };
            drop(state);
            work();
            state = self.state();
            ended(&mut state.queue);
        }
    }
}

pub struct Pool<Q> {
    shared: Arc<Shared<Q>>,
    name: &'static str,
    most_threads: usize,
}

impl<Q: Queue> Pool<Q> {
    pub fn new(name: &'static str, most_threads: usize, queue: Q) -> Self {
        let state = Mutex::new(State { queue, threads: 0, idle_threads: 0 });
        Self { shared: Arc::new(Shared { state, filled: Condvar::new() }), name, most_threads }
    }

    /// Returns false if the pool has no thread and cannot start one. The work then stays in the queue.
    pub fn add(&self, push: impl FnOnce(&mut Q)) -> bool {
        let mut state = self.shared.state();
        let before = state.queue.ready();
        push(&mut state.queue);
        let ready = state.queue.ready();
        if ready > state.idle_threads && state.threads < self.most_threads {
            let shared = Arc::clone(&self.shared);
            let serve = move || shared.serve(shared.state(), IDLE_AFTER);
            state.threads += usize::from(std::thread::Builder::new().name(self.name.into()).spawn(serve).is_ok());
        }
        let (has_thread, wakes) = (state.threads > 0, state.idle_threads > 0 && ready > before);
        drop(state);
        if wakes {
            self.shared.filled.notify_one();
        }
        has_thread
    }

    /// Does the queued work on the caller's thread.
    pub fn drain(&self) {
        let mut state = self.shared.state();
        state.threads += 1;
        self.shared.serve(state, Duration::ZERO);
    }

    pub fn inspect<T>(&self, look: impl FnOnce(&Q) -> T) -> T {
        look(&self.shared.state().queue)
    }

    #[cfg(test)]
    pub fn threads(&self) -> usize {
        self.shared.state().threads
    }
}
