//! NBD's handshake: the options of a client, up to the export that it takes.

use crate::exports::{Export, Exports, is_comparable};
use crate::transmission::{Agreed, Context, Replies};
use crate::wire::{self, ClientOption, OptionCode, reply};
use std::io;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use weft_client::Access;
use weft_export::{CLIENT_PATIENCE, Input, MAX_REQUEST_BYTES, Permission, violation};
use weft_proto::snapshots::Snapshot;
use weft_types::{BLOCK_SIZE, ErrorKind};

type Writer<'a> = &'a mut (dyn AsyncWrite + Unpin);

const ALLOCATION: &str = "base:allocation";
const DIRTY: &str = "qemu:dirty-bitmap:";

/// The zeros that old clients expect behind the reply to EXPORT_NAME.
#[derive(Clone, Copy)]
pub struct Padding(usize);

async fn send(writer: Writer<'_>, bytes: &[u8]) -> io::Result<()> {
    timeout(CLIENT_PATIENCE, writer.write_all(bytes)).await??;
    timeout(CLIENT_PATIENCE, writer.flush()).await?
}

async fn next_option(input: &mut Input) -> io::Result<(OptionCode, ClientOption)> {
    let header = timeout(CLIENT_PATIENCE, input.begin()).await??;
    let (code, length_bytes) =
        wire::option_header(header).ok_or_else(|| violation("an option is malformed or too long"))?;
    Ok((code, ClientOption::decode(code, &input.take(length_bytes).await?)))
}

pub async fn greet(input: &mut Input, writer: Writer<'_>) -> io::Result<Padding> {
    send(writer, wire::GREETING).await?;
    match u32::from_be_bytes(input.begin().await?) {
        0 | 1 => Ok(Padding(124)),
        2 | 3 => Ok(Padding(0)),
        _ => Err(violation("the client does not speak NBD")),
    }
}

pub async fn until_start_of_tls(input: &mut Input, writer: Writer<'_>) -> io::Result<()> {
    loop {
        match next_option(input).await? {
            (code, ClientOption::StartTls) => return send(writer, &wire::option_reply(code, reply::ACK, &[])).await,
            (code, option @ (ClientOption::Abort | ClientOption::ExportName(_))) => {
                if option == ClientOption::Abort {
                    send(writer, &wire::option_reply(code, reply::ACK, &[])).await?;
                }
                return Err(violation("the client does not use TLS"));
            }
            (code, _) => {
                send(writer, &wire::option_reply(code, reply::TLS_REQUIRED, b"this service requires TLS")).await?
            }
        }
    }
}

/// What a client has asked for so far.
struct Negotiation<'a> {
    exports: &'a Exports,
    replies: Replies,
    /// The export, and the names of the contexts. A context's id is its index.
    contexts: (String, Vec<String>),
}

/// Replies to an option before its ACK, or the refusal.
type Answer = Result<Vec<(u32, Vec<u8>)>, (u32, String)>;

fn refusal(name: &str, error: &ErrorKind) -> (u32, String) {
    match error {
        ErrorKind::Busy(why) | ErrorKind::Refused(why) => {
            (reply::POLICY, format!("{name:.200}: {why}; a snapshot can be read as IMAGE@SNAPSHOT"))
        }
        ErrorKind::NotFound | ErrorKind::NotDirectory => {
            (reply::UNKNOWN_EXPORT, format!("there is no image `{name:.200}`: name one as IMAGE or IMAGE@SNAPSHOT"))
        }
        error => (reply::UNKNOWN_EXPORT, format!("could not open `{name:.200}`: {error}")),
    }
}

/// `None` when the client takes no export.
pub async fn negotiate(
    exports: &Exports,
    input: &mut Input,
    writer: Writer<'_>,
    padding: Padding,
) -> io::Result<Option<Agreed>> {
    let mut negotiation = Negotiation { exports, replies: Replies::Simple, contexts: Default::default() };
    loop {
        let (code, option) = next_option(input).await?;
        let mut agreed = None;
        let answer = match &option {
            ClientOption::ExportName(name) => {
                let (export, agreed) =
                    negotiation.open(name).await.map_err(|error| violation(refusal(name, &error).1))?;
                send(writer, &[negotiation.size_and_flags(&export), vec![0; padding.0]].concat()).await?;
                return Ok(Some(agreed));
            }
            ClientOption::Go(name) => {
                negotiation.open(name).await.map_err(|error| refusal(name, &error)).map(|(export, opened)| {
                    agreed = Some(opened);
                    negotiation.information(&export)
                })
            }
            option => negotiation.answer(option).await,
        };
        if exports.disks.client().is_fenced() {
            return Err(io::Error::other("this gateway was fenced"));
        }
        let replies = answer.map_or_else(
            |(kind, why)| vec![(kind, why.into_bytes())],
            |replies| [replies, vec![(reply::ACK, Vec::new())]].concat(),
        );
        send(
            writer,
            &replies.iter().flat_map(|(kind, data)| wire::option_reply(code, *kind, data)).collect::<Vec<_>>(),
        )
        .await?;
        if agreed.is_some() || option == ClientOption::Abort {
            return Ok(agreed);
        }
    }
}

