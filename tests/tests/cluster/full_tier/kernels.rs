//! Every kernel that people run: guests with the kernels that Debian offers mount a volume of a cluster outside, with the
//! program under test, and find the promises kept, or the errors that are documented for their kernel.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use weft_tests::cluster::wait_until;
use weft_tests::guest::Console;
use weft_tests::guest::kernels::{self, Kernel};
use weft_tests::isolation::Isolation;
use weft_tests::program::{end, output, run, weft_binary};

/// An address of this host that is not on 127/8, to which no guest can speak.
const NODE: &str = "10.77.0.1";
/// Boot, mount and checks take less than 30 s on a quiet machine.
const GUEST_PATIENCE: Duration = Duration::from_secs(420);
const START_PATIENCE: Duration = Duration::from_secs(120);

fn weft(cluster: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(weft_binary());
    command.arg("--cluster").arg(cluster).args(words);
    command
}

/// As `guest/mounted.rs` writes it.
fn word_at(offset: u64) -> [u8; 8] {
    (offset ^ 0x5EED).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()
}

#[test]
fn a_volume_is_mounted_and_keeps_its_promises_on_the_kernels_that_debian_offers() {
    let isolation = Isolation::enter();
    let files = isolation.files();
    let path = |name: &str| files.join(name);
    let kernels = kernels::newest();
    let _ = run(Command::new("ip").args(["addr", "add", &format!("{NODE}/32"), "dev", "lo"]));
    let (node, admin) = (path("node"), path("admin"));
    fs::create_dir(&node).unwrap();
    fs::write(node.join("node.toml"), format!("name = \"box\"\nlisten = \"{NODE}\"\njournal_mib = 64\n")).unwrap();
    let mut init = Command::new(weft_binary());
    let _ = run(init.args(["cluster", "init", "--dir"]).arg(&node).arg("--admin").arg(&admin));
    let log = fs::File::create(path("log")).unwrap();
    let mut server = Command::new(weft_binary());
    server.args(["node", "run", "--dir"]).arg(&node).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
    let mut server = server.spawn().unwrap();
    wait_until("the cluster to answer", START_PATIENCE, || {
        output(&mut weft(&admin, &["volume", "create", "vms", "--replica", "1"])).status.success()
    });
    let run_guest = |kernel: &Kernel| {
        let identity = path(&format!("identity-{}", kernel.version));
        let token = run(&mut weft(&admin, &["token", "create", "--role", "client", "--name", "guest"]));
        let mut join = Command::new(weft_binary());
        let _ = run(join.args(["client", "join", token.trim(), "--bind", NODE, "--dir"]).arg(&identity));
        kernel.run(files, &identity, GUEST_PATIENCE)
    };
    // Each has a processor of its own, which is emulated by one thread.
    let consoles: Vec<Console> = std::thread::scope(|scope| {
        let run_guest = &run_guest;
        let guests: Vec<_> = kernels.iter().map(|kernel| scope.spawn(move || run_guest(kernel))).collect();
        guests.into_iter().map(|guest| guest.join().expect("a guest failed: see above")).collect()
    });
    let mut table = vec!["| kernel | names, sizes, locks, verified writes | MAP_SHARED |".to_owned()];
    for (kernel, console) in kernels.iter().zip(&consoles) {
        for line in console.lines().iter().filter(|line| line.contains("weft-guest: ")) {
            eprintln!("{}: {line}", kernel.version);
        }
        let maps = console.lines().iter().any(|line| line.ends_with("gives map_shared=yes"));
        let numbers: Vec<u32> = kernel.version.split(['.', '-', '+']).filter_map(|n| n.parse().ok()).collect();
        // 6.6 to 6.8 could, at the price of parallel writes (see the adapter).
        assert_eq!(maps, numbers[..2] >= [6, 9][..], "MAP_SHARED on {}", kernel.version);
        table.push(format!("| {} | yes | {} |", kernel.version, if maps { "yes" } else { "ENODEV" }));
    }
    // What the guests wrote is what this host reads.
    let mounted = path("mnt");
    fs::create_dir(&mounted).unwrap();
    let _ = run(weft(&admin, &["mount", "vms", mounted.to_str().unwrap(), "--log"]).arg(path("mount.log")));
    let directories: Vec<PathBuf> = fs::read_dir(&mounted).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(directories.len(), kernels.len(), "{directories:?}");
    for directory in directories {
        let written = fs::read(directory.join("written")).unwrap();
        assert_eq!(written.len(), 1 << 20);
        assert!(
            written.as_chunks::<8>().0.iter().zip(0..).all(|(word, at)| *word == word_at(at * 8)),
            "other bytes are read here"
        );
    }
    let _ = run(Command::new(weft_binary()).arg("unmount").arg(&mounted));
    eprintln!("{}", table.join("\n"));
    end(&mut server);
}
