//! A dry run is refused where the real one is, and changes nothing where it is not.

use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::program::{output, run, said, weft_binary};
use weft_tests::refusal::Picture;
use weft_tests::snapshots::{Typist, tree};

/// Whose identity a command uses.
#[derive(Clone, Copy, Debug)]
enum As {
    Admin,
    Client,
    /// A client that may only read.
    Reader,
}
use As::{Admin, Client, Reader};

const ADMINISTRATOR: &str = "administrator's identity";
const ONLY_READ: &str = "may only read";
const READ_ONLY: &str = "read-only file system";

/// The real command, and what both it and its dry run say. [`Site::command`] fills in the words in capitals.
const REFUSED: &[(As, &str, &str)] = &[
    (Admin, "dev reset --yes", "weft dev stop"),
    (Admin, "cluster deploy node-1 --package FILES/none.deb --yes", "could not read"),
    (Admin, "cluster upgrade FILES/none.deb --yes", "could not read"),
    (Client, "cluster rotate-ca --yes", ADMINISTRATOR),
    (Admin, "cluster check --accept vms/b.raw --yes", "has named no file"),
    (Client, "cluster check --free --yes", ADMINISTRATOR),
    (Admin, "cluster recover --dir DATA/node-1 --yes", "metadata"),
    (Admin, "node drain node-1", "nowhere to go"),
    (Client, "node drain node-1", ADMINISTRATOR),
    (Admin, "node remove node-1 --yes", "is live"),
    (Admin, "disk add node-1 relative", "absolute path"),
    (Admin, "disk add node-1 FILES/mnt/disk", "is on a Weft volume"),
    (Admin, "disk add node-1 FILES/used", "is not empty"),
    (Admin, "disk add node-1 FILES/read-only", READ_ONLY),
    (Admin, "disk add node-1 FILES/read-only/new", READ_ONLY),
    (Admin, "disk add node-1 FILES/new --journal FILES/read-only", READ_ONLY),
    (Client, "disk set DISK --class hdd", ADMINISTRATOR),
    (Admin, "disk move-journal DATA/node-1/disks/0 --to FILES/read-only --dir DATA/node-1", READ_ONLY),
    (Admin, "disk drain DISK", "nowhere to go"),
    (Admin, "disk remove DISK --yes", "nowhere to go"),
    (Admin, "disk replace DISK --with FILES/read-only --yes", READ_ONLY),
    (Admin, "identity revoke reader --key 11111111-1111-1111-1111-111111111111 --yes", "has no key"),
    (Client, "identity revoke reader --yes", ADMINISTRATOR),
    (Admin, "volume set vms --replica 0", "replicas"),
    (Client, "volume set small --replica 1", ADMINISTRATOR),
    (Client, "volume set small --quota 1GiB", ADMINISTRATOR),
    (Client, "volume rebalance --automatic off", ADMINISTRATOR),
    (Admin, "volume delete vms --yes", "gateway service"),
    (Client, "volume delete small --yes", ADMINISTRATOR),
    (Admin, "image resize small/a.raw --size 1GiB", "no space left"),
    (Admin, "image resize vms/b.raw --size 9PiB", "too large"),
    (Admin, "image resize vms/.snapshots/monday/b.raw --size 2MiB", "a snapshot cannot be changed"),
    (Reader, "image resize vms/b.raw --size 2MiB", ONLY_READ),
    (Admin, "image delete vms/.snapshots/monday/b.raw --yes", "a snapshot cannot be changed"),
    (Reader, "image delete vms/b.raw --yes", ONLY_READ),
    (Admin, "vm delete vms --yes", "whole volume"),
    (Reader, "vm delete vms/sent --yes", ONLY_READ),
    (Admin, "snapshot delete vms protected --yes", "is protected"),
    (Reader, "snapshot delete vms monday --yes", ONLY_READ),
    (Admin, "snapshot roll-back vms monday open.raw --yes", "open.raw"),
    (Client, "snapshot roll-back vms monday open.raw --yes", "open.raw"),
    (Admin, "snapshot roll-back vms monday missing --yes", "does not hold"),
    (Reader, "snapshot roll-back vms monday b.raw --yes", ONLY_READ),
    (Admin, "replicate promote vms/sent --yes", "is the live one"),
    (Reader, "replicate promote far/sent --yes", ONLY_READ),
    (Admin, "replicate remove vms/b.raw --yes", "is not replicated"),
    (Reader, "replicate remove vms/sent --yes", ONLY_READ),
    (Admin, "backup remove offsite vms/b.raw --yes", "has no backups"),
    (Admin, "backup remove offsite none --yes", "could not open volume"),
    (Admin, "backup prune offsite --delete 00000000 --yes", "there is no backup"),
    (Admin, "backup prune adding --delete BACKUP --yes", "only add to it"),
    (Admin, "gateway reservations tool --clear 0 --yes", "no iSCSI service"),
    (Admin, "gateway import FILES/services.json --volume small", "nothing is imported"),
    (Admin, "gateway delete none --yes", "none"),
    (Admin, "client evict 999999 --yes", "no session"),
    (Client, "client evict SESSION --yes", ADMINISTRATOR),
];

