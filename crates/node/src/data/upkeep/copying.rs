//! Copies from chunk to chunk without the client in between (decision 0015).
//!
//! The primary of the target reads the source from its primary, in the client's name, as the client itself would: under
//! that one's lease, session check and verification. What it got is then an ordinary write of the client, admitted and
//! sequenced as one, so that dedupe, generations, fences and credits are the machine's, and none of them is decided here.
//!
//! Guarantees: no copy goes on in another epoch than the one it began in, so an attempt that was given up lands in no later
//! one (a write that waits in a queue is held to the same); every copy is answered once. Must not know: how a machine decides,
//! what a file is.

use super::background_work::{BackgroundWork, Occasion};
use crate::data::host::{Host, Replier};
use crate::data::requests::copies::{TakenCopy, epoch_led, not_serving};
use crate::data::requests::request::Request;
use crate::data::rights::applied_map::AppliedMap;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms, ask};
use crate::mutants::{Mutant, planted};
use bytes::Bytes;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_proto::data::{Contents, CopyRequest, DataReply, DataRequest, ReadRequest, WriteRequest};
use weft_types::error::NotServing;
use weft_types::limits::MAX_COPIES_RUNNING;
use weft_types::{DataError, MapVersion};

/// What it works on is with the requests, which take copies on.
#[derive(Default)]
pub(crate) struct Copying;

impl<N: Access> BackgroundWork<N> for Copying {
    fn name(&self) -> &'static str {
        "copying"
    }

    fn state(&self, rooms: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let (running, waiting) = rooms.requests.copies.count();
        let copies = running + waiting;
        let state = if copies == 0 { "idle".to_owned() } else { format!("copies for clients: {copies}") };
        (state, None)
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::AtATime(MAX_COPIES_RUNNING as u64)
    }

    /// Starts what is queued, a few at a time.
    fn step(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        if occasion != Occasion::TurnEnded {
            return;
        }
        while let Some(copy) = rooms.requests.copies.begin_next() {
            let node = node.clone();
            rooms.machines.host.spawn(async move { carry_out(&node, copy).await });
        }
    }
}

async fn carry_out<N: Access>(node: &N, copy: TakenCopy<<N::Host as Host>::Replier>) {
    let bytes = source_bytes(node, &copy.request).await;
    node.act(|Rooms { machines, requests }| {
        requests.copies.ended(&copy.request);
        let outcome = match bytes {
            Ok(_) if !goes_on(machines.map, &copy) => Err(not_serving(NotServing::Moving)),
            outcome => outcome,
        };
        match outcome {
            Ok(bytes) => {
                machines.counters.bytes_copied += bytes.len() as u64;
                let mut write = write_of(copy.request);
                if planted(Mutant::CopyInAnyEpoch) {
                    // No change is taken that names a map of before the epoch, which stops this one too.
                    write.map_version = machines.map.version();
                }
                requests.admit(machines, Request::new(DataRequest::Write(write), bytes, copy.answer, copy.from));
            }
            Err(error) => {
                machines.counters.requests_refused += 1;
                copy.answer.send(Err(error));
            }
        }
    });
    node.settle();
}

/// Only in the epoch in which it began: in a later one another attempt may be under way elsewhere.
fn goes_on<R: Replier>(map: &AppliedMap, copy: &TakenCopy<R>) -> bool {
    let led = epoch_led(map, copy.request.pg);
    led == Some(copy.epoch) || (led.is_some() && planted(Mutant::CopyInAnyEpoch))
}

/// The bytes as the source's primary has them now.
async fn source_bytes<N: Access>(node: &N, copy: &CopyRequest) -> Result<Bytes, DataError> {
    let (source, request) = node.act(|rooms| {
        let map = rooms.machines.map;
        let source = map.record(copy.source.pg).and_then(|record| record.primary_member());
        (source.map(|member| (member.disk, member.node)), DataRequest::Read(read_of(copy, map.version())))
    });
    let answer = match source {
        Some(source) => ask(node, source, request).await,
        None => None,
    };
    match answer {
        Some((Ok(DataReply::Read), bytes)) if bytes.len() == copy.length_bytes as usize => Ok(bytes),
        Some((Err(error @ (DataError::Fenced | DataError::Corrupt | DataError::Malformed)), _)) => Err(error),
        // Nobody serves the source now, or the map is old: the client tries again.
        _ => Err(not_serving(NotServing::NoSource)),
    }
}

fn read_of(copy: &CopyRequest, applied: MapVersion) -> ReadRequest {
    ReadRequest {
        pg: copy.source.pg,
        map_version: applied.max(copy.map_version),
        session: copy.origin.session,
        chunk: copy.source.chunk,
        offset_bytes: copy.source.offset_bytes,
        length_bytes: copy.length_bytes,
        // A source that was cut meanwhile is copied as it is then. To refuse would end this attempt for good while an
        // earlier one may have been carried out.
        contents: Contents::OfAtLeast(copy.source.generation),
    }
}

fn write_of(copy: CopyRequest) -> WriteRequest {
    WriteRequest {
        pg: copy.pg,
        map_version: copy.map_version,
        origin: copy.origin,
        chunk: copy.chunk,
        offset_bytes: copy.offset_bytes,
        generation: copy.generation,
        ack: copy.ack,
        hashes: Vec::new(),
    }
}
