//! A guest that takes no locks, on a host that falls silent.

use crate::lifetime::report::{Check, Doing, Outcome};
use crate::lifetime::rig::VOLUME;
use crate::lifetime::rig::host::Host;
use crate::lifetime::round::Turn;
use rustix::process::Signal;
use std::process::{Child, Command};
use weft_tests::program::end;

struct Guest(Child);

impl Drop for Guest {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

/// Its image cannot be deleted while it runs, and no snapshot evicts its host.
pub fn silent_host(turn: &mut Turn<'_>) -> Outcome {
    let cluster = turn.cluster;
    let mut host = cluster.wait_for(Check::Command, "a third host to join and mount", || {
        let mut host = Host::join(cluster)?;
        host.options = "guest_locks";
        Ok(if host.try_mount(cluster)? { Ok(host) } else { Err(format!("see {}.log", host.name)) })
    })?;
    let (image, file) = (format!("{VOLUME}/{}.raw", host.name), host.mount_point.join(format!("{}.raw", host.name)));
    cluster.administer_unless(&["image", "create", &image, "--size", "1MiB"], |said| said.contains("exists"))?;
    let guest = Command::new("sh").args(["-c", r#"exec sleep infinity <> "$0""#]).arg(&file).spawn();
    let guest = Guest(guest.doing("start a guest")?);
    let is_refused = |words: &[&str], says: &str| {
        cluster.wait_for(Check::Command, &format!("`{}` to be refused", words.join(" ")), || {
            let answer = cluster.run(&mut cluster.weft(words))?;
            Ok(if answer.stderr.contains(says) { Ok(()) } else { Err(answer.said()) })
        })
    };
    is_refused(&["image", "delete", &image, "--dry-run"], "in use by a running VM")?;

    host.signal(Signal::STOP);
    let refused = is_refused(&["snapshot", "create", &image, &host.name], "is silent");
    host.signal(Signal::CONT);
    refused?;
    let target = format!("of={}", file.display());
    let write = || cluster.run(Command::new("dd").args(["if=/dev/zero", &target, "count=1", "conv=fsync,notrunc"]));
    cluster.repeat(&format!("a write by {}", host.name), write)?;

    drop(guest);
    cluster.administer_unless(&["image", "delete", &image, "--yes"], |said| said.contains("there is no"))?;
    host.unmount(cluster)
}
