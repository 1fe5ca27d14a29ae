//! Completes the backing chains of a VM that does not run from the headers of its images, as libvirt does at a start (design 14.6).
//!
//! Guarantees: a record only gains files, and no file outside the volume is read. Source: QEMU, `docs/interop/qcow2.rst`.

use crate::definition::locate;
use crate::layout::{ChainEnd, Drive, FORMATS, Layer};
use crate::mutants::{Mutant, planted};
use crate::paths::{self, End};
use crate::record::Vm;
use crate::store;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use weft_client::{Access, Client, OpenContents};
use weft_command::mount_status::MountStatus;
use weft_types::{ErrorKind, InodeNumber, Timestamp};

/// QEMU writes the name of the backing file right after the header's extensions, which are short.
const HEADER_BYTES: u32 = 64 << 10;
/// libvirt's limit on the depth of a chain. It also ends a cycle of backing files.
const MOST_LAYERS: usize = 200;
const LOOK_EVERY: Duration = Duration::from_secs(10);

#[derive(PartialEq, Eq, Debug)]
enum Backing<'h> {
    None,
    /// Old images do not state the format.
    File {
        name: &'h str,
        format: Option<&'h str>,
    },
}

/// Returns `None` unless the bytes are a complete qcow2 header.
fn backing_in(header: &[u8]) -> Option<Backing<'_>> {
    const FORMAT_EXTENSION: usize = 0xe279_2aca;
    const VERSION_2_BYTES: usize = 72;
    let part = |at: usize, length: usize| header.get(at..)?.get(..length);
    let number = |at, length| Some(part(at, length)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)));
    let text = |at, length| std::str::from_utf8(part(at, length)?).ok();
    let (name_at, name_bytes) = number(8, 8).zip(number(16, 4)).filter(|_| header.starts_with(b"QFI\xfb"))?;
    if name_at == 0 || name_bytes == 0 {
        return Some(Backing::None);
    }
    let (mut at, mut format) = (if number(4, 4)? < 3 { VERSION_2_BYTES } else { number(100, 4)? }, None);
    while at < name_at {
        let length = number(at + 4, 4)?;
        match number(at, 4)? {
            0 => break,
            FORMAT_EXTENSION => format = text(at + 8, length),
            _ => {}
        }
        at += 8 + length.next_multiple_of(8);
    }
    Some(Backing::File { name: text(name_at, name_bytes)?, format })
}

/// Whether no guest has the VM's disks, and the record may lack some of their backing files. `qemu-img rebase` can change any qcow2 chain.
pub(crate) fn is_due(vm: &Vm) -> bool {
    (vm.owner().is_none() || vm.evidence.is_at_rest)
        && vm
            .layout
            .iter()
            .flat_map(|layout| &layout.0)
            .any(|drive| drive.end == ChainEnd::Open || drive.top.format == "qcow2")
}

/// Extends an open chain. Returns a backing file that no layout can describe: one outside the volume, or one without a format.
async fn follow(
    drive: &mut Drive,
    (mount, mounts): (&MountStatus, &[MountStatus]),
    header_of: &impl AsyncFn(&str) -> Result<Vec<u8>, ErrorKind>,
) -> Result<Option<PathBuf>, ErrorKind> {
    while drive.end == ChainEnd::Open && drive.bases.len() < MOST_LAYERS {
        let last = drive.bases.last().unwrap_or(&drive.top);
        // A guest can write any header into its raw disk.
        let header = if last.format == "qcow2" { header_of(&last.path).await? } else { Vec::new() };
        let (name, format) = match backing_in(&header) {
            // QEMU reads `nbd://host/disk` and `json:{...}` as protocols.
            Some(Backing::File { name, format }) if !name.split('/').next().is_some_and(|it| it.contains(':')) => {
                (name, format)
            }
            Some(Backing::None) => {
                drive.end = ChainEnd::Complete;
                break;
            }
            _ => break,
        };
        let path = mount.mount_point.join(&last.path).with_file_name("").join(name);
        let Some((_, within)) = locate(&path, mounts).filter(|(other, _)| *other == mount) else {
            return Ok(Some(path));
        };
        let Some(format) = format else { return Ok(Some(within)) };
        drive.bases.push(Layer { path: within.to_string_lossy().into_owned(), format: format.to_owned() });
        if format == "raw" {
            drive.end = ChainEnd::Complete;
        } else if !FORMATS.contains(&format) {
            drive.end = ChainEnd::Opaque;
        }
    }
    Ok(None)
}

