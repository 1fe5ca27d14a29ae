//! Ceph and ZFS with three copies of one image, in files on the disk that is measured.
//!
//! Guarantees: no cluster or pool that the machine has is touched, and all of theirs is taken away when the value is dropped.

use super::Outcome;
use crate::bench::machine::first_line;
use crate::bench::network::Network;
use crate::command::{attempt, capture};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const COPIES: [&str; 3] = ["0", "1", "2"];
const CLUSTER_ID: &str = "77656674-0000-4000-8000-000000000001";

/// A command line without quotes, typed in a directory.
pub fn typed(directory: &Path, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).current_dir(directory);
    command
}

/// A directory, and the processes that work in it.
pub struct Scratch {
    pub directory: PathBuf,
    processes: Vec<Child>,
}

impl Scratch {
    pub fn new(directory: &Path) -> Outcome<Self> {
        fs::create_dir(directory)
            .map_err(|error| format!("{}: {error}; delete what an earlier run has left", directory.display()))?;
        Ok(Self { directory: directory.canonicalize()?, processes: Vec::new() })
    }

    pub fn keep(&mut self, process: Child) {
        self.processes.push(process);
    }

    fn serve(&mut self, mut daemon: Command) -> Outcome {
        self.keep(daemon.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What cannot be taken away is named by the next run.
        for process in &mut self.processes {
            let _ = process.kill().and_then(|()| process.wait());
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Of a sparse file that stands for a disk.
fn disk_bytes(image: &Path) -> Outcome<u64> {
    Ok(2 * image.metadata()?.len() + (8 << 30))
}

/// One monitor and three OSDs with BlueStore, without authentication and encryption, in a network of their own.
pub struct Ceph {
    scratch: Scratch,
    network: Network,
}

impl Ceph {
    pub fn start(directory: &Path, image: &Path) -> Outcome<Self> {
        println!("starting {}", first_line(Command::new("rbd").arg("--version")));
        let mut ceph = Self { scratch: Scratch::new(directory)?, network: Network::new("weft-bench-ceph")? };
        let (here, disk_bytes) = (ceph.scratch.directory.display(), disk_bytes(image)?);
        let settings = format!(
            "[global]\nfsid = {CLUSTER_ID}\nmon_host = 127.0.0.1\n\
             auth_cluster_required = none\nauth_service_required = none\nauth_client_required = none\n\
             run_dir = {here}\ncrash_dir = {here}\nlog_to_file = false\nmon_cluster_log_to_file = false\n\
             mon_data = {here}/monitor\nosd_data = {here}/$id\nbluestore_block_size = {disk_bytes}\n\
             osd_crush_chooseleaf_type = 0\nrbd_default_clone_format = 2\n\
             rados_mon_op_timeout = 120\nrados_osd_op_timeout = 120\n"
        );
        fs::write(directory.join("ceph.conf"), settings)?;
        ceph.run(&format!("monmaptool --create --add a 127.0.0.1 --fsid {CLUSTER_ID} map"))?;
        ceph.run("ceph-mon --mkfs -i a --monmap map")?;
        ceph.scratch.serve(ceph.command("ceph-mon -f -i a"))?;
        for number in COPIES {
            fs::create_dir(directory.join(number))?;
            ceph.run("ceph osd create")?;
            ceph.run(&format!("ceph-osd --mkfs -i {number}"))?;
            ceph.scratch.serve(ceph.command(&format!("ceph-osd -f -i {number}")))?;
        }
        ceph.run("ceph osd pool create rbd 32")?;
        capture(ceph.command("rbd import - image").stdin(File::open(image)?))?;
        Ok(ceph)
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = self.network.command("--");
        command
            .args(line.split(' '))
            .current_dir(&self.scratch.directory)
            .env("CEPH_CONF", self.scratch.directory.join("ceph.conf"));
        command
    }

    fn run(&self, line: &str) -> Outcome {
        Ok(capture(&mut self.command(line)).map(drop)?)
    }
}

/// A mirror of three: by the kernel where that has ZFS, and otherwise by zfs-fuse.
pub struct Zfs(Scratch);

impl Zfs {
    pub fn start(directory: &Path, image: &Path) -> Outcome<Self> {
        let mut scratch = Scratch::new(directory)?;
        let answers = || attempt(&mut typed(directory, "zpool list"));
        if !answers() {
            scratch.serve(typed(directory, "zfs-fuse --no-daemon --no-kstat-mount"))?;
            (0..100).take_while(|_| !answers()).for_each(|_| std::thread::sleep(Duration::from_millis(100)));
        }
        let disks = COPIES.map(|name| scratch.directory.join(name));
        for disk in &disks {
            File::create(disk)?.set_len(disk_bytes(image)?)?;
        }
        let mut create = typed(directory, "zpool create -o cachefile=none -m");
        capture(create.arg(scratch.directory.join("mnt")).args(["weft-bench", "mirror"]).args(disks))?;
        // Only from here on is the pool ours to destroy.
        let zfs = Self(scratch);
        let mut copy = File::create(directory.join("mnt/image"))?;
        std::io::copy(&mut File::open(image)?, &mut copy)?;
        copy.sync_all()?;
        Ok(zfs)
    }

    pub fn name(&self) -> &'static str {
        if attempt(&mut self.command("zfs version")) { "OpenZFS" } else { "zfs-fuse" }
    }

    pub fn command(&self, line: &str) -> Command {
        typed(&self.0.directory, line)
    }
}

impl Drop for Zfs {
    fn drop(&mut self) {
        attempt(&mut self.command("zpool destroy weft-bench"));
    }
}
