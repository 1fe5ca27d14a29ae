//! One connection: reads its records, gives each request its place in the order, and runs it.

use crate::call::{Call, Operation, Rejection, Request};
use crate::export::{Export, Settings};
use crate::listing::MAX_PAGE_BYTES;
use crate::names::Place;
use crate::portmapper::Transport;
use crate::reply_cache::ReplyCache;
use crate::results::{Results, Status, reply};
use crate::rights::Caller;
use bytes::{Bytes, BytesMut};
use std::cell::{Cell, RefCell};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::OnceCell;
use weft_client::LimitDelay;
use weft_export::{
    Budget, Disks, Input, Output, Permission, Permit, Queued, Socket, Started, Use, WHOLE_DISK, violation,
};
use weft_types::InodeNumber;
use weft_types::limits::MAX_IO_BYTES;

/// Holds every call but a WRITE.
const SMALL_RECORD_BYTES: usize = 16 << 10;
const MAX_RECORD_BYTES: usize = MAX_IO_BYTES + SMALL_RECORD_BYTES;
/// An open file cannot be rolled back.
const CLOSE_AFTER: Duration = Duration::from_secs(30);

pub struct Server {
    export: Export,
    replies: RefCell<ReplyCache>,
}

/// What is decided about a request when it arrives.
#[derive(Default)]
struct Admission {
    queued: Option<Queued>,
    once: Option<Rc<OnceCell<Results>>>,
}

impl Server {
    #[must_use]
    pub fn new(settings: Settings, disks: Rc<Disks>) -> Rc<Self> {
        Rc::new(Self { export: Export::new(settings, disks), replies: RefCell::default() })
    }

    /// Closes idle files. Call it every second.
    pub async fn tidy(&self) {
        self.export.forget_old();
        self.export.disks.close_idle(CLOSE_AFTER).await;
    }

    /// The reply to a datagram for the portmapper at `local`. Clients look for a server over UDP, also if they then use TCP.
    #[must_use]
    pub fn answer_datagram(&self, datagram: Bytes, local: IpAddr) -> Option<Vec<u8>> {
        let call = Call::decode(datagram)?;
        let results = call.request.and_then(|request| match request {
            Request::Nothing => Ok(Results::default()),
            Request::Portmapper(question) => Ok(question.answer(self.address(local), Transport::Udp)),
            _ => Err(Rejection::Program),
        });
        // A datagram has no record mark.
        Some(reply(call.xid, results).concat().split_off(4))
    }

    const fn address(&self, local: IpAddr) -> SocketAddr {
        SocketAddr::new(local, self.export.settings.port)
    }

    /// Serves one connection to its end.
    ///
    /// # Errors
    /// When the connection fails, or the client breaks the protocol.
    pub async fn serve(
        self: &Rc<Self>,
        mut socket: Socket,
        local: IpAddr,
        peer: SocketAddr,
        budget: Budget,
    ) -> io::Result<()> {
        let (mut input, output) = (Input::new(socket.clone()), Output::default());
        let reading = async {
            loop {
                let (record, permit) = read_record(&mut input, &budget).await?;
                let call = Call::decode(record).ok_or_else(|| violation("a record is no RPC call"))?;
                let permit = match (permit, &call.request) {
                    (Some(_), Ok(Request::Nfs { operation: Operation::Read { .. }, .. })) => {
                        return Err(violation("a READ is too long"));
                    }
                    (Some(permit), _) => permit,
                    (None, Ok(Request::Nfs { operation: Operation::Read { length_bytes, .. }, .. })) => {
                        budget.take(*length_bytes).await
                    }
                    (None, _) => budget.take(MAX_PAGE_BYTES).await,
                };
                let delay = self.charge_read(&call, peer);
                let admission = delay.is_none().then(|| self.admit(&call, peer));
                let (server, output, budget) = (Rc::clone(self), output.clone(), budget.clone());
                tokio::task::spawn_local(async move {
                    let (mut permit, write_delay) = (permit, Cell::new(None));
                    if let Some((delay, length_bytes)) = delay {
                        permit = Box::pin(budget.wait_out(delay.wait(), permit, length_bytes)).await;
                    }
                    let admission = admission.unwrap_or_else(|| server.admit(&call, peer));
                    let results = match call.request {
                        Ok(Request::Portmapper(question)) => Ok(question.answer(server.address(local), Transport::Tcp)),
                        Ok(request) => Ok(server.run(&call.caller, peer, request, admission, &write_delay).await),
                        Err(rejection) => Err(rejection),
                    };
                    if let Some(delay) = write_delay.take() {
                        permit = Box::pin(budget.wait_out(delay.wait(), permit, 0)).await;
                    }
                    output.send(reply(call.xid, results), Some(permit));
                });
            }
        };
        output.send_while(&mut socket, self.export.client(), reading).await
    }

