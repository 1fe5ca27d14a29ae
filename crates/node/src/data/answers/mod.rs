//! Who waits for an answer, and carrying a machine's answer there.
//!
//! Guarantees: every request that is awaited here is answered once, or its connection has ended; what a request brought
//! counts as worked on until it is answered. Must not know: machines, the map, frames and sockets.

pub(crate) mod flush;

use super::counters::Counters;
use super::host::Replier;
use bytes::Bytes;
use flush::{FlushPart, Flushes};
use std::collections::{BTreeSet, HashMap};
use std::time::Instant;
use tokio::sync::oneshot;
use weft_proto::data::{DataReply, FlushRequest, Standing};
use weft_replication::{Reply, RequestToken};
use weft_transport::Payload;
use weft_types::fair_queue::Load;
use weft_types::{BootTime, DataError, PgId, SessionId};

/// Where an answer goes.
pub(crate) enum Answer<R> {
    Wire(R),
    FlushPart(FlushPart),
    /// Somebody in this process.
    Local(oneshot::Sender<(Result<DataReply, DataError>, Bytes)>),
}

impl<R: Replier> Answer<R> {
    /// An answer without data.
    pub(crate) fn send(self, result: Result<DataReply, DataError>) {
        self.send_with(result, Bytes::new());
    }

    pub(crate) fn send_with(self, result: Result<DataReply, DataError>, bytes: Bytes) {
        match self {
            Self::Wire(replier) => replier.reply(&result, if bytes.is_empty() { Payload::None } else { bytes.into() }),
            // The asker may have given up.
            Self::Local(sender) => drop(sender.send((result, bytes))),
            // Parts of a flush are gathered by `Answers`.
            Self::FlushPart(_) => {}
        }
    }
}

/// For the measure of time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Read,
    Write,
    Flush,
    Other,
}

/// What a request takes of its session's window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) session: SessionId,
    pub(crate) load: Load,
    pub(crate) began: BootTime,
}

/// A request that has been looked at and not been answered.
pub(crate) struct Pending<R> {
    answer: Answer<R>,
    /// Data that it brought.
    bytes: usize,
    kind: Kind,
    received: Instant,
    sequenced: Option<Instant>,
    /// Of a change: its place in the log, just before it is answered.
    standing: Option<Standing>,
    share: Option<Share>,
    written: Option<PgId>,
    span: tracing::Span,
}

impl<R> Pending<R> {
    pub(crate) fn new(answer: Answer<R>, kind: Kind, received: Instant) -> Self {
        Self {
            answer,
            bytes: 0,
            kind,
            received,
            sequenced: None,
            standing: None,
            share: None,
            written: None,
            span: tracing::Span::none(),
        }
    }

    /// One that brought so much data, and what is logged of it.
    pub(crate) fn bringing(self, bytes: usize, span: tracing::Span) -> Self {
        Self { bytes, span, ..self }
    }

    pub(crate) fn counted_as(self, share: Option<Share>) -> Self {
        Self { share, ..self }
    }

    pub(crate) fn writing_to(self, written: Option<PgId>) -> Self {
        Self { written, ..self }
    }
}

pub(crate) struct Answers<R> {
    pending: HashMap<RequestToken, Pending<R>>,
    /// Data that they brought.
    bytes: usize,
    last_token: u64,
    /// Writes that this turn gave to machines.
    fresh: Vec<RequestToken>,
    flushes: Flushes<R>,
    /// Of requests that were answered, until their sessions' queues hear of it.
    pub(crate) finished: Vec<Share>,
    /// What machines have answered to writes that were given back before, until the end of the turn.
    pub(crate) late: Vec<(RequestToken, Option<DataError>)>,
}

impl<R> Default for Answers<R> {
    fn default() -> Self {
        Self {
            pending: HashMap::new(),
            bytes: 0,
            last_token: 0,
            fresh: Vec::new(),
            flushes: Flushes::default(),
            finished: Vec::new(),
            late: Vec::new(),
        }
    }
}

