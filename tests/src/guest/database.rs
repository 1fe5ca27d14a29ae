//! A guest's disk with ext4, this machine's PostgreSQL and the tables of pgbench.
//!
//! A working guest tells as its round how many transactions are committed. A recovering one tells how many it has, and by how much its books are
//! out of balance.

use super::kernel::{busybox, write_executable};
use crate::postgres::Server;
use crate::program::run;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const INIT: &str = r#"#!/bin/busybox sh
export PATH=PROGRAMS:/bin PGHOST=/dev/shm PGUSER=postgres
/bin/busybox --install -s /bin
mount -t proc proc /proc
mkdir -m 1777 /dev/shm
rm -f /data/postmaster.pid
echo "weft-guest: booted"
su -s /bin/sh postgres -c "PROGRAMS/postgres -D /data -k /dev/shm -c listen_addresses= -c jit=off -c shared_buffers=32MB \
  -c checkpoint_timeout=30s -c recovery_init_sync_method=syncfs -c timezone=GMT -c log_timezone=GMT" &
until grep -qs ready /data/postmaster.pid; do sleep 0.3; done
if grep -q weft.mode=transactions /proc/cmdline; then
  (pgbench -n -c 4 -T 86400; echo "weft-guest: failed pgbench") &
  while sleep 0.5; do echo "select 'weft-guest: round ' || count(*) from pgbench_history;"; done | psql -XAt
fi
psql -XAt -c "select 'weft-guest: ok transactions=' || count(*) || ' imbalance=' ||
  abs(sum(delta) - (select sum(abalance) from pgbench_accounts)) + abs(sum(delta) - (select sum(tbalance) from pgbench_tellers)) +
  abs(sum(delta) - (select sum(bbalance) from pgbench_branches)) from pgbench_history" | cat
# The kernel takes the disk away before it powers off, and whoever still writes gets an I/O error.
kill -9 -1
wait
sync
echo "weft-guest: done"
poweroff -f
"#;

/// Makes the image as a sparse raw file. `programs` is where initdb, postgres and their like are.
///
/// # Panics
/// When a tool is missing or fails.
pub fn build(target: &Path, programs: &Path) {
    let files = tempfile::tempdir().unwrap();
    fs::set_permissions(files.path(), Permissions::from_mode(0o755)).unwrap();
    let root = files.path().join("root");
    for name in ["bin", "sbin", "dev", "proc", "usr/share/zoneinfo"] {
        fs::create_dir_all(root.join(name)).unwrap();
    }
    let mut server = Server::create(programs, &root.join("data"), &files.path().join("beside"));
    let _ = server.start(&[]);
    let _ = run(server.program("pgbench").args(["--initialize", "--quiet"]));
    server.stop();
    let needed = ["postgres", "psql", "pgbench"].map(|name| programs.join(name));
    let libraries = run(Command::new("ldd").args(&needed));
    let libraries = libraries.split_whitespace().filter(|word| word.starts_with('/') && !word.ends_with(':'));
    let directories = run(Command::new(programs.join("pg_config")).args(["--sharedir", "--pkglibdir"]));
    let others = ["/etc/passwd", "/etc/group", "/usr/share/zoneinfo/Etc"];
    let _ = run(Command::new("cp")
        .args(["-rL", "--parents", "-t"])
        .arg(&root)
        .args(&needed)
        .args(libraries)
        .args(directories.lines())
        .args(others));
    fs::copy(busybox(), root.join("bin/busybox")).unwrap();
    write_executable(&root.join("sbin/init"), &INIT.replace("PROGRAMS", programs.to_str().unwrap()));
    let _ = run(Command::new("mkfs.ext4").args(["-q", "-F", "-d"]).arg(&root).arg(target).arg("2G"));
}
