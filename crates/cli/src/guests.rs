//! Freezing the guests that run from a volume for a snapshot.
//!
//! On each host that has one it starts `weft guest freeze`, there or through ssh, and keeps its standard input open. That process thaws when the
//! input ends, so a guest is thawed however this one ends. Must not know: how a guest is frozen.

mod survey;

pub use survey::writers;

use crate::commands::guest::{FROZEN, Request, SKIPPED};
use crate::{locate, rights};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use survey::Survey;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use weft_backup::TreePath;
use weft_backup::freeze::{Freeze, GuestState, Guests};
use weft_command::{Failure, Outcome, While};
use weft_volume::Volume;

/// It may wait for another freeze on its host, and then for a slow guest.
const HOST_PATIENCE: Duration = Duration::from_secs(200);

/// The guests of the cluster that has this identity.
pub struct ClusterGuests<'a>(pub &'a Path);

impl Guests for ClusterGuests<'_> {
    fn can_freeze(&self) -> bool {
        locate::can_administer(self.0)
    }

    fn say_left_to_others(&self, path: &TreePath) {
        eprintln!(
            "weft: a client's identity cannot freeze guests, so for up to 5 minutes the snapshot of {path} is left to the \
             timer of a node or an administrator"
        );
    }

    async fn frozen<T, E>(
        &self,
        volume: &Volume,
        path: &TreePath,
        work: impl Future<Output = Result<T, E>>,
    ) -> (Result<T, E>, Freeze) {
        let (mut holders, mut failures, mut skipped) = (Vec::new(), Vec::new(), Vec::new());
        match crate::served::Served::read(volume).await {
            Ok(served) => skipped.extend(
                served
                    .writing(path.as_ref())
                    .map(|name| format!("the guests behind the gateway service {name} cannot be frozen")),
            ),
            Err(why) => failures.push(why.to_string()),
        }
        let survey = Survey::of(self.0, volume, path).await.unwrap_or_else(|why| {
            failures.push(rights::advised(&why.to_string(), Some(self.0)));
            Survey::default()
        });
        for (host, images) in survey.images_by_host(&mut skipped) {
            holders.push((freeze(&host, images, &mut skipped).await, host));
        }
        let (done, has_guests) = (work.await, !holders.is_empty());
        // All thaw at once.
        holders.iter_mut().filter_map(|(holder, _)| holder.as_mut().ok()).for_each(|holder| holder.stdin = None);
        for (holder, host) in holders {
            let thawed = async { thawed(&host, holder?).await };
            failures.extend(thawed.await.err().map(|why| format!("on {}, {why}", host.escape_default())));
        }
        let failure = (!failures.is_empty()).then(|| failures.join("; "));
        for why in failure.iter().chain(skipped.iter().filter(|_| done.is_ok())) {
            eprintln!("weft: warning: the snapshot of {path} may be only crash-consistent: {why}");
        }
        if failure.is_some() || !skipped.is_empty() || done.is_err() {
            return (done, Freeze { guests: Some(GuestState::NotFrozen), failure });
        }
        let later = Survey::of(self.0, volume, path).await;
        let doubt = later.map_or_else(|why| Some(why.to_string()), |later| survey.doubt(&later));
        if let Some(why) = &doubt {
            eprintln!("weft: warning: it is unknown whether all guests were frozen for the snapshot of {path}: {why}");
        }
        let guests = if has_guests { GuestState::Frozen } else { GuestState::NoneRunning };
        (done, Freeze { guests: doubt.is_none().then_some(guests), failure })
    }
}