/// Each would change something without `--dry-run`.
const ACCEPTED: &[(As, &str)] = &[
    (Admin, "cluster rotate-ca"),
    (Admin, "cluster check --free"),
    (Admin, "disk add node-1 FILES/new"),
    (Admin, "disk set DISK --class hdd"),
    (Admin, "disk set DISK --class ssd"),
    (Admin, "disk move-journal DATA/node-1/disks/0 --to FILES/used --dir DATA/node-1"),
    (Admin, "disk replace DISK --with FILES/new"),
    (Admin, "identity revoke reader"),
    (Admin, "volume set small --quota 1GiB"),
    (Admin, "volume rebalance --automatic off"),
    (Admin, "volume delete small"),
    (Admin, "image resize vms/b.raw --size 2MiB"),
    (Admin, "image resize vms/b.raw --size 4KiB"),
    (Admin, "image resize small/a.raw --size 2MiB"),
    (Client, "image delete vms/b.raw"),
    (Admin, "vm delete vms/sent"),
    (Admin, "snapshot delete vms monday"),
    (Client, "snapshot roll-back vms monday b.raw"),
    (Admin, "replicate promote far/sent"),
    (Admin, "replicate remove vms/sent"),
    (Admin, "backup remove offsite vms/sent"),
    (Admin, "backup prune offsite --delete BACKUP"),
    (Admin, "gateway import FILES/services.json"),
    (Admin, "gateway delete tool"),
    (Admin, "client evict SESSION"),
];

/// Adds the commands at or below `words` whose help lists `--dry-run`.
fn with_dry_run(words: &[&str], found: &mut Vec<String>) {
    let help = run(Command::new(weft_binary()).args(words).arg("--help"));
    if help.lines().any(|line| line.split_whitespace().next() == Some("--dry-run")) {
        found.push(words.join(" "));
    }
    let listed = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    // A description goes on in lines that are indented further.
    for name in listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()) {
        if !["", "help"].contains(&name) {
            with_dry_run(&[words, &[name]].concat(), found);
        }
    }
}

#[test]
fn every_command_with_a_dry_run_has_a_row() {
    let mut commands = Vec::new();
    with_dry_run(&[], &mut commands);
    let is_of = |line: &str, command: &str| line.starts_with(&format!("{command} "));
    for (_, line, _) in REFUSED {
        assert!(commands.iter().any(|command| is_of(line, command)), "`{line}` has no --dry-run");
    }
    commands.retain(|command| !REFUSED.iter().any(|(_, line, _)| is_of(line, command)));
    assert!(commands.is_empty(), "add a row to REFUSED for each of {commands:?}");
}