impl Negotiation<'_> {
    async fn answer(&mut self, option: &ClientOption) -> Answer {
        let numbered =
            |kind, number: usize, name: &str| (kind, [&(number as u32).to_be_bytes(), name.as_bytes()].concat());
        match option {
            ClientOption::Abort => Ok(Vec::new()),
            ClientOption::List => {
                let names = self.exports.list().await.map_err(|error| (reply::POLICY, error.to_string()))?;
                Ok(names.iter().map(|name| numbered(reply::SERVER, name.len(), name)).collect())
            }
            ClientOption::Info(name) => {
                Ok(self.information(&self.exports.find(name).await.map_err(|error| refusal(name, &error))?))
            }
            ClientOption::StructuredReplies => {
                self.replies = Replies::Structured;
                Ok(Vec::new())
            }
            ClientOption::ListContexts { export, queries } => {
                let is_asked = |name: &str| {
                    queries.iter().any(|query| query == name || query.ends_with(':') && name.starts_with(query))
                };
                let names = self.contexts_of(export, |name| queries.is_empty() || is_asked(name)).await?;
                Ok(names.iter().map(|name| numbered(reply::META_CONTEXT, 0, name)).collect())
            }
            ClientOption::SetContexts { export, queries } if self.replies == Replies::Structured => {
                self.contexts = Default::default();
                let mut names = self.contexts_of(export, |name| queries.iter().any(|query| query == name)).await?;
                // One dirty map for each connection bounds their memory.
                names.truncate(1 + usize::from(names.first().is_some_and(|name| name == ALLOCATION)));
                self.contexts = (export.clone(), names);
                Ok(self
                    .contexts
                    .1
                    .iter()
                    .enumerate()
                    .map(|(id, name)| numbered(reply::META_CONTEXT, id, name))
                    .collect())
            }
            ClientOption::StartTls => {
                Err((reply::POLICY, "TLS is not configured for this service, or has begun already".to_owned()))
            }
            ClientOption::Unsupported => Err((reply::UNSUPPORTED, String::new())),
            ClientOption::Malformed
            | ClientOption::SetContexts { .. }
            | ClientOption::ExportName(_)
            | ClientOption::Go(_) => Err((reply::INVALID, "the option is malformed or out of order".to_owned())),
        }
    }

    async fn contexts_of(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<String>, (u32, String)> {
        let found = async {
            let export = self.exports.find(name).await?;
            let mut names: Vec<String> = is_wanted(ALLOCATION).then(|| ALLOCATION.to_owned()).into_iter().collect();
            for earlier in self.comparable_with(&export).await? {
                let context = format!("{DIRTY}{}", earlier.name);
                if is_wanted(&context) && self.exports.find_in(&export, &earlier).await.is_ok() {
                    names.push(context);
                }
            }
            Ok(names)
        };
        found.await.map_err(|error| refusal(name, &error))
    }

    async fn comparable_with(&self, export: &Export) -> Result<Vec<Snapshot>, ErrorKind> {
        let Some(later) = &export.snapshot else { return Ok(Vec::new()) };
        Ok(earlier_than(later, self.exports.snapshots().await?))
    }

    async fn open(&self, name: &str) -> Result<(Export, Agreed), ErrorKind> {
        let mut export = self.exports.find(name).await?;
        self.exports.check_not_exported(&export).await?;
        let disk = self.exports.disks.get(export.inode);
        // A live image is locked also for a reader, whose copy would else mix several moments.
        let file = disk.file(if export.snapshot.is_some() { Access::Read } else { Access::Write }).await?;
        file.freshen_size().await;
        export.size_bytes = file.size_bytes();
        let mut contexts = Vec::new();
        for context in self.contexts.1.iter().filter(|_| self.contexts.0 == name) {
            let (Some(wanted), Some(later)) = (context.strip_prefix(DIRTY), &export.snapshot) else {
                contexts.push(if context == ALLOCATION {
                    Context::Allocation
                } else {
                    return Err(ErrorKind::NotFound);
                });
                continue;
            };
            let earlier = self.comparable_with(&export).await?.into_iter().find(|earlier| earlier.name == wanted);
            let earlier = earlier.ok_or(ErrorKind::NotFound)?;
            let since = self.exports.disks.get(self.exports.find_in(&export, &earlier).await?);
            contexts.push(Context::Dirty { since, snapshots: [earlier.id, later.id], map: OnceCell::new() });
        }
        let agreed = Agreed {
            disk,
            size_bytes: export.size_bytes,
            permission: export.permission,
            replies: self.replies,
            contexts,
        };
        Ok((export, agreed))
    }

    fn size_and_flags(&self, export: &Export) -> Vec<u8> {
        const HAS_FLAGS_FLUSH_AND_MULTI_CONN: u16 = 1 | 1 << 2 | 1 << 8;
        const READ_ONLY: u16 = 1 << 1;
        const FUA_TRIM_AND_ZEROES: u16 = 1 << 3 | 1 << 5 | 1 << 6;
        const DO_NOT_FRAGMENT: u16 = 1 << 7;
        let changes = if export.permission == Permission::ReadOnly { READ_ONLY } else { FUA_TRIM_AND_ZEROES };
        let reads = if self.replies == Replies::Structured { DO_NOT_FRAGMENT } else { 0 };
        [&export.size_bytes.to_be_bytes()[..], &(HAS_FLAGS_FLUSH_AND_MULTI_CONN | changes | reads).to_be_bytes()]
            .concat()
    }

    fn information(&self, export: &Export) -> Vec<(u32, Vec<u8>)> {
        let block_sizes = [1, BLOCK_SIZE as u32, MAX_REQUEST_BYTES as u32].map(u32::to_be_bytes).concat();
        vec![
            (reply::INFO, [vec![0, 0], self.size_and_flags(export)].concat()),
            (reply::INFO, [vec![0, 3], block_sizes].concat()),
        ]
    }
}

/// The snapshots since which `later` offers a dirty map.
pub fn earlier_than(later: &Snapshot, mut all: Vec<Snapshot>) -> Vec<Snapshot> {
    all.retain(|earlier| earlier.directory < later.directory && is_comparable(earlier) && is_comparable(later));
    all
}
