//! Starts tasks on the thread's `LocalSet`.
//!
//! tokio compiles some fifty functions, twice, for each type of future that it runs. Boxed futures with the same output share them, which
//! takes a tenth off the build of the crates that start many.

use std::pin::Pin;
use tokio::task::JoinHandle;

/// As [`tokio::task::spawn_local`].
pub fn spawn_local<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let task: Pin<Box<dyn Future<Output = T>>> = Box::pin(task);
    tokio::task::spawn_local(task)
}