impl<R: Replier> Answers<R> {
    /// The token under which a machine answers.
    pub(crate) fn expect(&mut self, pending: Pending<R>, counters: &mut Counters) -> RequestToken {
        self.last_token += 1;
        let token = RequestToken(self.last_token);
        self.bytes += pending.bytes;
        counters.request_bytes_most = counters.request_bytes_most.max(self.bytes as u64);
        if pending.kind == Kind::Write {
            self.fresh.push(token);
        }
        self.pending.insert(token, pending);
        token
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Data of writes that are worked on.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many writes are worked on, and the bytes of their data.
    pub(crate) fn writes_under_way(&self) -> (usize, usize) {
        (self.pending.values().filter(|pending| pending.bytes > 0).count(), self.bytes)
    }

    /// The writes to such groups, oldest first.
    pub(crate) fn writes_to(&self, is_such: impl Fn(PgId) -> bool) -> BTreeSet<RequestToken> {
        let such = self.pending.iter().filter(|(_, pending)| pending.written.is_some_and(&is_such));
        such.map(|(token, _)| *token).collect()
    }

    /// The group and bytes of each new write, in no order.
    pub(crate) fn new_writes(&self) -> impl Iterator<Item = (RequestToken, PgId, usize)> {
        self.pending.iter().filter_map(|(token, pending)| Some((*token, pending.written?, pending.bytes)))
    }

    pub(crate) fn awaits(&self, token: RequestToken) -> bool {
        self.pending.contains_key(&token)
    }

    /// The turn is over: what it took from its requests is appended here and on its way to the backups.
    pub(crate) fn note_sequenced(&mut self, counters: &mut Counters) {
        if self.fresh.is_empty() {
            return;
        }
        let now = Instant::now();
        for token in self.fresh.drain(..) {
            if let Some(pending) = self.pending.get_mut(&token) {
                pending.sequenced = Some(now);
                counters.write_sequence.took(now - pending.received);
            }
        }
    }

    pub(crate) fn placed(&mut self, token: RequestToken, standing: Standing) {
        if let Some(pending) = self.pending.get_mut(&token) {
            pending.standing = Some(standing);
        }
    }

    /// Carries a machine's answer to whoever asked.
    pub(crate) fn reply(&mut self, token: RequestToken, result: Result<Reply, DataError>, counters: &mut Counters) {
        let Some(pending) = self.pending.remove(&token) else { return self.late.push((token, result.err())) };
        let Pending { answer, bytes, kind, received, sequenced, standing, share, written, span } = pending;
        self.finished.extend(share);
        self.bytes -= bytes;
        let took = received.elapsed();
        span.in_scope(|| tracing::debug!(took_us = took.as_micros(), refused = ?result.as_ref().err(), "answered"));
        match kind {
            Kind::Write => {
                counters.write_total.took(took);
                if let Some(sequenced) = sequenced {
                    counters.write_replicate.took(sequenced.elapsed());
                }
            }
            Kind::Read => counters.read_total.took(took),
            // The whole flush is measured, not its parts.
            Kind::Flush => {}
            Kind::Other => counters.other_total.took(took),
        }
        match &result {
            Ok(Reply::Read(read)) if kind == Kind::Read => counters.bytes_read += read.len() as u64,
            Ok(_) if written.is_some() => counters.bytes_written += bytes as u64,
            Err(_) if kind != Kind::Flush => counters.requests_refused += 1,
            _ => {}
        }
        match (answer, result) {
            (Answer::FlushPart(part), result) => {
                let flushed = match result {
                    Ok(Reply::Flushed(generation)) => Ok(generation),
                    // A machine answers a flush with nothing else; if it did, it would not be a success.
                    Ok(_) => Err(DataError::Malformed),
                    Err(error) => Err(error),
                };
                self.flushes.gather(part, flushed, counters);
            }
            (Answer::Wire(replier), Ok(Reply::Read(bytes))) => replier.reply(&Ok(DataReply::Read), bytes.into()),
            (Answer::Local(sender), Ok(Reply::Read(bytes))) => drop(sender.send((Ok(DataReply::Read), bytes))),
            (answer, Ok(Reply::Table(bytes))) => answer.send_with(Ok(DataReply::Read), bytes),
            // Who wrote it may have to send it again.
            (Answer::Wire(replier), Ok(Reply::Written | Reply::Done)) if kind == Kind::Write && standing.is_some() => {
                let placed = standing.map(DataReply::Placed).ok_or(DataError::Malformed);
                replier.reply(&placed, Payload::None);
            }
            (answer, result) => answer.send(result.and_then(data_reply)),
        }
    }

    /// The groups that have to answer a flush; none when it is answered already.
    pub(crate) fn begin_flush(
        &mut self,
        flush: FlushRequest,
        answer: Answer<R>,
        received: Instant,
    ) -> (u64, BTreeSet<PgId>) {
        self.flushes.begin(flush, answer, received)
    }
}

fn data_reply(reply: Reply) -> Result<DataReply, DataError> {
    Ok(match reply {
        Reply::Written => DataReply::Written,
        Reply::Read(_) | Reply::Table(_) => DataReply::Read,
        Reply::Done => DataReply::Done,
        Reply::Surveyed(page) => DataReply::Surveyed(page),
        Reply::Chunks(list) => DataReply::Chunks(list),
        Reply::Tidied(next) => DataReply::Tidied(next),
        // Flushes are answered as a whole.
        Reply::Flushed(_) => return Err(DataError::Malformed),
        Reply::ObjectExtent { end_bytes, allocated_bytes } => DataReply::ObjectExtent { end_bytes, allocated_bytes },
        Reply::Presence(runs) => DataReply::Presence(runs),
    })
}
