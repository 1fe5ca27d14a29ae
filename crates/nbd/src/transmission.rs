//! NBD's requests on one export. They run side by side, and are answered as they end.

use crate::dirty::DirtyMap;
use crate::wire::{self, Chunk, Command, MAX_EXTENTS, Position, Request, errno};
use bytes::{BufMut, Bytes};
use std::io;
use std::ops::Range;
use std::rc::Rc;
use tokio::io::AsyncWrite;
use tokio::sync::OnceCell;
use weft_client::Client;
use weft_export::{Budget, Disk, Input, Output, Permission, Queued, Started, Use, violation};
use weft_types::{ErrorKind, SnapshotId};

/// The cluster is asked for the allocation of so much at a time.
const MAX_STATUS_BYTES: u64 = 1 << 30;
/// A client that wants one extent asks again from its end, so a long look ahead would be repeated for each.
const MAX_STATUS_BYTES_FOR_ONE: u64 = 32 << 20;
const HOLE_OF_ZEROS: u32 = 3;
const DIRTY: u32 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Replies {
    Simple,
    Structured,
}

pub enum Context {
    Allocation,
    Dirty { since: Rc<Disk>, snapshots: [SnapshotId; 2], map: OnceCell<DirtyMap> },
}

/// The result of the handshake.
pub struct Agreed {
    pub disk: Rc<Disk>,
    pub size_bytes: u64,
    pub permission: Permission,
    pub replies: Replies,
    pub contexts: Vec<Context>,
}

pub async fn run(
    client: &Client,
    agreed: Agreed,
    mut input: Input,
    writer: &mut (dyn AsyncWrite + Unpin),
    budget: &Budget,
) -> io::Result<()> {
    let (agreed, output) = (Rc::new(agreed), Output::default());
    let reading = async {
        loop {
            let request =
                Request::decode(input.begin().await?).ok_or_else(|| violation("a request is malformed or too long"))?;
            let memory_bytes = match request.command {
                Command::Disconnect => break,
                Command::Read => request.length_bytes as usize,
                Command::Status { most_extents } => 16 * most_extents,
                _ => request.payload_bytes,
            };
            let permit = budget.take(memory_bytes).await;
            let payload = input.take(request.payload_bytes).await?;
            let delay = (request.command == Command::Read).then(|| agreed.disk.charge_read(memory_bytes)).flatten();
            let mut queued = delay.is_none().then(|| agreed.queue(&request));
            let (agreed, output, client, budget) = (Rc::clone(&agreed), output.clone(), client.clone(), budget.clone());
            tokio::task::spawn_local(async move {
                let mut permit = permit;
                if let Some(delay) = delay {
                    permit = Box::pin(budget.wait_out(delay.wait(), permit, memory_bytes)).await;
                }
                let reply = match queued.take().unwrap_or_else(|| agreed.queue(&request)) {
                    Ok(queued) => {
                        let started = queued.start().await;
                        let reply = agreed.execute(&client, &request, &started, payload).await.map_err(errno_of);
                        if let Some(delay) = started.end() {
                            permit = Box::pin(budget.wait_out(delay.wait(), permit, 0)).await;
                        }
                        reply
                    }
                    Err(errno) => Err(errno),
                };
                let reply = reply.unwrap_or_else(|errno| agreed.failure(&request, errno));
                drop(agreed);
                output.send(reply, Some(permit));
            });
        }
        budget.until_all_are_answered().await;
        Ok(())
    };
    output.send_while(writer, client, reading).await
}

fn errno_of(error: ErrorKind) -> u32 {
    match error {
        ErrorKind::NoSpace => errno::NO_SPACE,
        error => {
            tracing::warn!(%error, "an NBD request failed");
            errno::IO
        }
    }
}

fn bytes_of(request: &Request) -> Range<u64> {
    request.offset..request.offset.saturating_add(request.length_bytes.into())
}

