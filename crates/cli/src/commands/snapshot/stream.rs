//! `weft snapshot export`, `import` and `verify`: streams to and from files and pipes.
//!
//! The file or pipe has a thread of its own. It hashes there, and a pipe that stands still does not keep Ctrl-C from working.

use super::{Named, files_of, in_volume};
use crate::commands::{Context, links};
use crate::output::Audience;
use crate::sessions::until_interrupted;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::fs::{File, Permissions};
use std::io::{self, BufReader, BufWriter, IsTerminal, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tokio::sync::{mpsc, oneshot};
use weft_backup::stream::{Reader, Writer};
use weft_backup::{Error, QUEUED_RECORDS, Record, Staging, Summary, TreePath, snapshots};
use weft_command::{Failure, Outcome, While, units};
use weft_image::{Target, TargetFormat};

const PIPE: &str = "-";
/// A stream holds the files of all users of a volume, so no other mode is right for all of them.
const OWNER_ONLY: u32 = 0o600;
/// Gathers the small records of scattered changes.
const BUFFER_BYTES: usize = 256 << 10;

#[derive(clap::Args)]
pub struct ExportArguments {
    #[command(flatten)]
    named: Named,
    /// A new file, which only its owner can read, or `-` for standard output
    #[arg(value_name = "FILE|-")]
    target: PathBuf,
    /// Export only the changes since this snapshot, which the importing side must have
    #[arg(long, value_name = "NAME")]
    since: Option<String>,
}

#[derive(clap::Args)]
pub struct ImportArguments {
    /// A file, or `-` for standard input
    #[arg(value_name = "FILE|-")]
    source: PathBuf,
    /// Name of the volume
    volume: String,
    /// Name of the new snapshot [default: its original name]
    #[arg(long)]
    name: Option<String>,
}

pub fn export(context: Context<'_>, arguments: &ExportArguments) -> Outcome {
    let is_pipe = arguments.target == Path::new(PIPE);
    check_name(&arguments.target)?;
    arguments.named.with(context, async |volume, snapshot| {
        let base = match &arguments.since {
            Some(name) if *name == snapshot.name => {
                return Err(Failure::input(format!("nothing differs between `{name}` and itself: name an earlier snapshot after --since")));
            }
            Some(name) => Some(snapshots::find_base(volume, name).await?),
            None => None,
        };
        super::warn_if_partial(volume, &snapshot).await?;
        if snapshot.doubtful {
            eprintln!("weft: warning: the cluster was recovered after this snapshot was taken, so its contents may have changed");
        }
        let (to, from) = mpsc::channel(QUEUED_RECORDS);
        let written = if is_pipe {
            let pipe = own(io::stdout().as_fd())?;
            aside(move || write_all(from, pipe))?
        } else {
            let mut draft = Draft { target: Target::create(&arguments.target, TargetFormat::Raw, 0)?, size_bytes: 0 };
            let permissions = Permissions::from_mode(OWNER_ONLY);
            aside(move || write_all(from, &mut draft).and_then(|()| draft.target.finish(permissions)))?
        };
        let sent = until_interrupted(async { Ok(weft_backup::send(volume, &snapshot, base.as_ref(), to).await) }).await;
        let summary = match sent {
            Ok(sent @ (Ok(_) | Err(Error::BrokenOff))) => until_interrupted(outcome_of(written)).await.map(|()| sent)??,
            failed => {
                if !is_pipe {
                    // The thread removes the unfinished file.
                    let _ = written.await;
                }
                failed??
            }
        };
        // With a pipe and `--json`, standard error is the JSON document.
        if !is_pipe || context.audience == Audience::Person {
            links::warn_of_outside_in(volume, &snapshot, &TreePath::of(&snapshot), "is outside of the stream").await;
        }
        match context.audience {
            Audience::Person if is_pipe => eprintln!("{}", describe("exported", &summary)),
            Audience::Program if is_pipe => eprintln!("{}", serde_json::to_string(&summary).doing("write JSON")?),
            audience => audience.show(&summary, |summary| describe("exported", summary))?,
        }
        Ok(())
    })
}

fn check_name(target: &Path) -> Outcome {
    let (what, remedy) = match (weft_image::format_named_by(target), weft_image::compression_named_by(target)) {
        (Some(_), _) => ("an image", "`weft image export VOLUME/.snapshots/NAME/PATH FILE` for an image"),
        (_, Some(_)) => ("a compressed file", "`-` and a pipe to the compressor"),
        (None, None) => return Ok(()),
    };
    Err(Failure::input(format!(
        "{} is named like {what}, which a stream is not: choose another name, or use {remedy}",
        target.display()
    )))
}

pub fn import(context: Context<'_>, arguments: &ImportArguments) -> Outcome {
    let name = arguments.name.clone();
    name.as_deref().map(snapshots::check_name).transpose()?;
    // What is no stream is refused before the cluster is spoken to.
    let reader = open(&arguments.source)?;
    in_volume(context, &arguments.volume, async |volume| {
        let (to, from) = mpsc::channel(QUEUED_RECORDS);
        let read = aside(move || {
            read_all(reader, |mut record| {
                if let (Record::Begin(header), Some(name)) = (&mut record, &name) {
                    header.snapshot.name.clone_from(name);
                }
                to.blocking_send(record).map_err(|_| Error::BrokenOff)
            })
        })?;
        let staging = Staging::new(volume).await?;
        let received = until_interrupted(async {
            match weft_backup::receive(&staging, from).await {
                Err(Error::BrokenOff) => outcome_of(read).await.and(Err(Error::BrokenOff.into())),
                Err(taken @ Error::NameTaken(_)) => Err(Failure::input(format!("{taken} with --name"))),
                received => Ok(received?),
            }
        });
        let received = received.await;
        staging.remove().await;
        let received = received?;
        links::warn_of_snapshot(volume, &received.snapshot).await;
        super::warn_if_partial(volume, &snapshots::find(volume, &received.snapshot).await?).await?;
        context.audience.show(&received, |summary| describe("imported", summary))
    })
}

pub fn verify(context: Context<'_>, source: &Path) -> Outcome {
    let mut summary = Summary::default();
    read_all(open(source)?, |record| {
        summary.count(&record);
        Ok(())
    })?;
    context.audience.show(&summary, |summary| describe("verified", summary))
}

fn describe(verb: &str, summary: &Summary) -> String {
    let since = summary.since.as_ref().map_or_else(|| "in full".to_owned(), |base| format!("since {base}"));
    let (holds, data) = (files_of(summary.files, summary.size_bytes), units::bytes(summary.data_bytes));
    format!("{verb} {} {since}: {holds}, {data} of data", summary.snapshot)
}

/// Not `spawn_blocking`: the runtime would wait for a pipe that stands still before the process can end.
fn aside(work: impl FnOnce() -> Outcome + Send + 'static) -> Outcome<oneshot::Receiver<Outcome>> {
    let (answer, answered) = oneshot::channel();
    std::thread::Builder::new().name("stream".to_owned()).spawn(move || answer.send(work())).doing("start a thread")?;
    Ok(answered)
}

async fn outcome_of(thread: oneshot::Receiver<Outcome>) -> Outcome {
    thread.await.doing("get the result of the stream's thread")?
}

/// Standard input or output without the buffers that are meant for lines.
fn own(standard: BorrowedFd<'_>) -> Outcome<File> {
    if standard.is_terminal() {
        return Err(Failure::input("a stream is not for a terminal: name a file instead of `-`, or use a pipe"));
    }
    standard.try_clone_to_owned().map(File::from).doing("use the pipe")
}

/// Nobody knows beforehand how long a stream is. Quiet when standard error is no terminal.
fn progress() -> ProgressBar {
    let style = ProgressStyle::with_template("{binary_bytes}  {binary_bytes_per_sec}")
        .unwrap_or_else(|_| ProgressStyle::default_spinner());
    ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear)
}

