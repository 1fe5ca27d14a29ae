//! What a guest's disk and most of `ls` consist of, from the kernel's bytes to the client and back: data, names that are looked up,
//! attributes, opening and closing. Everything else goes to fuser (decision 0011).

mod answer;
mod request;

pub use request::{Request, destroy};

use crate::device::Device;
use crate::files::Opener;
use crate::killed::unless_killed;
use crate::moved::NodeId;
use crate::nobody::{Need, READ, SEARCH, to_open};
use crate::recovery::kernel_request;
use crate::server::{Server, TTL};
use crate::transfer::{SetId, Write};
use answer::Answer;
use bytes::Bytes;
use fuser::{FileHandle, OpenFlags};
use request::Operation;
use std::pin::pin;
use std::rc::Rc;
use std::time::Instant;
use weft_client::boot_time;
use weft_client::crash::once;
use weft_client::files::until_room;
use weft_types::ErrorKind;

const SMALL_READ_BYTES: u32 = 64 << 10;

/// Puts a request under way. Its task runs until it is answered.
pub fn serve(server: &Rc<Server>, device: &Rc<Device>, request: Request<'_>, owned: Option<&Bytes>) {
    let taken = Instant::now();
    let is_logged = match request.operation {
        Operation::Write { flags, .. } => flags & libc::O_APPEND != 0,
        Operation::Open { flags, .. } => flags & libc::O_TRUNC != 0,
        _ => false,
    };
    let (answer, number) = (Answer::to(device, request.unique, is_logged), kernel_request(request.unique));
    let is_nobody = server.client.root_is_nobody() && request.user == 0;
    let (thread, node, unique) = (request.thread, request.node, request.unique);
    let set_id = if request.user == 0 && !is_nobody { SetId::Keep } else { SetId::Drop };
    // Other requests may have been sent in the background, long before.
    if let (Some(thread), Operation::Lookup { .. } | Operation::Attributes { .. } | Operation::Open { .. }) =
        (thread, &request.operation)
    {
        server.client.names().borrow_mut().heard_from(thread, boot_time());
        let mut moved = server.moved.borrow_mut();
        match request.operation {
            Operation::Lookup { name, .. } => moved.walks(thread, node, Some(name)),
            Operation::Attributes { .. } => moved.walks(thread, node, None),
            _ => moved.arrived(thread),
        }
    }
    match request.operation {
        Operation::Read { handle, offset, length, flags } => {
            let open = match server.handles.file(FileHandle(handle)) {
                Ok(open) => open,
                Err(error) => return answer.with_read(server, Err(error)),
            };
            device.small_reads.update(|count| count + usize::from(length < SMALL_READ_BYTES));
            let delay = open.file.charge(open.file.size_bytes().saturating_sub(offset).min(length.into()));
            let begin = move |server: &Rc<Server>| {
                let counted = open.file.take(0);
                server.begin("read", length as usize, move |server| async move {
                    tokio::select! {
                        biased;
                        read = server.read(&open, offset, length, OpenFlags(flags)) => answer.with_read(&server, read),
                        () = server.until_reader_is_killed(unique, thread) => answer.error(libc::EINTR),
                    }
                    drop(counted);
                    server.client.statistics().mount_read.took(taken.elapsed());
                });
            };
            let Some(delay) = delay else { return begin(server) };
            server.spawn_patient("read", move |server| async move {
                delay.wait().await;
                let _turn = server.released_reads.lock().await;
                until_room(server.client.scheduler(), |scheduler| scheduler.account().has_room()).await;
                begin(&server);
            });
        }
        Operation::Write { handle, offset, flags, set_id, data } => {
            let counted = server.handles.file(FileHandle(handle)).ok().map(|open| (open.file.take(data.len()), open));
            let data = owned.map_or_else(|| Bytes::copy_from_slice(data), |request| request.slice_ref(data));
            let write = Write { handle: FileHandle(handle), offset, data, flags: OpenFlags(flags), set_id };
            server.begin("write", write.data.len(), move |server| async move {
                let writing = server.write(write);
                let written = if is_logged { Box::pin(once(number, writing)).await } else { writing.await };
                let written = written.map(answer::written);
                let Some(delay) = counted.and_then(|(counted, open)| open.file.give_back(counted)) else {
                    server.client.statistics().mount_write.took(taken.elapsed());
                    return answer.with("write", written);
                };
                // A task of its own, so that thousands of waiting answers do not keep a write's large future each.
                server.spawn_patient("write", move |server| async move {
                    delay.wait().await;
                    server.client.statistics().mount_write.took(taken.elapsed());
                    answer.with("write", written);
                });
            });
        }
        Operation::Fsync { handle, scope } => server.begin("fsync", 0, move |server| async move {
            answer.with("fsync", server.fsync(FileHandle(handle), scope).await.map(|()| []));
            server.client.statistics().mount_flush.took(taken.elapsed());
        }),
        Operation::Lookup { parent, name } => {
            let name = name.to_vec();
            server.spawn("lookup", move |server| async move {
                let lost_to = server.lost_creates.take(thread, parent, &name);
                let entry = async {
                    if is_nobody {
                        Need::Bits(parent, SEARCH).check(&server.client).await?;
                    }
                    match (server.lookup(parent, &name).await, lost_to) {
                        (Ok(found), _) => {
                            let child = server.node_for(node, &name, &found, thread).await;
                            Ok(answer::entry(child, &found, server.lend_name(node, name, child, thread)))
                        }
                        (Err(ErrorKind::NotFound), Some(inode)) => {
                            Ok(answer::entry(NodeId(inode.0), &server.unlinked_since_create(inode).await?, TTL))
                        }
                        (Err(error), _) => {
                            server.moved.borrow_mut().told(node, &name, None);
                            Err(error)
                        }
                    }
                };
                answer.send(unless_killed("lookup", thread, entry).await);
            });
        }
        Operation::Attributes { .. } => server.spawn("getattr", move |server| async move {
            let lent = unless_killed("getattr", thread, server.lend_attributes(node)).await;
            answer.send(lent.map(|(found, time)| answer::attributes(&found, time)));
        }),
        Operation::GetXattr { inode, name, room_bytes } => {
            let name = name.to_vec();
            server.spawn("getxattr", move |server| async move {
                let value = async {
                    if is_nobody && name.starts_with(b"user.") {
                        Need::Bits(inode, READ).check(&server.client).await?;
                    }
                    server.getxattr(inode, &name).await
                };
                answer.with_xattr(unless_killed("getxattr", thread, value).await, room_bytes);
            });
        }
        Operation::Open { inode, flags } if server.would_empty_a_program(inode, OpenFlags(flags)) => {
            answer.error(libc::ETXTBSY);
        }
        Operation::Open { inode, flags } => server.spawn("open", move |server| async move {
            let flags = OpenFlags(flags);
            let opened = async {
                if is_nobody {
                    Need::Bits(inode, to_open(flags)).check(&server.client).await?;
                }
                server.open(inode, flags, Opener { thread, set_id }).await
            };
            let serve = async {
                let mut opened = pin!(opened);
                // A truncation must not take effect after its program has ended.
                let killable = thread.filter(|_| flags.0 & libc::O_TRUNC == 0);
                let Some(outcome) = server.open_unless_killed(killable, opened.as_mut()).await else {
                    answer.error(libc::EINTR);
                    return server.close_orphan(opened).await;
                };
                answer.with("open", outcome.map(|(handle, flags)| answer::opened(handle, flags)));
            };
            server.serve_once(number, serve).await;
        }),
        Operation::Flush { handle, owner } => server.spawn("flush", move |server| async move {
            answer.with("close", server.flush(FileHandle(handle), owner).await.map(|()| []));
        }),
        Operation::Release { handle } => server.spawn("release", move |server| async move {
            answer.with("release", server.release(FileHandle(handle)).await.map(|()| []));
        }),
        Operation::Forget => answer.not_wanted(),
    }
}