/// `weft guest VERB` on a host.
fn start_on(host: &str, verb: &str) -> Outcome<Child> {
    let mut command = if host == weft_client::host_name() {
        Command::new(std::env::current_exe().doing("find this program")?)
    } else {
        // Each mount says itself what its host is called. So ssh goes only to hosts whose key it knows.
        if host.starts_with('-') || !host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
            return Err(Failure::failed("ssh cannot take the host's name: rename the host"));
        }
        let mut ssh = Command::new(std::env::var_os("WEFT_SSH").unwrap_or_else(|| "ssh".into()));
        // Proxmox keeps the key of each node only here.
        let keys = format!("/etc/pve/nodes/{host}/ssh_known_hosts");
        if Path::new(&keys).exists() {
            ssh.arg(format!("-oGlobalKnownHostsFile=/etc/ssh/ssh_known_hosts {keys}"));
        }
        ssh.args([
            "-oBatchMode=yes",
            "-oStrictHostKeyChecking=yes",
            "-oConnectTimeout=10",
            "-oServerAliveInterval=10",
            host,
            "weft",
        ]);
        ssh
    };
    // In a group of its own, what kills this process does not reach the thaw.
    command.args(["guest", verb]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    command.spawn().doing("start `weft guest`")
}

/// Returns when the guests are frozen, or the process has given up. [`thawed`] tells which. `skipped` gets the guests that cannot
/// be frozen for the moment.
async fn freeze(host: &str, images: Vec<PathBuf>, skipped: &mut Vec<String>) -> Outcome<Child> {
    let mut request = serde_json::to_vec(&Request { images }).doing("name the images")?;
    request.push(b'\n');
    let mut holder = start_on(host, "freeze")?;
    let (Some(input), Some(output)) = (&mut holder.stdin, holder.stdout.take()) else { return Ok(holder) };
    let answer = async {
        input.write_all(&request).await?;
        let mut lines = BufReader::new(output).lines();
        // A login shell may print something first.
        while let Some(line) = lines.next_line().await?.filter(|line| line != FROZEN) {
            skipped.extend(
                line.strip_prefix(SKIPPED)
                    .map(|why| format!("on {}, {}", host.escape_default(), why.replace(char::is_control, " "))),
            );
        }
        Ok::<_, std::io::Error>(())
    };
    match tokio::time::timeout(HOST_PATIENCE, answer).await {
        Ok(_) => Ok(holder),
        Err(_) => Err(Failure::failed(format!("the guests were not frozen within {} s", HOST_PATIENCE.as_secs()))),
    }
}

async fn thawed(host: &str, holder: Child) -> Outcome {
    let ended = async |child: Child| {
        tokio::time::timeout(HOST_PATIENCE, child.wait_with_output()).await.doing("thaw")?.doing("thaw")
    };
    let output = ended(holder).await?;
    if output.status.success() {
        return Ok(());
    }
    if output.status.code() != Some(1) {
        // It was killed, or ssh has failed.
        ended(start_on(host, "thaw")?).await?;
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let said = said.lines().last().map(|line| line.trim_start_matches("weft: ").replace(char::is_control, " "));
    let said = said.map(|line| with_remedy(line, host, &weft_client::host_name()));
    Err(Failure::failed(said.unwrap_or_else(|| format!("`weft guest freeze` ended with {}", output.status))))
}

/// Health shows this on every machine, so it names the one on which ssh has failed.
fn with_remedy(said: String, host: &str, here: &str) -> String {
    let remedy = if said.starts_with("Host key verification failed") {
        format!("run `ssh {host} true` and accept its key, after `ssh-keygen -R {host}` if it was reinstalled")
    } else if said.contains("Permission denied (publickey") {
        format!("run `ssh-copy-id {host}`")
    } else {
        return said;
    };
    format!("{}: as root on {here}, {remedy}", said.trim_end_matches(['.', ' ']))
}

#[cfg(test)]
mod tests {
    use super::with_remedy;

    #[test]
    fn a_refusal_by_ssh_says_what_to_type_and_where() {
        let told = |said: &str| with_remedy(said.to_owned(), "node2", "node1");
        assert!(told("Host key verification failed.").contains("failed: as root on node1, run `ssh node2 true`"));
        assert!(told("root@node2: Permission denied (publickey,password).").ends_with("run `ssh-copy-id node2`"));
        assert_eq!(told("virsh: Permission denied (os error 13)"), "virsh: Permission denied (os error 13)");
    }
}