fn open(source: &Path) -> Outcome<Reader<impl Read + Send + use<>>> {
    let file = if source == Path::new(PIPE) {
        own(io::stdin().as_fd())?
    } else if source.is_dir() {
        return Err(Failure::input(format!(
            "{} is a directory: name a file that `weft snapshot export` wrote",
            source.display()
        )));
    } else {
        File::open(source).map_err(|error| Failure::input(format!("could not open {}: {error}", source.display())))?
    };
    Ok(Reader::new(BufReader::with_capacity(BUFFER_BYTES, progress().wrap_read(file)))?)
}

fn read_all(mut reader: Reader<impl Read>, mut take: impl FnMut(Record) -> weft_backup::Result) -> Outcome {
    loop {
        match reader.read()? {
            Record::End => return Ok(take(Record::End)?),
            record => take(record)?,
        }
    }
}

fn write_all(mut from: mpsc::Receiver<Record>, to: impl Write) -> Outcome {
    let failure = |error: io::Error| {
        error.downcast().unwrap_or_else(|error| Failure::failed(format!("could not write the stream: {error}")))
    };
    let mut writer = Writer::new(BufWriter::with_capacity(BUFFER_BYTES, progress().wrap_write(to))).map_err(failure)?;
    while let Some(record) = from.blocking_recv() {
        writer.write(&record).map_err(failure)?;
        if record == Record::End {
            return Ok(());
        }
    }
    Err(Error::BrokenOff.into())
}

/// A file that gets its name when it is whole, written from front to back.
struct Draft {
    target: Target,
    size_bytes: u64,
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.target.write(self.size_bytes, bytes).map_err(io::Error::other)?;
        self.size_bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
