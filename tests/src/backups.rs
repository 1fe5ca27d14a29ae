//! A machine's repository for tests, and the accidents that its backups have to survive on any back end.

use crate::cluster::{HEAL_PATIENCE, is_mounted, wait_until};
use crate::program::{end, output, run, said};
use crate::random::{Random, noise};
use crate::refusal;
use crate::snapshots::{Typist, overwrite};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Types `weft backup` on one machine, whose repository is called `offsite`.
pub struct Operator {
    pub identity: PathBuf,
    pub repositories: PathBuf,
}

impl Operator {
    /// `location` is what follows the name in `weft backup init`.
    ///
    /// # Panics
    /// When the repository cannot be created or opened.
    #[must_use]
    pub fn init(identity: &Path, repositories: &Path, location: &str) -> Self {
        let passphrase = repositories.with_extension("passphrase");
        fs::write(&passphrase, "correct horse\r\n").unwrap();
        let operator = Self { identity: identity.to_owned(), repositories: repositories.to_owned() };
        operator.ok(&format!("init offsite {location} --passphrase-file {}", passphrase.display()));
        operator
    }

    #[must_use]
    pub fn command(&self, line: &str) -> Command {
        let mut command = Typist(self.identity.clone()).command(&format!("backup {line}"));
        command.env("WEFT_REPOSITORIES", &self.repositories);
        command
    }

    pub fn ok(&self, line: &str) -> String {
        let said = run(&mut self.command(line));
        eprint!("$ weft backup {line}\n{said}");
        said
    }

    /// # Panics
    /// When it fails or prints no JSON.
    #[must_use]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&run(self.command(line).arg("--json"))).unwrap()
    }

    pub fn refused(&self, line: &str, says: &str) {
        refusal::refused(&mut self.command(line), &[says]);
    }

    pub fn fails(&self, line: &str, says: &str) {
        refusal::fails(&mut self.command(line), &[says]);
    }

    /// The newest backup of an image, or the one with this id, fetched without a cluster.
    ///
    /// # Panics
    /// When it cannot be restored.
    #[must_use]
    pub fn restored(&self, image: &str, id: Option<&str>) -> Vec<u8> {
        let target = self.repositories.with_extension("restored");
        let alone =
            Self { identity: self.repositories.with_extension("nowhere"), repositories: self.repositories.clone() };
        let which = id.map(|id| format!(" --backup {id}")).unwrap_or_default();
        alone.ok(&format!("restore offsite {image} --output {}{which}", target.display()));
        let bytes = fs::read(&target).unwrap();
        fs::remove_file(target).unwrap();
        bytes
    }

    /// Runs a backup once the lock of a killed one is free, and returns what it made.
    ///
    /// # Panics
    /// When it fails otherwise.
    #[must_use]
    pub fn run_after_a_kill(&self, place: &str) -> Vec<Value> {
        let mut made = Vec::new();
        wait_until("the lock of the killed backup to be free", HEAL_PATIENCE, || {
            let ran = output(&mut self.command(&format!("run offsite {place} --json")));
            assert!(ran.status.success() || said(&ran).contains("under way"), "{}", said(&ran));
            made = serde_json::from_slice(&ran.stdout).unwrap_or_default();
            ran.status.success()
        });
        made
    }
}

/// A running `weft backup mount`.
pub struct Mounted {
    process: Child,
    pub at: PathBuf,
}

impl Mounted {
    /// # Panics
    /// When it does not mount.
    #[must_use]
    pub fn start(operator: &Operator, at: &Path, options: &str) -> Self {
        fs::create_dir_all(at).unwrap();
        let line = format!("mount offsite {} {options}", at.display());
        let mounted = Self { process: operator.command(line.trim_end()).spawn().unwrap(), at: at.to_owned() };
        wait_until("the mount of the backups", HEAL_PATIENCE, || is_mounted(at));
        mounted
    }

    /// # Panics
    /// When it shows no backup.
    #[must_use]
    pub fn newest(&self) -> PathBuf {
        fs::read_dir(&self.at).unwrap().map(|entry| entry.unwrap().path()).last().unwrap()
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.at).status();
        end(&mut self.process);
    }
}

