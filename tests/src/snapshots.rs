//! What tests of snapshots share: waiting until a cluster uses them, and comparing trees.

use crate::cluster::{HEAL_PATIENCE, wait_until, weft_on};
use crate::program::{output, run, weft_binary};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// `weft` with an identity, typed as one line. No word has a blank in it.
pub struct Typist(pub PathBuf);

impl Typist {
    /// A new cluster uses snapshots some seconds after all its boxes were first heard.
    #[must_use]
    pub fn when_ready(identity: &Path) -> Self {
        let typist = Self(identity.to_path_buf());
        wait_until("the cluster to use snapshots", HEAL_PATIENCE, || typist.succeeds("snapshot create vms ready"));
        typist.ok("snapshot delete vms ready --yes");
        typist
    }

    #[must_use]
    pub fn command(&self, line: &str) -> Command {
        weft_on(&self.0, &line.split(' ').collect::<Vec<_>>())
    }

    #[must_use]
    pub fn succeeds(&self, line: &str) -> bool {
        output(&mut self.command(line)).status.success()
    }

    pub fn ok(&self, line: &str) -> String {
        let said = run(&mut self.command(line));
        eprint!("$ weft {line}\n{said}");
        said
    }

    /// # Panics
    /// When it fails or prints no JSON.
    #[must_use]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&run(self.command(line).arg("--json"))).unwrap()
    }

    pub fn refused(&self, line: &str, says: &str) {
        crate::refusal::refused(&mut self.command(line), &[says]);
    }

    pub fn fails(&self, line: &str, says: &str) {
        crate::refusal::fails(&mut self.command(line), &[says]);
    }

    /// # Panics
    /// When they cannot be listed.
    #[must_use]
    pub fn snapshots(&self, volume: &str) -> Vec<String> {
        let all = self.json(&format!("snapshot list {volume}"));
        all.as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Mounts a volume at a new directory, with its log beside that.
    ///
    /// # Panics
    /// When that fails.
    pub fn mount(&self, volume: &str, at: &Path) {
        fs::create_dir(at).unwrap();
        self.ok(&format!("mount {volume} {0} --log {0}.log", at.display()));
    }

    /// How often the events say this.
    #[must_use]
    pub fn events(&self, saying: &str) -> usize {
        run(&mut self.command("events --max 10000 --json")).matches(saying).count()
    }
}

/// # Panics
/// When the file cannot be written.
pub fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    fs::File::options().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

/// All that a faithful copy keeps of each name, as the kernel shows it.
///
/// # Panics
/// When something cannot be read.
#[must_use]
pub fn tree(top: &Path) -> BTreeMap<PathBuf, String> {
    let (mut tree, mut to_visit) = (BTreeMap::new(), vec![top.to_path_buf()]);
    while let Some(path) = to_visit.pop() {
        let facts = fs::symlink_metadata(&path).unwrap();
        if facts.is_dir() {
            to_visit.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let data = facts.is_file().then(|| blake3::hash(&fs::read(&path).unwrap()));
        let numbers =
            (facts.mode(), facts.uid(), facts.gid(), facts.nlink(), facts.rdev(), facts.mtime(), facts.mtime_nsec());
        let all = format!("{numbers:?} {data:?} {:?} {:?}", fs::read_link(&path).ok(), xattrs(&path));
        tree.insert(path.strip_prefix(top).unwrap().to_path_buf(), all);
    }
    tree
}

fn xattrs(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut names = [0; 4096];
    let length = rustix::fs::llistxattr(path, &mut names).unwrap();
    let with_value = |name: &str| {
        let mut value = [0; 4096];
        let length = rustix::fs::lgetxattr(path, name, &mut value).unwrap();
        (name.to_owned(), value[..length].to_vec())
    };
    String::from_utf8_lossy(&names[..length]).split_terminator('\0').map(with_value).collect()
}

/// A cluster of one node beside that of `weft dev`, with the volume `vms`.
///
/// # Panics
/// When it does not start.
#[must_use]
pub fn second_cluster(files: &Path) -> (Child, Typist) {
    let (directory, admin) = (files.join("far-box"), files.join("far"));
    let mut init = Command::new(weft_binary());
    init.args(["cluster", "init", "--listen", "127.1.0.99", "--name", "far", "--admin"]).arg(&admin);
    let _ = run(init.arg("--dir").arg(&directory));
    let settings = directory.join("node.toml");
    fs::write(&settings, fs::read_to_string(&settings).unwrap().replace("journal_mib = 512", "journal_mib = 64"))
        .unwrap();
    let mut node = Command::new(weft_binary());
    node.args(["node", "run", "--dir"]).arg(&directory).stdin(Stdio::null()).stdout(Stdio::null());
    let node = node.stderr(fs::File::create(files.join("far.log")).unwrap()).spawn().unwrap();
    wait_until("the second cluster", HEAL_PATIENCE, || Typist(admin.clone()).succeeds("volume create vms --replica 1"));
    (node, Typist::when_ready(&admin))
}
