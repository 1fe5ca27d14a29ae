//! The guests of Proxmox VE: which VM has an image open, and orders to its agent through `qm guest cmd`.
//!
//! `qm` prints an error of the agent as its result, and exits with 0. Must not know: when a guest is frozen or thawed.

use super::call;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Semaphore;
use weft_command::proxmox::{self, QM, VmId};
use weft_command::{Failure, Outcome, While};

/// Each `qm` loads most of Proxmox into some 120 MiB, and the timers' units may use 1 GiB.
static STARTING: Semaphore = Semaphore::const_new(4);
/// After this a `qm` waits for its guest, and must not keep the others frozen.
const STARTS_WITHIN: Duration = Duration::from_secs(5);

/// The path of cron lacks `/usr/sbin`.
fn program() -> &'static Path {
    Path::new(if Path::new(QM).exists() { QM } else { "qm" })
}

/// Takes the images away that a VM has open.
pub fn vms_of(images: &mut Vec<PathBuf>) -> Outcome<BTreeSet<VmId>> {
    let file_of = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let processes = proxmox::vm_processes();
    let wanted: Vec<_> = images.iter().map(|image| processes.first().and_then(|_| file_of(image))).collect();
    let (mut vms, mut found) = (BTreeSet::new(), BTreeSet::new());
    for process in processes {
        let files = process.open_files().doing(format!("list the files of VM {}", process.vm))?;
        // The number comes first: a look at another file may wait for another storage.
        let files = files.iter().filter(|file| wanted.iter().flatten().any(|(_, inode)| *inode == file.inode));
        for file in files.filter_map(|file| file_of(&file.link)).filter(|file| wanted.contains(&Some(*file))) {
            vms.insert(process.vm);
            found.insert(file);
        }
    }
    let mut wanted = wanted.into_iter();
    images.retain(|_| wanted.next().flatten().is_none_or(|file| !found.contains(&file)));
    Ok(vms)
}

async fn qm(words: &[&str], lock: Option<&File>) -> Outcome<String> {
    let permit = STARTING.acquire().await;
    let mut running = pin!(call(program(), words, lock));
    if let Ok(outcome) = tokio::time::timeout(STARTS_WITHIN, &mut running).await {
        return outcome;
    }
    drop(permit);
    running.await
}

/// `fsfreeze-VERB`. Returns the agent's answer.
pub async fn order(vm: VmId, verb: &str, lock: Option<&File>) -> Outcome<String> {
    let printed = qm(&["guest", "cmd", &vm.to_string(), &format!("fsfreeze-{verb}")], lock).await?;
    answer_in(&printed).map_err(|why| Failure::failed(format!("the agent of VM {vm} refused to {verb}: {why}")))
}

fn answer_in(printed: &str) -> Result<String, String> {
    let printed = printed.trim();
    if printed.parse::<u32>().is_ok() || ["frozen", "thawed"].contains(&printed) {
        return Ok(printed.to_owned());
    }
    let result: serde_json::Value = serde_json::from_str(printed).unwrap_or_default();
    let said = result["error"]["desc"].as_str().unwrap_or(if printed.is_empty() { "no answer" } else { printed });
    Err(said.split_whitespace().take(60).collect::<Vec<_>>().join(" "))
}

/// The agent of a VM that is paused or suspended does not answer either.
pub async fn is_paused(vm: VmId) -> bool {
    let status = qm(&["status", &vm.to_string()], None).await;
    status.is_ok_and(|status| !["status: running", "status: unknown"].contains(&status.trim()))
}

#[cfg(test)]
mod tests {
    use super::answer_in;

    #[test]
    fn an_error_of_the_agent_is_no_success() {
        assert_eq!(answer_in("2\n"), Ok("2".to_owned()));
        let printed = "{\n   \"error\" : {\n      \"class\" : \"GenericError\",\n      \"desc\" : \"failed to freeze /: busy\"\n   }\n}\n";
        assert_eq!(answer_in(printed), Err("failed to freeze /: busy".to_owned()));
        assert_eq!(answer_in(""), Err("no answer".to_owned()));
    }
}