    /// The delay that the file's I/O limits put on a READ, and its length.
    fn charge_read(&self, call: &Call, peer: SocketAddr) -> Option<(LimitDelay, usize)> {
        let Ok(Request::Nfs { handle, operation: Operation::Read { length_bytes, .. } }) = &call.request else {
            return None;
        };
        Some((self.export.disks.get(self.inode(handle, peer).ok()?).charge_read(*length_bytes)?, *length_bytes))
    }

    fn admit(&self, call: &Call, peer: SocketAddr) -> Admission {
        let Ok(request @ Request::Nfs { handle, operation }) = &call.request else { return Admission::default() };
        let Ok(inode) = self.inode(handle, peer) else { return Admission::default() };
        let range = |offset: u64, length_bytes: usize| offset..offset.saturating_add(length_bytes as u64);
        let place = match operation {
            Operation::Read { offset, length_bytes } => Some((range(*offset, *length_bytes), Use::Read)),
            Operation::Write { offset, data } => Some((range(*offset, data.len()), Use::Write)),
            Operation::SetAttributes { change, .. } => change.size_bytes.map(|_| (WHOLE_DISK, Use::Write)),
            _ => None,
        };
        let once = || {
            self.replies.borrow_mut().cell(peer.ip(), call.xid, format!("{} {request:?}", call.caller.uid).as_bytes())
        };
        Admission {
            queued: place.map(|(bytes, usage)| self.export.disks.get(inode).queue(bytes, usage)),
            once: operation.must_happen_once().then(once),
        }
    }

    fn inode(&self, handle: &[u8], peer: SocketAddr) -> Result<InodeNumber, Status> {
        if self.export.settings.source_ports.admit(peer.port()) {
            self.export.handles.inode(handle)
        } else {
            Err(Status::NOT_PERMITTED)
        }
    }

    async fn run(
        &self,
        caller: &Caller,
        peer: SocketAddr,
        request: Request,
        admission: Admission,
        write_delay: &Cell<Option<LimitDelay>>,
    ) -> Results {
        let export = &self.export;
        match request {
            Request::Nothing | Request::Portmapper(_) => Results::default(),
            Request::Mounts => Results::of(|out| out.bool(false)),
            Request::Exports => export.exports(),
            Request::Mount { .. } if !export.settings.source_ports.admit(peer.port()) => {
                tracing::warn!(%peer, "refused a mount from an unprivileged port: mount as root, without `noresvport` or NAT, or run `weft gateway set NAME --unprivileged-ports`");
                Results::failure(Status::ACCESS, 0)
            }
            Request::Mount { path } => {
                Box::pin(export.mount(&path)).await.unwrap_or_else(|status| Results::failure(status.of_mount(), 0))
            }
            Request::Nfs { handle, operation } => {
                let words = operation.words_of_failure();
                let execute = async || {
                    let outcome = async {
                        self.execute(
                            caller,
                            peer.ip(),
                            self.inode(&handle, peer)?,
                            operation,
                            admission.queued,
                            write_delay,
                        )
                        .await
                    };
                    outcome.await.unwrap_or_else(|status| Results::failure(status, words))
                };
                match admission.once {
                    Some(cell) => Box::pin(cell.get_or_init(execute)).await.clone(),
                    None => execute().await,
                }
            }
        }
    }