/// `header_of` reads the beginning of a file of the volume, and nothing of one that is missing.
async fn completed(
    vm: &Vm,
    (mount, mounts): (&MountStatus, &[MountStatus]),
    header_of: impl AsyncFn(&str) -> Result<Vec<u8>, ErrorKind>,
) -> Result<Vm, ErrorKind> {
    let mut next = vm.clone();
    for drive in next.layout.iter_mut().flat_map(|layout| &mut layout.0).filter(|_| !planted(Mutant::IgnoreHeaders)) {
        let rest = follow(drive, (mount, mounts), &header_of).await?;
        for base in drive.bases.iter().map(|base| PathBuf::from(&base.path)).chain(rest) {
            if base.is_absolute() && locate(&base, mounts).is_none() && !next.local_bases.contains(&base) {
                next.local_bases.push(base.clone());
            }
            if !next.footprint.bases.contains(&base) {
                next.footprint.bases.push(base);
            }
        }
        // After a rebase, libvirt takes the chain from the definition if that lists one, and from the headers otherwise. Both are kept.
        let mut rebased = Drive { bases: Vec::new(), end: ChainEnd::Open, ..drive.clone() };
        follow(&mut rebased, (mount, mounts), &header_of).await?;
        for Layer { path, .. } in rebased.bases {
            // A header may name a file that is gone, while the definition lists the chain that works.
            if !next.footprint.bases.contains(&PathBuf::from(&path)) && !header_of(&path).await?.is_empty() {
                next.footprint.bases.push(path.into());
            }
        }
    }
    Ok(next)
}

async fn header_of(client: &Client, mount_point: &Path, path: &str) -> Result<Vec<u8>, ErrorKind> {
    let walked = paths::walk(&store::asking(client), client.volume().id, Some(mount_point), Path::new(path)).await?;
    let Some(&inode) = walked.inodes.last().filter(|_| walked.end == End::Found) else { return Ok(Vec::new()) };
    let file = client.open(inode, Access::Read, OpenContents::Keep).await?;
    let header = file.read(0, HEADER_BYTES).await;
    file.close().await.and(header).map(Vec::from)
}

/// The inodes and modification times of the VM's images. A lookup is cheaper than an open, which is a Raft command.
async fn versions(
    client: &Client,
    mount_point: &Path,
    vm: &Vm,
) -> Result<Vec<(Vec<InodeNumber>, Timestamp)>, ErrorKind> {
    let mut versions = Vec::new();
    for path in vm.disks.iter().map(Path::new).chain(vm.footprint.bases.iter().map(PathBuf::as_path)) {
        let walked = paths::walk(&store::asking(client), client.volume().id, Some(mount_point), path).await?;
        versions.push((walked.inodes, walked.modified));
    }
    Ok(versions)
}

struct Look {
    at: Instant,
    vm: Vm,
    /// The versions of the images whose headers add nothing to `vm`.
    settled: Option<Vec<(Vec<InodeNumber>, Timestamp)>>,
}

/// Reads headers beside the agent's loop, because a read may wait for long.
#[derive(Default)]
pub(crate) struct Completing {
    looks: Rc<RefCell<BTreeMap<String, Look>>>,
    round: Option<JoinHandle<()>>,
}

impl Completing {
    /// `vms` are those that this host looks after.
    pub fn renew(&mut self, client: &Client, mount: &MountStatus, mounts: &[MountStatus], vms: &BTreeMap<String, Vm>) {
        if self.round.as_ref().is_some_and(|round| !round.is_finished()) {
            return;
        }
        let looks = Rc::clone(&self.looks);
        looks.borrow_mut().retain(|name, look| vms.get(name) == Some(&look.vm));
        let is_stale = |name: &str| looks.borrow().get(name).is_none_or(|look| look.at.elapsed() >= LOOK_EVERY);
        let due = vms.iter().filter(|(name, vm)| is_due(vm) && is_stale(name));
        let due: Vec<(String, Vm)> = due.map(|(name, vm)| (name.clone(), vm.clone())).collect();
        let (client, mount, mounts) = (client.clone(), mount.clone(), mounts.to_vec());
        self.round = Some(tokio::task::spawn_local(async move {
            for (name, vm) in due {
                let before = looks.borrow_mut().remove(&name).and_then(|look| look.settled);
                let complete = async {
                    let now = Some(versions(&client, &mount.mount_point, &vm).await?);
                    if now == before {
                        return Ok(now);
                    }
                    let read = async |path: &str| header_of(&client, &mount.mount_point, path).await;
                    let next = completed(&vm, (&mount, &mounts), read).await?;
                    if next == vm {
                        return Ok(now);
                    }
                    crate::volume::replace(&client, &name, &vm, next, None).await.map(|_| None)
                };
                let settled = complete.await.unwrap_or_else(|why| {
                    tracing::warn!(vm = name, %why, "its backing files were not read from its images");
                    None
                });
                looks.borrow_mut().insert(name, Look { at: Instant::now(), vm, settled });
            }
        }));
    }
}

#[cfg(test)]
pub(crate) mod tests;
