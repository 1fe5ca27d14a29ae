//! A service of two gateways, from its creation to its deletion.

use crate::lifetime::lock;
use crate::lifetime::report::{Check, Outcome};
use crate::lifetime::rig::{VOLUME, process};
use crate::lifetime::round::Turn;
use serde_json::Value;
use std::process::{Child, Command};
use weft_tests::program::end;

const SERVICE: &str = "served";

struct Gateway(Child);

impl Drop for Gateway {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

/// What is written over NBD has to be there after a move, and after the owner is killed.
pub fn serve(turn: &mut Turn<'_>) -> Outcome {
    let (cluster, names) = (turn.cluster, ["gateway-a", "gateway-b"]);
    let file = format!("served{}", cluster.next_number());
    let path = lock(&turn.life.hosts)[0].mount_point.join(&file);
    cluster.repeat("an image to serve", || cluster.run(Command::new("truncate").args(["-s", "1M"]).arg(&path)))?;
    cluster
        .administer_unless(&["gateway", "create", "nbd", SERVICE, &format!("{VOLUME}/{file}"), "--socket"], |said| {
            said.contains("exists")
        })?;
    let start = |name: &str| {
        let mut command = cluster.weft(&["gateway", "run", VOLUME, "--name", name, "--sockets"]);
        process::spawn_logged(command.arg(cluster.root.join(name)), &cluster.logs.join(format!("{name}.log")))
            .map(Gateway)
    };
    let mut gateways = [Some(start(names[0])?), Some(start(names[1])?)];
    let owner = || {
        let status = cluster.look::<Value>(&["gateway", "status", SERVICE])?;
        Ok(status.and_then(|status| {
            names.iter().position(|name| status["owner"] == *name).ok_or_else(|| status.to_string())
        }))
    };
    let through_owner = |request: &str| {
        cluster.wait_for(Check::Command, "a request over NBD", || {
            let Ok(at) = owner()? else { return Ok(Err("the service has no owner".to_owned())) };
            let url = format!("nbd+unix:///?socket={}/{SERVICE}.socket", cluster.root.join(names[at]).display());
            let answer = cluster.run(Command::new("qemu-io").args(["-f", "raw", "-c", request, &url]))?;
            if answer.said().contains("Pattern verification failed") {
                return Err(Check::Data.violated(answer.said()));
            }
            Ok(if answer.succeeded() { Ok(at) } else { Err(answer.said()) })
        })
    };
    through_owner("write -P 1 0 1M")?;
    let saved = cluster.root.join("services.json").display().to_string();
    cluster.administer(&["gateway", "export", &saved])?;
    cluster.administer(&["gateway", "set", SERVICE, "--read-only"])?;
    cluster.administer(&["gateway", "clients", SERVICE])?;
    remove(turn)?;
    cluster.administer(&["gateway", "import", &saved])?;
    through_owner("write -P 1 0 1M")?;
    cluster.administer(&["gateway", "move", SERVICE])?;
    through_owner("read -P 1 0 1M")?;
    let last = through_owner("write -P 2 0 1M")?;
    gateways[last] = None;
    // A new process at the same place has the sessions of the dead one evicted.
    gateways[last] = Some(start(names[last])?);
    through_owner("read -P 2 0 1M")?;
    remove(turn)?;
    for Gateway(process) in gateways.iter_mut().flatten() {
        let _ = rustix::process::kill_process(rustix::process::Pid::from_child(process), rustix::process::Signal::TERM);
        cluster.wait(Check::Hang, "a gateway to end", || Ok(!matches!(process.try_wait(), Ok(None))))?;
    }
    cluster
        .repeat("the deletion of the served image", || cluster.run(Command::new("rm").arg("-f").arg(&path)))
        .map(drop)
}

/// A restore of older metadata may bring the service back, without its gateways.
pub fn remove(turn: &Turn<'_>) -> Outcome {
    let is_gone = |said: &str| said.contains("there is no service") || said.contains("gateways need this release");
    turn.cluster.administer_unless(&["gateway", "delete", SERVICE, "--yes"], is_gone).map(drop)
}
