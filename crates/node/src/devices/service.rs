//! `weft-devices.service`, which asks the device mapper and discards free blocks for a node whose unit forbids both, and its client.
//!
//! A process that may open the device mapper answers its own requests. Guarantees: the service changes no mapping and no file. Everything here
//! blocks.

use super::BlockDevice;
use super::mapper::{self, Commit, Mapper, Target};
use super::stack::{Stack, Targets};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::Duration;

/// `weft-devices.socket` lets only root connect.
const SOCKET: &str = "/run/weft-devices.sock";
/// The first request includes the start of the service.
const PATIENCE: Duration = Duration::from_secs(10);
const MOST_REQUEST_BYTES: u64 = 16 << 10;

/// One for each connection, as JSON. Either is answered with the stack below the device.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Read { device: u64 },
    Discard { device: u64, directory: PathBuf, ranges: Vec<Range<u64>> },
}

struct Asking(Mapper, Commit);

impl Targets for Asking {
    fn status(&self, device: u64) -> io::Result<Target> {
        self.0.status(device, self.1)
    }

    fn vdo_statistics(&self, device: u64) -> io::Result<String> {
        self.0.vdo_statistics(device)
    }
}

fn answer(mapper: Mapper, request: &Request) -> io::Result<Stack> {
    let (device, commit) = match request {
        Request::Read { device } => (*device, Commit::No),
        Request::Discard { device, directory, ranges } => {
            mapper::discard(directory, *device, ranges).map(|()| (*device, Commit::First))?
        }
    };
    Stack::with_targets(&BlockDevice::numbered(device).ok_or(io::ErrorKind::NotFound)?, &Asking(mapper, commit))
}

pub(super) fn ask(request: &Request) -> io::Result<Stack> {
    if let Ok(mapper) = Mapper::open() {
        return answer(mapper, request);
    }
    let stream = UnixStream::connect(SOCKET).map_err(|error| io::Error::other(format!("{SOCKET}: {error}")))?;
    // A discard takes as long as its device needs.
    stream.set_read_timeout(matches!(request, Request::Read { .. }).then_some(PATIENCE))?;
    (&stream).write_all(&serde_json::to_vec(request)?)?;
    stream.shutdown(Shutdown::Write)?;
    serde_json::from_str::<Result<Stack, String>>(&io::read_to_string(&stream)?)?.map_err(io::Error::other)
}

fn serve_one(mut stream: &UnixStream) -> io::Result<()> {
    stream.set_read_timeout(Some(PATIENCE))?;
    let request = serde_json::from_str(&io::read_to_string(stream.take(MOST_REQUEST_BYTES))?)?;
    let stack = Mapper::open().and_then(|mapper| answer(mapper, &request));
    stream.write_all(&serde_json::to_vec(&stack.map_err(|error| error.to_string()))?)
}

/// Listens on standard input. Each request has a thread, because one pool may hang. The unit limits their number.
///
/// # Errors
/// When no connection can be accepted. It does not return otherwise.
pub fn serve() -> io::Result<()> {
    for stream in UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?).incoming() {
        let stream = stream?;
        // The client reports a request that gets no answer.
        drop(std::thread::Builder::new().spawn(move || serve_one(&stream)));
    }
    Ok(())
}
