//! Answers to reads that a copy thread writes, because the kernel copies their data within that call.
//!
//! Guarantees: an answer counts as a running request until it is written, so a hand-over waits for it; their bytes are bounded.

use super::{AnswerHeader, write_answer};
use crate::server::Server;
use bytes::Bytes;
use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use weft_client::shell::copy_threads::{Batches, Rank};

/// Of the scheduler's budget, which no longer counts a read that has ended.
const SHARE_OF_BUDGET: usize = 8;

pub struct AnswersAway {
    device: Arc<OwnedFd>,
    batches: Batches<(AnswerHeader, Bytes)>,
    bytes: Rc<Cell<usize>>,
}

impl AnswersAway {
    pub fn new(device: OwnedFd) -> Self {
        Self { device: Arc::new(device), batches: Batches::default(), bytes: Rc::default() }
    }

    /// Gives the data back if the caller is to write the answer.
    pub fn take(&self, server: &Rc<Server>, header: AnswerHeader, data: Bytes) -> Option<Bytes> {
        let length = data.len();
        let has_room = || {
            self.bytes.get() + length <= server.client.scheduler().borrow().account().budget_bytes() / SHARE_OF_BUDGET
        };
        let Some(threads) = server.client.copy_threads().filter(|threads| threads.takes(length) && has_room()) else {
            return Some(data);
        };
        self.bytes.update(|bytes| bytes + length);
        if let Some(batch) = self.batches.add(threads, (header, data), length) {
            let (device, away) = (Arc::clone(&self.device), Rc::clone(&self.bytes));
            let write = move |(header, data): (AnswerHeader, Bytes)| {
                write_answer(&device, &[&header, &data]);
                data.len()
            };
            server.spawn_patient("answer", move |_| async move {
                let written: usize = batch.run(Rank::Memory, write).await.into_iter().sum();
                away.update(|bytes| bytes - written);
            });
        }
        None
    }
}