#[test]
fn a_dry_run_is_refused_like_the_real_run_and_changes_nothing() {
    let site = Site::new();
    let _open = File::options().write(true).open(site.cluster.mount().join("open.raw")).unwrap();
    let (before, mut wrong) = (site.state(), Vec::new());
    for (who, line) in ACCEPTED {
        let dry = output(site.command(*who, line).arg("--dry-run"));
        if !dry.status.success() || said(&dry).contains("did not make its checks") {
            wrong.push(format!("{who:?}: {line} --dry-run: {}", said(&dry)));
        }
        let for_program = output(site.command(*who, line).args(["--dry-run", "--json"]));
        if serde_json::from_slice::<Value>(&for_program.stdout).is_err() {
            wrong.push(format!("{who:?}: {line} --dry-run --json is not one document: {}", said(&for_program)));
        }
    }
    assert_eq!(site.state(), before, "a dry run has changed something");
    for (who, line, says) in REFUSED {
        let dry = output(site.command(*who, &line.replace(" --yes", "")).arg("--dry-run"));
        let real = output(&mut site.command(*who, line));
        let is_alike = !real.status.success() && dry.status.code() == real.status.code() && dry.stdout.is_empty();
        if !is_alike || !said(&dry).contains(says) || !said(&real).contains(says) {
            let [dry, real] = [dry, real].map(|ended| format!("{}: {}", ended.status, said(&ended)));
            wrong.push(format!("{who:?}: {line}\n  dry run, {dry}  real run, {real}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(site.state(), before, "a refused command has changed something");
    let _ = run(Command::new("umount").arg(site.path("read-only")));
}

#[test]
fn the_dry_run_of_a_rollback_is_refused_when_the_replaced_files_cannot_be_kept() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let (weft, image) = (Typist::when_ready(cluster.data()), cluster.mount().join("a.raw"));
    let file = File::create(&image).unwrap();
    let is_taken = |number: &u64| {
        file.write_all_at(&pattern(*number, 0, 4096), 0).unwrap();
        output(&mut weft.command(&format!("snapshot create vms/a.raw s{number}"))).status.success()
    };
    let taken = (0..1000).take_while(is_taken).count();
    assert!((50..1000).contains(&taken), "{taken} snapshots");
    drop(file);

    let [dry, real] =
        ["--dry-run", "--yes"].map(|how| output(&mut weft.command(&format!("snapshot roll-back vms s0 {how}"))));
    assert!(said(&real).contains("layers") && said(&real).contains("--discard"), "{}", said(&real));
    assert_eq!((dry.status.code(), said(&dry)), (real.status.code(), said(&real)));
    weft.ok("snapshot roll-back vms s0 --discard --dry-run");
    weft.ok("snapshot roll-back vms s0 --discard --yes");
    assert_eq!(fs::read(&image).unwrap(), pattern(0, 0, 4096));
}

/// A cluster with one of everything that the rows name.
struct Site {
    cluster: Cluster,
    words: Vec<(&'static str, String)>,
}

impl Site {
    fn new() -> Self {
        let cluster = Cluster::start_with(&["--nodes", "1"]);
        let (weft, files) = (Typist::when_ready(cluster.data()), cluster.files());
        let shown = |path: &Path| path.display().to_string();
        for directory in [cluster.mount().join("sent"), files.join("used"), files.join("read-only")] {
            fs::create_dir(directory).unwrap();
        }
        for name in ["open.raw", "b.raw", "sent/c.raw", "served.raw"] {
            fs::write(cluster.mount().join(name), pattern(1, 0, 1 << 20)).unwrap();
        }
        fs::write(files.join("used/letter"), "dear").unwrap();
        let _ = run(Command::new("mount").args(["--bind", "-o", "ro"]).args([0; 2].map(|_| files.join("read-only"))));
        for line in [
            "volume create small --replica 1 --groups 1 --quota 8MiB",
            "volume create far --replica 1 --groups 1",
            "image create small/a.raw --size 1MiB",
            "snapshot create vms monday",
            "snapshot create vms protected --protect",
            &format!("replicate add vms/sent --to {} --to-volume far", shown(cluster.data())),
            "replicate run vms --now",
            "gateway create nbd former vms/served.raw --listen 127.0.0.1 --allow 127.0.0.9 --port 10810 --read-only",
            &format!("gateway export {}/services.json", shown(files)),
            "gateway delete former --yes",
            "gateway create nbd tool vms/served.raw --listen 127.0.0.1 --allow 127.0.0.9 --read-only",
        ] {
            weft.ok(line);
        }
        fs::write(cluster.mount().join("b.raw"), pattern(2, 0, 1 << 20)).unwrap();
        for (name, rights) in [("client", ""), ("reader", " --volume vms:ro --volume far:ro")] {
            let token = run(&mut weft.command(&format!("token create --role client --name {name}{rights}")));
            let _ = run(Command::new(weft_binary()).args(["client", "join", &token, "--dir"]).arg(files.join(name)));
        }
        let bucket = shown(&files.join("bucket"));
        let operator = Operator::init(cluster.data(), &files.join("repositories"), &bucket);
        operator.ok("run offsite vms/sent");
        operator.ok("schedule offsite vms/sent --every 1d --keep 7d");
        let passphrase = shown(&files.join("repositories.passphrase"));
        operator.ok(&format!("init adding {bucket} --passphrase-file {passphrase} --append-only"));
        let sessions = weft.json("client list");
        let mount = sessions.as_array().unwrap().iter().find(|one| one["mount_point"] == shown(cluster.mount()));
        let words = vec![
            ("DISK", weft.json("disk list")[0]["id"].as_str().unwrap().to_owned()),
            ("BACKUP", operator.json("list offsite")[0]["id"].as_str().unwrap().to_owned()),
            ("SESSION", mount.unwrap()["session"].to_string()),
            ("DATA", shown(cluster.data())),
            ("FILES", shown(files)),
        ];
        Self { cluster, words }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.files().join(name)
    }

    fn command(&self, who: As, line: &str) -> Command {
        let identity = match who {
            Admin => self.cluster.data().to_owned(),
            Client => self.path("client"),
            Reader => self.path("reader"),
        };
        let line = self.words.iter().fold(line.to_owned(), |line, (word, value)| line.replace(word, value));
        let mut command = Typist(identity).command(&line);
        command.env("WEFT_REPOSITORIES", self.path("repositories"));
        command
    }

    /// All that the rows could change, and nothing that changes by itself.
    fn state(&self) -> Vec<String> {
        let listed = |line: &str, fields: &[&str]| {
            // A listing of services that no gateway serves ends with 1.
            let listing = output(self.command(Admin, line).arg("--json"));
            let all: Value = serde_json::from_slice(&listing.stdout).unwrap_or_else(|_| panic!("{}", said(&listing)));
            let rows = all.as_array().cloned().unwrap_or_else(|| vec![all]);
            let field = |row: &Value, name: &str| row.get(name).unwrap_or_else(|| panic!("no {name} in {row}")).clone();
            let values = rows.iter().flat_map(|row| fields.iter().map(|name| field(row, name)));
            format!("{line}: {}", values.collect::<Value>())
        };
        let pictures = ["bucket", "used"].map(|name| Picture::of(&self.path(name)).files_only());
        vec![
            listed("volume list", &["record"]),
            listed("volume info small", &["quota"]),
            listed("volume rebalance --dry-run", &["automatic", "drained"]),
            listed("disk list", &["id", "state", "class", "external_journal"]),
            listed("identity list", &["identity", "key"]),
            listed("snapshot list vms", &["name", "kept_for"]),
            listed("image list small", &["path", "size_bytes"]),
            listed("image list far", &["path"]),
            listed("replicate status", &["of", "role"]),
            listed("backup status", &["of"]),
            listed("gateway list", &["name"]),
            format!(
                "{:?}",
                ["b.raw", "open.raw"].map(|name| blake3::hash(&fs::read(self.cluster.mount().join(name)).unwrap()))
            ),
            format!("{:?}", tree(&self.cluster.mount().join("sent"))),
            format!(
                "{:?}",
                fs::read(self.cluster.data().join("admin/credentials")).map(|key| blake3::hash(&key)).unwrap()
            ),
            fs::read_to_string(self.path("repositories/offsite.json")).unwrap(),
            format!("{pictures:?} {}", self.path("new").exists()),
        ]
    }
}
