//! Two boxes keep the data, a third one only votes: either box may go, and nobody writes on both sides (decision 0045).

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use weft_tests::cluster::{HEAL_PATIENCE, pattern, wait_until, weft_on};
use weft_tests::isolation::Isolation;
use weft_tests::program::{end, output, run, said, weft_binary};

const BLOCK: usize = 4096;
/// A lease, its margin, and a new metadata leader, on a busy machine.
const STALL: Duration = Duration::from_secs(30);

struct Node {
    directory: PathBuf,
    process: Option<Child>,
}

impl Node {
    fn start(&mut self, words: &[&str]) {
        let mut command = Command::new(weft_binary());
        command.args(["node", "run", "--dir"]).arg(&self.directory).args(words);
        let log = File::options().append(true).create(true).open(self.directory.with_extension("log")).unwrap();
        self.process = Some(command.stdin(Stdio::null()).stderr(log).process_group(0).spawn().unwrap());
    }

    /// SIGKILL to parent and worker at once: nobody gives up its lease.
    fn kill(&mut self) {
        let mut process = self.process.take().unwrap();
        let group = rustix::process::Pid::from_child(&process);
        rustix::process::kill_process_group(group, rustix::process::Signal::KILL).unwrap();
        process.wait().unwrap();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            end(process);
        }
    }
}

fn journal(directory: &Path) {
    let file = directory.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap().replace("journal_mib = 512", "journal_mib = 64");
    std::fs::write(file, text).unwrap();
}

#[test]
fn either_of_two_boxes_may_go_while_a_witness_votes() {
    let isolation = Isolation::enter();
    let (files, admin) = (isolation.files(), isolation.files().join("admin"));
    let weft = |words: &[&str]| run(&mut weft_on(&admin, words));
    let node = |name: &str| Node { directory: files.join(name), process: None };
    let (mut box1, mut box2, mut witness) = (node("box1"), node("box2"), node("witness"));
    let mut init = Command::new(weft_binary());
    init.args(["cluster", "init", "--listen", "127.1.0.1", "--name", "box1", "--admin"]).arg(&admin);
    let _ = run(init.arg("--dir").arg(&box1.directory));
    journal(&box1.directory);
    box1.start(&[]);
    let join = |node: &mut Node, name: &str, words: &[&str]| {
        wait_until("the first box to answer", HEAL_PATIENCE, || {
            output(&mut weft_on(&admin, &["node", "list"])).status.success()
        });
        let token = weft(&["token", "create", "--role", "node", "--name", name]);
        node.start(&[&["--name", name, "--join", token.trim()], words].concat());
    };
    join(&mut box2, "box2", &["--listen", "127.1.0.2"]);
    join(&mut witness, "witness", &["--listen", "127.1.0.3", "--witness"]);
    wait_until("three voters", HEAL_PATIENCE, || {
        let nodes = weft(&["node", "list", "--json"]);
        nodes.matches("\"voter\": true").count() == 3 && nodes.matches("\"state\": \"live\"").count() == 3
    });
    wait_until("what all three know to be used", HEAL_PATIENCE, || {
        weft(&["events"]).contains("every node supports features")
    });
    let refused = said(&output(&mut weft_on(&admin, &["volume", "create", "vms", "--replica", "3"])));
    assert!(refused.contains("3 live nodes with an active disk, there are 2"), "{refused}");
    let _ = weft(&["volume", "create", "vms", "--replica", "2"]);
    let mount = files.join("mnt");
    std::fs::create_dir(&mount).unwrap();
    let _ = run(weft_on(&admin, &["mount", "vms"]).arg(&mount).arg("--log").arg(files.join("mount.log")));

    let file = OpenOptions::new().read(true).write(true).create_new(true).open(mount.join("disk")).unwrap();
    let mut round = 0u64;
    let mut write_on = |what: &str| {
        for _ in 0..200 {
            round += 1;
            let began = Instant::now();
            file.write_all_at(&pattern(round, 0, BLOCK), round * BLOCK as u64).unwrap();
            file.sync_data().unwrap();
            assert!(began.elapsed() < STALL, "{what}: a write took {:?}", began.elapsed());
        }
        for written in 1..=round {
            let mut bytes = vec![0; BLOCK];
            file.read_exact_at(&mut bytes, written * BLOCK as u64).unwrap();
            assert!(bytes == pattern(written, 0, BLOCK), "{what}: block {written} is not what was written");
        }
    };
    write_on("all are there");
    let healed = || {
        wait_until("both replicas to be level", HEAL_PATIENCE, || {
            output(&mut weft_on(&admin, &["cluster", "health"])).status.success()
        });
    };
    for which in ["box1", "box2", "witness"] {
        let node = match which {
            "box1" => &mut box1,
            "box2" => &mut box2,
            _ => &mut witness,
        };
        node.kill();
        write_on(which);
        wait_until("the cluster to miss it", HEAL_PATIENCE, || {
            let health = output(&mut weft_on(&admin, &["cluster", "health"]));
            !health.status.success() && said(&health).contains(&format!("{which} is down"))
        });
        node.start(&[]);
        healed();
    }
    write_on("all are back");
    drop(file);
    let _ = run(Command::new(weft_binary()).args(["unmount", "--force"]).arg(&mount));
    assert_eq!(
        std::fs::read_dir(witness.directory.join("disks")).map_or(0, Iterator::count),
        0,
        "the witness keeps data"
    );
}