/// The objects of a repository, past Weft.
pub trait Objects {
    /// Of all packs, with their lengths.
    fn packs(&self) -> Vec<(String, u64)>;
    fn change(&self, name: &str, change: &dyn Fn(&mut Vec<u8>));
}

/// The image `vms/NAME`, at `file` on a mount.
pub struct Image<'a> {
    pub place: &'a str,
    pub file: &'a Path,
}

/// Kills a slow backup of new data so many times, each at another moment after it has uploaded something.
///
/// # Panics
/// Unless a later run finishes that same backup with the packs that were uploaded before.
pub fn a_killed_backup_resumes(operator: &Operator, objects: &impl Objects, image: &Image<'_>, kills: usize) {
    let size_bytes = (2 + kills) << 20;
    fs::write(image.file, noise(1, size_bytes)).unwrap();
    let (before, mut random, mut killed) = (objects.packs(), Random::new(kills as u64), 0);
    while killed < kills {
        let packs = objects.packs().len();
        let mut running = operator.command(&format!("run offsite {} --limit 128KiB", image.place));
        let mut running = running.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        // It ends at once while the last one's lock is held.
        wait_until("a pack", HEAL_PATIENCE, || objects.packs().len() > packs || running.try_wait().unwrap().is_some());
        killed += usize::from(objects.packs().len() > packs);
        std::thread::sleep(Duration::from_millis(random.index(2000) as u64));
        running.kill().unwrap();
        running.wait().unwrap();
        operator.ok("prune offsite");
    }
    overwrite(image.file, 0, b"after the snapshot");
    let made = operator.run_after_a_kill(image.place);
    let [resumed, fresh] = &made[..] else { panic!("no resumed backup and a new one: {made:?}") };
    assert!(operator.restored(image.place, resumed["id"].as_str()) == noise(1, size_bytes));
    assert!(operator.restored(image.place, fresh["id"].as_str()) == fs::read(image.file).unwrap());
    let sent: u64 = objects.packs().iter().filter(|pack| !before.contains(pack)).map(|(_, bytes)| bytes).sum();
    eprintln!("killed {kills} times: {sent} bytes were sent for an image of {size_bytes}");
    assert!(sent < (size_bytes + size_bytes / 20 + (128 << 10)) as u64);
}

/// # Panics
/// Unless every backup is right, and the old ones are gone.
pub fn prunes_beside_backups_lose_nothing(operator: &Operator, image: &Image<'_>, rounds: u64) {
    let mut prunes = 0;
    for round in 0..rounds {
        overwrite(image.file, round % 3 * 700_000, &noise(10 + round, 1_000_000));
        let mut running = operator.command(&format!("run offsite {} --limit 1MiB", image.place));
        let mut running = running.stdout(Stdio::null()).spawn().unwrap();
        let status = loop {
            let _ = run(&mut operator.command("prune offsite --keep 1 --yes"));
            prunes += 1;
            if let Some(status) = running.try_wait().unwrap() {
                break status;
            }
        };
        assert!(status.success() && operator.restored(image.place, None) == fs::read(image.file).unwrap());
    }
    operator.ok("prune offsite --keep 1 --yes");
    assert_eq!(operator.json(&format!("list offsite {}", image.place)).as_array().unwrap().len(), 1);
    eprintln!("{prunes} prunes ran beside {rounds} backups");
    operator.ok("verify offsite");
}

/// # Panics
/// Unless `verify` finds it, a restore gets past it, and the next run repairs it.
pub fn a_flipped_bit_is_found_and_healed(operator: &Operator, objects: &impl Objects, image: &Image<'_>) {
    let (pack, _) = objects.packs().into_iter().max_by_key(|(_, bytes)| *bytes).unwrap();
    objects.change(&pack, &|bytes| bytes[70_000] ^= 1);
    let found = output(&mut operator.command("verify offsite"));
    eprint!("{}", said(&found));
    assert!(found.status.code() == Some(1) && said(&found).contains(&format!("{pack} is damaged")));
    assert!(operator.restored(image.place, None) == fs::read(image.file).unwrap());
    operator.ok(&format!("run offsite {}", image.place));
    operator.ok("verify offsite");
}