    async fn execute(
        &self,
        caller: &Caller,
        host: IpAddr,
        inode: InodeNumber,
        operation: Operation,
        queued: Option<Queued>,
        write_delay: &Cell<Option<LimitDelay>>,
    ) -> Result<Results, Status> {
        if operation.changes_something() && self.export.settings.permission == Permission::ReadOnly {
            return Err(Status::READ_ONLY);
        }
        let started = match queued {
            Some(queued) => Some(queued.start().await),
            None => None,
        };
        let results = match (operation, &started) {
            (Operation::Read { offset, length_bytes }, Some(started)) => {
                self.export.read(caller, started, offset, length_bytes).await
            }
            (Operation::Write { offset, data }, Some(started)) => {
                self.export.write(caller, started, offset, data).await
            }
            // Boxed, so that the futures of reads and writes stay small.
            (operation, _) => Box::pin(self.execute_other(caller, host, inode, &operation)).await,
        };
        write_delay.set(started.and_then(Started::end));
        results
    }

    async fn execute_other(
        &self,
        caller: &Caller,
        host: IpAddr,
        inode: InodeNumber,
        operation: &Operation,
    ) -> Result<Results, Status> {
        let export = &self.export;
        let here = |name| Place { directory: inode, name };
        let there = |handle, name| export.handles.inode(handle).map(|directory| Place { directory, name });
        match operation {
            Operation::GetAttributes => export.get_attributes(inode).await,
            Operation::SetAttributes { change, if_changed_at } => {
                export.set_attributes(caller, inode, change, *if_changed_at).await
            }
            Operation::Lookup { name } => export.lookup(caller, here(name)).await,
            Operation::Access { asked } => export.access(caller, inode, *asked).await,
            Operation::ReadLink => export.read_link(inode).await,
            Operation::Create { name, creation, attributes } => {
                export.create(caller, host, here(name), creation, attributes).await
            }
            Operation::Remove { name } => export.remove(caller, here(name)).await,
            Operation::RemoveDirectory { name } => export.remove_directory(caller, here(name)).await,
            Operation::Rename { name, to_directory, to_name } => {
                export.rename(caller, here(name), there(to_directory, to_name)?).await
            }
            Operation::Link { directory, name } => export.link(caller, inode, there(directory, name)?).await,
            Operation::List { cookie, most_bytes, with_attributes } => {
                export.list(caller, inode, *cookie, *most_bytes, *with_attributes).await
            }
            Operation::Space => export.space(inode).await,
            Operation::Information => export.information(inode).await,
            Operation::PathLimits => export.path_limits(inode).await,
            Operation::Commit => Ok(export.commit()),
            Operation::Read { .. } | Operation::Write { .. } => Err(Status::STALE),
        }
    }
}

/// A large record comes with the permit for its memory.
async fn read_record(input: &mut Input, budget: &Budget) -> io::Result<(Bytes, Option<Permit>)> {
    let fragment = |mark: u32| (mark >> 31 == 1, (mark & !(1 << 31)) as usize);
    let too_long = || violation("a record is too long");
    let (mut is_last, mut length_bytes) = fragment(u32::from_be_bytes(input.begin().await?));
    if length_bytes > MAX_RECORD_BYTES {
        return Err(too_long());
    }
    if is_last {
        let permit = if length_bytes > SMALL_RECORD_BYTES { Some(budget.take(length_bytes).await) } else { None };
        return Ok((input.take(length_bytes).await?, permit));
    }
    let (permit, mut record) = (budget.take(2 * MAX_RECORD_BYTES).await, BytesMut::new());
    loop {
        record.extend_from_slice(&input.take(length_bytes).await?);
        if is_last {
            let is_large = record.len() > SMALL_RECORD_BYTES;
            return Ok((record.freeze(), is_large.then_some(permit)));
        }
        (is_last, length_bytes) = fragment(bytes::Buf::get_u32(&mut input.take(4).await?));
        if record.len() + length_bytes > MAX_RECORD_BYTES {
            return Err(too_long());
        }
    }
}
