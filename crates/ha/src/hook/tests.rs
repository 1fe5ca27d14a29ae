//! The hook's script under a real shell, with stand-ins for a program that is broken.

use super::*;
use crate::mutants::{Mutant, plant};
use std::fs;
use std::process::Command;
use weft_proto::snapshots::HA_DIRECTORY;

const ARRIVALS: [&str; 3] = ["prepare", "migrate", "restore"];
const OTHERS: [&str; 6] = ["start", "started", "reconnect", "attach", "stopped", "release"];
/// Without `ha`, crashing, empty and not executable.
const BROKEN: [(&str, u32); 4] =
    [("echo unknown command; exit 2", 0o755), ("kill -KILL $$", 0o755), ("", 0o755), ("exit 0", 0o644)];

/// One directory has the program, the marks, the guests and the volume.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn install(&self, (text, mode): (&str, u32)) {
        // A file that this process has open for writing while another test forks could not be executed.
        let write = format!("printf %s \"$0\" > weft; chmod {mode:o} weft");
        assert!(Command::new("sh").args(["-ec", &write, text]).current_dir(&self.0).status().unwrap().success());
    }

    fn protect(&self, name: &str) {
        fs::create_dir_all(self.0.path().join(HA_DIRECTORY)).unwrap();
        fs::write(marks::record_of(name, self.0.path()), "").unwrap();
        Marks(self.0.path()).set(name, self.0.path());
    }

    fn script(&self) -> String {
        let here = self.0.path().to_str().unwrap();
        script_for(&self.0.path().join("weft")).replace(marks::DIRECTORY, here).replace(guard::DIRECTORY, here)
    }

    fn admits(&self, name: &str, operation: &str) -> bool {
        succeeds(&self.script(), name, operation)
    }
}

/// Reads the script's output to its end, as libvirt does.
fn succeeds(script: &str, name: &str, operation: &str) -> bool {
    let output = Command::new("sh").args(["-c", script, "hook", name, operation]).output().unwrap();
    assert!(output.stdout.is_empty(), "libvirt would take it for the domain's XML");
    output.status.success()
}

#[test]
fn a_broken_program_refuses_only_the_arrival_of_a_protected_vm() {
    let (host, name) = (Host::new(), "it's a $vm *");
    host.protect(name);
    for program in std::iter::once(None).chain(BROKEN.map(Some)) {
        program.into_iter().for_each(|program| host.install(program));
        assert_eq!(ARRIVALS.map(|it| (host.admits("plain", it), host.admits(name, it))), [(true, false); 3]);
        assert!(OTHERS.iter().all(|it| host.admits("plain", it) && host.admits(name, it)), "{program:?}");
    }
    plant(Some(Mutant::LeaveUnmarked));
    host.protect("web");
    assert!(host.admits("web", "prepare"));
}

#[test]
fn a_program_that_hangs_is_not_waited_for() {
    let host = Host::new();
    host.protect("web");
    // Its child outlives the kill and keeps the pipes open, as a process does that waits for a hung mount.
    host.install(("setsid sh -c 'while [ -e \"$0\" ]; do sleep 0.1; done' \"$0\" & wait", 0o755));
    let script = host.script().replace("seconds=5", "seconds=0.2").replace("seconds=120", "seconds=0.2");
    assert_eq!(["plain", "web"].map(|name| succeeds(&script, name, "prepare")), [true, false]);
}

#[test]
fn a_program_that_has_found_the_record_decides_without_a_mark() {
    let host = Host::new();
    for (end, is_admitted) in [("exit 0", true), ("exit 2", false), ("kill -KILL $$", false)] {
        host.install((&format!("echo '{FOUND}' >&2; {end}"), 0o755));
        assert_eq!(host.admits("web", "prepare"), is_admitted, "{end}");
    }
}

#[test]
fn a_mark_ends_with_the_protection() {
    let (host, names) = (Host::new(), ["kept", "unmarked", "removed"]);
    names.iter().for_each(|name| host.protect(name));
    Marks(host.0.path()).retain(Path::new("/another/mount"), |_| false);
    Marks(host.0.path()).retain(host.0.path(), |name| name != "unmarked");
    fs::remove_file(marks::record_of("removed", host.0.path())).unwrap();
    assert_eq!(names.map(|name| host.admits(name, "prepare")), [false, true, true]);
}

#[test]
fn a_protected_guest_leaves_its_last_definition_without_the_program() {
    let host = Host::new();
    fs::write(host.0.path().join("web.guest"), "{}").unwrap();
    for name in ["web", "plain"] {
        assert!(succeeds(&format!("echo '<domain/>' | {{\n{}\n}}", host.script()), name, "release"));
    }
    assert_eq!(fs::read_to_string(host.0.path().join("ended.web")).unwrap(), "{}\n<domain/>\n");
    assert!(["web.guest", "ended.plain"].iter().all(|file| !host.0.path().join(file).exists()));
}
