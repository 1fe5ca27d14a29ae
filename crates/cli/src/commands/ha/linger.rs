//! `weft ha linger`: holds up the end of this machine's node while other hosts shut their guests down.
//!
//! Guarantees: it changes nothing in the cluster, and returns in time whatever the cluster does.

use crate::locate::NODE_DIRECTORY;
use futures_util::FutureExt as _;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};
use weft_admin::Admin;
use weft_command::{Outcome, While, log};
use weft_ha::linger;
use weft_ha::store::{self, Records};
use weft_local::files::{self, Readers};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::control::ControlReply;
use weft_types::ErrorKind;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The node that has just ended may have been the leader.
const SILENCE_ENDS_AFTER: Duration = Duration::from_secs(20);

pub fn run() -> Outcome {
    let marked_at = std::fs::metadata(weft_ha::LEAVING_MARK).and_then(|mark| mark.modified());
    let (before, began) = (marked_at.ok().and_then(|at| at.elapsed().ok()).unwrap_or_default(), Instant::now());
    // Health must know that this node is about to stop, also on a machine that runs no agent.
    mark_leaving().doing("mark the shutdown").unwrap_or_else(log::line);
    // The machine may have no other identity.
    let admin = Admin::connect_as_node(Path::new(NODE_DIRECTORY), weft_admin::PATIENCE)?;
    let (mut answered_at, mut said) = (began, BTreeSet::new());
    while answered_at.elapsed() < SILENCE_ENDS_AFTER {
        match awaited(&admin, before + began.elapsed()) {
            Ok(hosts) if hosts.is_empty() => break,
            Ok(hosts) => {
                if hosts != said {
                    let names = hosts.iter().map(|host| host.escape_debug().to_string()).collect::<Vec<_>>();
                    log::line(format_args!("the node stays for the guests on {}", names.join(", ")));
                }
                (answered_at, said) = (Instant::now(), hosts);
            }
            // No guest needs a cluster that had no leader before this machine was told to go.
            Err(why) if said.is_empty() => return Err(why),
            Err(why) => log::line(why),
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

fn mark_leaving() -> std::io::Result<()> {
    let mark = Path::new(weft_ha::LEAVING_MARK);
    mark.parent().map_or(Ok(()), |directory| files::make_directory(directory, Readers::OwnerOnly))?;
    std::fs::File::options().create(true).append(true).open(mark).map(drop)
}

fn awaited(admin: &Admin, elapsed: Duration) -> Outcome<BTreeSet<String>> {
    let sessions = match admin.ask(AdminRequest::ListSessions, "list the mounts")? {
        AdminReply::Sessions(sessions) => sessions,
        other => return Err(weft_admin::unexpected(&other)),
    };
    let (own, mut all) = (rustix::system::uname().nodename().to_string_lossy().into_owned(), BTreeSet::new());
    let mounts = || {
        sessions
            .iter()
            .filter(|it| it.mount_point.starts_with('/') && it.host != own && !it.struck && it.silent_ms.is_none())
    };
    let ask = async |request| match admin.control(request, "read the protected VMs") {
        Ok(ControlReply::Refused(why)) => Err(why),
        reply => reply.map_err(|failure| ErrorKind::Unavailable(failure.to_string())),
    };
    for volume in mounts().map(|mount| mount.volume).collect::<BTreeSet<_>>() {
        let mut records = Records::default();
        let reading = async { records.refresh(&ask, volume).await.and(store::lives(&ask, volume).await) };
        // `Admin` blocks, so nothing in it waits.
        let lives = reading.now_or_never().unwrap_or(Err(ErrorKind::WouldBlock)).doing("read the protected VMs")?;
        let mounted = mounts().filter(|mount| mount.volume == volume).map(|mount| mount.host.as_str()).collect();
        let locks = match admin.ask(AdminRequest::ListLocks { volume: Some(volume) }, "list the locks")? {
            AdminReply::Locks(locks) => locks,
            other => return Err(weft_admin::unexpected(&other)),
        };
        let locking =
            locks.iter().filter(|lock| lock.range.is_of_writing_guest()).map(|lock| lock.host.as_str()).collect();
        all.extend(linger::awaited(&records, &lives, &mounted, &locking, elapsed).into_iter().map(str::to_owned));
    }
    Ok(all)
}