impl Agreed {
    fn queue(&self, request: &Request) -> Result<Queued, u32> {
        let (bytes, is_past_end) = (bytes_of(request), bytes_of(request).end > self.size_bytes);
        match request.command {
            Command::Invalid | Command::Disconnect => Err(errno::INVALID),
            Command::Status { .. } if self.contexts.is_empty() => Err(errno::INVALID),
            Command::Flush => Ok(self.disk.queue(0..0, Use::Read)),
            Command::Read | Command::Status { .. } if is_past_end => Err(errno::INVALID),
            Command::Read | Command::Status { .. } => Ok(self.disk.queue(bytes, Use::Read)),
            _ if self.permission == Permission::ReadOnly => Err(errno::PERMISSION),
            Command::Discard if is_past_end => Err(errno::INVALID),
            _ if is_past_end => Err(errno::NO_SPACE),
            _ => Ok(self.disk.queue(bytes, Use::Write)),
        }
    }

    async fn execute(
        &self,
        client: &Client,
        request: &Request,
        started: &Started,
        payload: Bytes,
    ) -> Result<Vec<Bytes>, ErrorKind> {
        let (cookie, bytes) = (request.cookie, bytes_of(request));
        match request.command {
            Command::Read => {
                let data = started.read_exact(bytes.start, request.length_bytes as usize).await?;
                let header = match self.replies {
                    Replies::Simple => wire::simple_reply(cookie, 0),
                    Replies::Structured if data.is_empty() => {
                        wire::chunk(cookie, Chunk::Nothing, Position::Last, &[], 0)
                    }
                    Replies::Structured => {
                        wire::chunk(cookie, Chunk::Data, Position::Last, &bytes.start.to_be_bytes(), data.len())
                    }
                };
                return Ok(vec![header, data]);
            }
            Command::Status { most_extents } => {
                return Box::pin(self.status(client, request, started, most_extents)).await;
            }
            _ if bytes.is_empty() => {}
            Command::Write => started.write(bytes.start, payload).await?,
            Command::Discard | Command::ZeroOrDiscard => started.discard(bytes).await?,
            Command::Zero => started.zero(bytes).await?,
            // Every change that was answered is on the disks.
            Command::Flush | Command::Disconnect | Command::Invalid => {}
        }
        Ok(vec![wire::simple_reply(cookie, 0)])
    }

    async fn status(
        &self,
        client: &Client,
        request: &Request,
        started: &Started,
        most_extents: usize,
    ) -> Result<Vec<Bytes>, ErrorKind> {
        let most_bytes = if most_extents < MAX_EXTENTS { MAX_STATUS_BYTES_FOR_ONE } else { MAX_STATUS_BYTES };
        let end = bytes_of(request).end;
        let mut bytes = request.offset..end.min(request.offset + most_bytes);
        let mut chunks = Vec::new();
        for (id, context) in self.contexts.iter().enumerate() {
            let (runs, in_run, between) = match context {
                Context::Allocation => (started.allocated(bytes.clone()).await?, 0, HOLE_OF_ZEROS),
                Context::Dirty { since, snapshots, map } => {
                    let map = map.get_or_try_init(|| DirtyMap::between(client, since, &self.disk, *snapshots)).await?;
                    (map.runs(&bytes), DIRTY, 0)
                }
            };
            if runs.is_empty() && bytes.end < end && matches!(self.contexts[..], [Context::Allocation]) {
                bytes.end = started.next_data(bytes.end).await?.map_or(end, |data| data.min(end));
            }
            let ends =
                runs.iter().flat_map(|run| [(run.start, between), (run.end, in_run)]).chain([(bytes.end, between)]);
            let mut reached = bytes.start;
            let extents = ends.map(|(end, flags)| ((end - std::mem::replace(&mut reached, end)) as u32, flags));
            let mut body = (id as u32).to_be_bytes().to_vec();
            for (length_bytes, flags) in extents.filter(|(length_bytes, _)| *length_bytes > 0).take(most_extents) {
                body.put_u32(length_bytes);
                body.put_u32(flags);
            }
            let position = if id + 1 == self.contexts.len() { Position::Last } else { Position::NotLast };
            chunks.push(wire::chunk(request.cookie, Chunk::Status, position, &body, 0));
        }
        Ok(chunks)
    }

    fn failure(&self, request: &Request, errno: u32) -> Vec<Bytes> {
        vec![match self.replies {
            Replies::Simple => wire::simple_reply(request.cookie, errno),
            Replies::Structured => wire::chunk(
                request.cookie,
                Chunk::Error,
                Position::Last,
                &[&errno.to_be_bytes()[..], &[0, 0]].concat(),
                0,
            ),
        }]
    }
}
