//! An image that arrives on standard input or over ssh, and so can be read only once.
//!
//! A raw disk goes straight into the volume. Every other format needs seeks, and is first stored in a temporary file.

use crate::beside::Beside;
use crate::kind::{self, Format};
use crate::packed::{self, fill};
use crate::source::{self, Opened, Source, SourceOptions};
use crate::{PIECE_BYTES, foreign, ovf, package, raw};
use std::io::{self, IsTerminal as _, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use tokio::sync::mpsc;
use weft_command::{Failure, Outcome, While, shell_word};

const SCHEME: &str = "ssh://";

/// A file on another host: `ssh://[USER@]HOST[:PORT]/PATH`.
pub struct Remote {
    /// OpenSSH takes this part of the URL as it is.
    destination: String,
    path: PathBuf,
}

impl Remote {
    pub fn of(url: &Path) -> Option<Self> {
        let rest = url.to_str()?.strip_prefix(SCHEME)?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        Some(Self { destination: format!("{SCHEME}{host}"), path: format!("/{}", package::unescaped(path)).into() })
    }

    fn run(&self, program: &str, path: &Path) -> io::Result<RemoteOutput> {
        let line = format!("{program} {}", shell_word(path.as_os_str().as_encoded_bytes()));
        let mut ssh = Command::new(std::env::var_os("WEFT_SSH").unwrap_or_else(|| "ssh".into()));
        ssh.args(["-oServerAliveInterval=10", &self.destination, &line]).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = ssh.spawn().map_err(|error| io::Error::other(format!("ssh does not start ({error})")))?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(RemoteOutput { child, output })
    }

    /// The names in the file's directory.
    pub fn neighbours(&self) -> io::Result<Vec<String>> {
        let mut listing = Vec::new();
        self.run("ls -1", self.path.parent().unwrap_or(&self.path))?.read_to_end(&mut listing)?;
        Ok(String::from_utf8_lossy(&listing).lines().map(str::to_owned).collect())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// It ends with an error unless ssh has succeeded, so a broken connection never passes for the end of the file.
struct RemoteOutput {
    child: Child,
    output: ChildStdout,
}

impl Read for RemoteOutput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.output.read(buffer)? {
            0 if !buffer.is_empty() && !self.child.wait()?.success() => Err(io::Error::other("ssh has failed")),
            length => Ok(length),
        }
    }
}

impl Drop for RemoteOutput {
    fn drop(&mut self) {
        // ssh has usually ended by itself.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// `None` if `path` names a local file.
pub fn open(path: &Path, options: SourceOptions) -> Outcome<Option<Opened>> {
    let (name, mut input): (&Path, Box<dyn Read + Send>) = match Remote::of(path) {
        Some(remote) => (path, Box::new(remote.run("cat", &remote.path).doing(format!("read {}", path.display()))?)),
        None if path.as_os_str() != "-" => return Ok(None),
        None if io::stdin().is_terminal() => {
            return Err(Failure::input("standard input is a terminal: pipe an image into the command"));
        }
        None => (Path::new("standard input"), Box::new(io::stdin())),
    };
    let mut head = Vec::new();
    input.by_ref().take(foreign::HEAD_BYTES).read_to_end(&mut head).doing(format!("read {}", name.display()))?;
    if let Some(foreign) = foreign::recognise(&head).filter(|_| options.format.is_none()) {
        return Err(foreign.refuse(name));
    }
    let looks_raw =
        kind::told_by(&head) == Format::Raw && packed::program_for(&head).is_none() && !ovf::is_description(&head);
    let mut whole = io::Cursor::new(head.clone()).chain(input);
    if head.is_empty() || !options.format.map_or(looks_raw, |format| format == Format::Raw) {
        let file = packed::write_out(&mut whole, name)?;
        return source::open_file(file, name, SourceOptions { beside: Beside::InStream, ..options }).map(Some);
    }
    let (sender, pieces) = mpsc::channel(2);
    // A read that waits must not keep the command from noticing a signal.
    std::thread::spawn(move || {
        loop {
            let mut piece = vec![0; PIECE_BYTES as usize];
            let read = fill(&mut whole, &mut piece).map(|length| piece.truncate(length));
            let is_last = read.is_err() || piece.is_empty();
            if sender.blocking_send(read.map(|()| piece)).is_err() || is_last {
                return;
            }
        }
    });
    let stream = RawStream { name: name.to_owned(), is_checked: options.format.is_none(), head, tail: None, pieces };
    Ok(Some(Opened { disks: vec![Source::of_stream(stream)], description: None }))
}

pub struct RawStream {
    name: PathBuf,
    /// False with `--format raw`.
    is_checked: bool,
    head: Vec<u8>,
    /// The last sector so far.
    tail: Option<[u8; kind::SECTOR_BYTES as usize]>,
    /// An empty piece marks the end.
    pieces: mpsc::Receiver<io::Result<Vec<u8>>>,
}

impl RawStream {
    pub async fn next(&mut self) -> Outcome<Option<Vec<u8>>> {
        let piece = self.pieces.recv().await.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()));
        let piece = piece.doing(format!("read {}", self.name.display()))?;
        self.tail = piece.last_chunk().copied().or(self.tail);
        Ok(Some(piece).filter(|piece| !piece.is_empty()))
    }

    /// The size of the disk, when the stream has ended after `length` bytes.
    ///
    /// # Errors
    /// When a raw file with this beginning and length would be refused.
    pub fn disk_bytes(&self, length: u64) -> Outcome<u64> {
        if !self.is_checked {
            return Ok(length);
        }
        if self.tail.as_ref().is_some_and(kind::is_fixed_vhd) {
            return Ok(length - kind::SECTOR_BYTES);
        }
        let (head, doing) = packed::scratch_file("check", &self.name)?;
        head.write_all_at(&self.head, 0).doing(doing)?;
        let doubt = if length.is_multiple_of(kind::SECTOR_BYTES) {
            raw::doubt(&head, &(0..length), &self.name)?
        } else {
            Some(format!("has {length} bytes, which is no whole number of sectors, so it may be truncated"))
        };
        doubt.map_or(Ok(length), |doubt| {
            let name = self.name.display();
            Err(Failure::input(format!("{name} {doubt}: send all of it, or add `--format raw` to import it as it is")))
        })
    }
}
