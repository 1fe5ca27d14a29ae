//! The time of a snapshot, the first write after it, a clone and a deletion, each as people type it, beside other kinds of storage.

use super::peers::{Zfs, typed};
use super::{Bench, Outcome, milliseconds_of};
use crate::cache::Cache;
use crate::ceph::Ceph;
use crate::runs::{self, Summary};
use std::fs::File;
use std::process::Command;
use xtask::command::capture;

const ROWS: [&str; 4] = ["snapshot", "first write after it", "clone", "delete"];
const FIRST_WRITES: u32 = 200;

/// One kind of storage, which has the same image as the others, and its command lines.
struct Side<'a> {
    name: &'static str,
    command: Box<dyn Fn(&str) -> Command + 'a>,
    /// As `qemu-img` opens it.
    image: &'static str,
    snapshot: &'static str,
    clone: &'static str,
    remove_clone: &'static str,
    delete: &'static str,
}

impl Side<'_> {
    /// Milliseconds, in the order of [`ROWS`].
    fn run(&self) -> Outcome<[f64; ROWS.len()]> {
        let timed = |line| milliseconds_of(&mut (self.command)(line));
        let (snapshot, write, clone) = (timed(self.snapshot)?, self.first_write()?, timed(self.clone)?);
        timed(self.remove_clone)?;
        Ok([snapshot, write, clone, timed(self.delete)?])
    }

    /// Of 4 KiB, each into another cluster or record. With a flush, for the sides promise different things without one.
    fn first_write(&self) -> Outcome<f64> {
        let line = format!(
            "qemu-img bench -w -d 1 -s 4k -S 256k -c {FIRST_WRITES} --flush-interval 1 --pattern 7 {}",
            self.image
        );
        let said = String::from_utf8(capture(&mut (self.command)(&line))?.stdout)?;
        let seconds: f64 = said.split_whitespace().nth_back(1).ok_or("qemu-img bench said nothing")?.parse()?;
        Ok(seconds * 1e3 / f64::from(FIRST_WRITES))
    }
}

pub fn compare(bench: &Bench<'_>) -> Outcome {
    let (image, place) = (bench.path("image"), |name| bench.directory.join(name));
    let peers = if bench.ceph_and_zfs {
        let ceph = Ceph::start(&place("ceph"), image.metadata()?.len(), Cache::Warm)?;
        capture(ceph.command("rbd import - image").stdin(File::open(&image)?))?;
        Some((ceph, Zfs::start(&place("zfs"), &image)?))
    } else {
        None
    };
    let sides: Vec<Side<'_>> = on_the_mount(bench)?.into_iter().chain(peers.iter().flat_map(of_peers)).collect();
    // What filling them has left to be written is not to fall into the first run.
    capture(&mut Command::new("sync"))?;
    let mut figures = vec![Vec::new(); sides.len()];
    for side in (0..bench.runs).flat_map(|run| runs::order(sides.len(), run)) {
        figures[side].push(sides[side].run()?);
    }
    let names: Vec<&str> = sides.iter().map(|side| side.name).collect();
    print!("\n{}", runs::ruled(&format!("| milliseconds | {} |", names.join(" | "))));
    for (row, what) in ROWS.into_iter().enumerate() {
        let medians = figures.iter().map(|side| format!("{:.1}", Summary::of(side.iter().map(|run| run[row])).median));
        println!("| {what} | {} |", medians.collect::<Vec<_>>().join(" | "));
    }
    Ok(())
}

fn on_the_mount<'a>(bench: &'a Bench<'_>) -> Outcome<[Side<'a>; 2]> {
    let command = move |line: &str| match line.strip_prefix("weft ") {
        Some(words) => bench.command(words),
        None => typed(&bench.cluster.mount_point(), line),
    };
    capture(&mut command("qemu-img convert -t none -f raw -O qcow2 image image.qcow2"))?;
    Ok([
        Side {
            name: "Weft",
            command: Box::new(command),
            image: "-t none -f raw image",
            snapshot: "weft snapshot create vms/image timed",
            clone: "weft image clone vms/.snapshots/timed/image vms/clone",
            remove_clone: "rm clone",
            delete: "weft snapshot delete vms timed --yes",
        },
        Side {
            name: "qcow2 on Weft",
            command: Box::new(command),
            image: "-t none -f qcow2 image.qcow2",
            snapshot: "qemu-img snapshot -c timed image.qcow2",
            clone: "qemu-img create -f qcow2 -F qcow2 -b image.qcow2 clone",
            remove_clone: "rm clone",
            delete: "qemu-img snapshot -d timed image.qcow2",
        },
    ])
}

fn of_peers((ceph, zfs): &(Ceph, Zfs)) -> [Side<'_>; 2] {
    [
        Side {
            name: "Ceph RBD",
            command: Box::new(|line| ceph.command(line)),
            image: "-t none -f raw rbd:rbd/image:conf=ceph.conf",
            snapshot: "rbd snap create image@timed",
            clone: "rbd clone image@timed clone",
            remove_clone: "rbd rm clone",
            delete: "rbd snap rm image@timed",
        },
        Side {
            name: zfs.name(),
            command: Box::new(|line| zfs.command(line)),
            image: "-t writeback -f raw mnt/image",
            snapshot: "zfs snapshot weft-bench@timed",
            // A mounted one is busy for a moment after its unmount.
            clone: "zfs clone -o mountpoint=none weft-bench@timed weft-bench/clone",
            remove_clone: "zfs destroy weft-bench/clone",
            delete: "zfs destroy weft-bench@timed",
        },
    ]
}
