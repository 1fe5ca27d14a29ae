//! Checks again and again whether this host has what domains need, beside the agent's loop, which never waits for it.
//!
//! Guarantees: a probe without an answer changes no verdict, so a slow host does not prevent a failover. No path in a Weft mount is looked at.

use crate::definition::{child, locate};
use crate::libvirt;
use crate::needs::{Need, Platform};
use crate::paths::{self, End};
use crate::store;
use roxmltree::Document;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use weft_client::Client;
use weft_command::mount_status::MountStatus;

const CHECK_EVERY: Duration = Duration::from_secs(8);
/// For what only an installation changes.
const CHECK_PLATFORM_EVERY: Duration = Duration::from_secs(60);
/// So that a VM which is restored and protected again is not judged by the time when its files were gone.
const FORGET_UNASKED_LACK_AFTER: Duration = Duration::from_secs(3);
const PATH_PATIENCE: Duration = Duration::from_secs(5);

/// What is lacking, to follow the name of the host.
type Lack = Option<String>;
struct NoAnswer;

pub(crate) enum Verdict {
    Met,
    /// Nothing is known to be lacking, but some probe has never had an answer.
    Presumed,
    Unchecked,
    Lacks(String),
}

struct Checked {
    asked_at: Instant,
    result: Option<(Instant, Lack)>,
    was_answered: bool,
}

impl Checked {
    const fn kept_for(&self) -> Duration {
        if matches!(self.result, Some((_, Some(_)))) { FORGET_UNASKED_LACK_AFTER } else { CHECK_PLATFORM_EVERY }
    }
}

#[derive(Default)]
pub(crate) struct Checks {
    known: Rc<RefCell<BTreeMap<Need, Checked>>>,
    /// Looks at local paths that have not returned, as on a dead NFS server. None is repeated meanwhile.
    hung: Rc<RefCell<BTreeMap<PathBuf, std::thread::JoinHandle<bool>>>>,
    round: Option<JoinHandle<()>>,
}

impl Checks {
    pub fn verdict(&self, needs: impl Iterator<Item = Need>) -> Verdict {
        let (mut known, mut verdict, asked_at) = (self.known.borrow_mut(), Verdict::Met, Instant::now());
        for need in needs {
            let checked = known.entry(need).or_insert(Checked { asked_at, result: None, was_answered: false });
            checked.asked_at = asked_at;
            match (&checked.result, &verdict) {
                (Some((_, None)), Verdict::Met) if !checked.was_answered => verdict = Verdict::Presumed,
                (_, Verdict::Lacks(_)) | (Some((_, None)), _) => {}
                (Some((_, Some(lack))), _) => verdict = Verdict::Lacks(lack.clone()),
                (None, _) => verdict = Verdict::Unchecked,
            }
        }
        verdict
    }

    /// The caller has just found this file, so a VM that begins to use it does not lose its standby until the next round.
    pub fn found_image(&self, path: PathBuf) {
        for need in [Need::Path("disk", path.clone()), Need::Path("backing file", path)] {
            let now = Instant::now();
            self.known
                .borrow_mut()
                .insert(need, Checked { asked_at: now, result: Some((now, None)), was_answered: true });
        }
    }

    /// Begins to check what is due. `clients` has a session for each mount point.
    pub fn renew(&mut self, mounts: &[MountStatus], clients: BTreeMap<PathBuf, Client>) {
        if self.round.as_ref().is_some_and(|round| !round.is_finished()) {
            return;
        }
        let is_due = |(need, checked): &(&Need, &Checked)| match (need, &checked.result) {
            (_, None) => true,
            (
                Need::Machine(..) | Need::Processor(..) | Need::Capability { .. } | Need::SecurityModel(_),
                Some((at, None)),
            ) if checked.was_answered => at.elapsed() >= CHECK_PLATFORM_EVERY,
            (_, Some((at, _))) => at.elapsed() >= CHECK_EVERY,
        };
        self.known.borrow_mut().retain(|_, checked| checked.asked_at.elapsed() < checked.kept_for());
        let due: Vec<Need> = self.known.borrow().iter().filter(is_due).map(|(need, _)| need.clone()).collect();
        let (known, hung) = (Rc::clone(&self.known), Rc::clone(&self.hung));
        let mut round = Round { mounts: mounts.to_vec(), clients, hung, said: BTreeMap::new() };
        self.round = Some(tokio::task::spawn_local(async move {
            for need in due {
                let lack = round.check(&need).await;
                if let Some(checked) = known.borrow_mut().get_mut(&need) {
                    checked.was_answered |= lack.is_ok();
                    let before = checked.result.take().and_then(|(_, lack)| lack);
                    checked.result = Some((Instant::now(), lack.unwrap_or(before)));
                }
            }
        }));
    }
}

struct Round {
    mounts: Vec<MountStatus>,
    clients: BTreeMap<PathBuf, Client>,
    hung: Rc<RefCell<BTreeMap<PathBuf, std::thread::JoinHandle<bool>>>>,
    said: BTreeMap<Vec<String>, Result<String, String>>,
}

fn is_listening(port: u16) -> bool {
    let ending = format!(":{port:04X}");
    let listens = |line: &str| matches!(line.split_whitespace().collect::<Vec<_>>()[..], [_, local, _, "0A", ..] if local.ends_with(&ending));
    ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .any(|table| std::fs::read_to_string(table).unwrap_or_default().lines().any(listens))
}

/// True also where this libvirt has no such list.
fn offers(capabilities: &str, element: &str, list: &str, value: &str) -> bool {
    let Ok(document) = Document::parse(capabilities) else { return true };
    let Some(element) = document.descendants().find(|node| node.has_tag_name(element)) else { return true };
    let list = element.children().find(|node| node.attribute("name") == Some(list));
    element.attribute("supported") != Some("no")
        && list.is_none_or(|list| list.children().any(|it| it.text() == Some(value)))
}

impl Round {
    /// The inner error is libvirt's refusal.
    async fn virsh(&mut self, words: &[&str], input: &str) -> Result<Result<String, String>, NoAnswer> {
        let key: Vec<String> = words.iter().chain([&input]).map(ToString::to_string).collect();
        if !self.said.contains_key(&key) {
            self.said.insert(key.clone(), libvirt::virsh_at(libvirt::URI, words, input, libvirt::PATIENCE).await);
        }
        let silences =
            ["did not end within", "failed to connect", "could not run virsh", "unknown command", "End of file"];
        match &self.said[&key] {
            Err(why) if silences.iter().any(|silence| why.contains(silence)) => Err(NoAnswer),
            said => Ok(said.clone()),
        }
    }

    async fn on(
        &mut self,
        platform: &Platform,
        words: &[&str],
        input: &str,
    ) -> Result<Result<String, String>, NoAnswer> {
        self.virsh(&words.iter().copied().chain(platform.0.iter().map(String::as_str)).collect::<Vec<_>>(), input).await
    }

    async fn exists(&self, path: &Path) -> Result<bool, NoAnswer> {
        let mut path = path.to_owned();
        for _ in 0..paths::MOST_LINKS {
            let Some((mount, within)) = locate(&path, &self.mounts) else { return self.exists_locally(path).await };
            let client = self.clients.get(&mount.mount_point).ok_or(NoAnswer)?;
            let walked =
                paths::walk(&store::asking(client), client.volume().id, Some(&mount.mount_point), &within).await;
            match walked.map_err(|_| NoAnswer)?.end {
                End::Outside(target) => path = target,
                end => return Ok(end == End::Found),
            }
        }
        Ok(false)
    }

    async fn exists_locally(&self, path: PathBuf) -> Result<bool, NoAnswer> {
        self.hung.borrow_mut().retain(|_, look| !look.is_finished());
        if self.hung.borrow().contains_key(&path) {
            return Ok(false);
        }
        let (looked_at, began) = (path.clone(), Instant::now());
        let look = std::thread::Builder::new().spawn(move || looked_at.exists()).map_err(|_| NoAnswer)?;
        while !look.is_finished() {
            if began.elapsed() > PATH_PATIENCE {
                self.hung.borrow_mut().insert(path, look);
                return Err(NoAnswer);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        look.join().map_err(|_| NoAnswer)
    }

    async fn check(&mut self, need: &Need) -> Result<Lack, NoAnswer> {
        let (is_met, lack) = match need {
            Need::Path(what, path) => (self.exists(path).await?, format!("lacks its {what} {}", path.display())),
            Need::Interface(name) => {
                let all = std::fs::read_to_string("/proc/net/dev").map_err(|_| NoAnswer)?;
                let has_it = all.lines().any(|line| line.split(':').next().map(str::trim) == Some(name));
                (has_it, format!("lacks its bridge or interface {name}"))
            }
            Need::Address(address) => {
                let bound = std::net::UdpSocket::bind((*address, 0));
                (
                    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable),
                    format!("lacks the address {address} of its console"),
                )
            }
            Need::FreePort(port) => (!is_listening(*port), format!("uses its TCP port {port} for something else")),
            Need::Network(name) => match self.virsh(&["net-info", "--network", name], "").await? {
                Ok(info) => {
                    let is_active = info.lines().any(|line| line.split_whitespace().eq(["Active:", "yes"]));
                    (is_active, format!("has not started its libvirt network {name}"))
                }
                Err(_) => (false, format!("lacks its libvirt network {name}")),
            },
            Need::Filter(name) => (
                self.virsh(&["nwfilter-dumpxml", "--nwfilter", name], "").await?.is_ok(),
                format!("lacks its network filter {name}"),
            ),
            Need::Secret(name) => (
                self.virsh(&["secret-list"], "").await?.is_ok_and(|all| all.contains(name)),
                format!("lacks its libvirt secret {name}"),
            ),
            Need::PoolVolume { pool, volume } => {
                let has_it = match self.virsh(&["vol-path", "--pool", pool, "--vol", volume], "").await? {
                    Ok(path) if path.starts_with('/') => self.exists(Path::new(path.trim())).await?,
                    found => found.is_ok(),
                };
                (has_it, format!("lacks {volume} in an active libvirt pool {pool}"))
            }
            Need::SecurityModel(model) => {
                let all = self.virsh(&["capabilities"], "").await?.map_err(|_| NoAnswer)?;
                (all.contains(&format!("<model>{model}</model>")), format!("lacks its security driver {model}"))
            }
            Need::Machine(platform, processors) => match self.on(platform, &["domcapabilities"], "").await? {
                Ok(xml) => {
                    let document = Document::parse(&xml).map_err(|_| NoAnswer)?;
                    let most =
                        child(document.root_element(), "vcpu").and_then(|it| it.attribute("max")?.parse::<u32>().ok());
                    (most.is_none_or(|most| most >= *processors), format!("cannot run {processors} virtual processors"))
                }
                Err(why) => {
                    (false, format!("cannot run its machine ({})", why.rsplit(": ").next().unwrap_or_default()))
                }
            },
            Need::Processor(platform, xml) => {
                match self.on(platform, &["hypervisor-cpu-compare", "/dev/stdin", "--error"], xml).await? {
                    Err(why) if why.contains("incompatible") || why.contains("Unknown CPU") => (
                        false,
                        format!("cannot provide its processor model ({})", why.rsplit(": ").next().unwrap_or_default()),
                    ),
                    // Not every libvirt can compare every kind of processor.
                    _ => return Ok(None),
                }
            }
            Need::Capability { platform, element, list, value } => {
                let xml = self.on(platform, &["domcapabilities"], "").await?.map_err(|_| NoAnswer)?;
                let what = match *element {
                    "tpm" => "swtpm for its TPM".to_owned(),
                    "os" => format!("{value} firmware"),
                    _ => format!("support for its {element} of the type {value}"),
                };
                (offers(&xml, element, list, value), format!("lacks {what}"))
            }
        };
        Ok((!is_met).then_some(lack))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_need_is_met_only_after_an_answer_and_a_lack_outweighs_a_silence() {
        let (checks, now) = (Checks::default(), Instant::now());
        for (port, lack, was_answered) in [(1, None, true), (2, None, false), (3, Some(String::new()), true)] {
            let checked = Checked { asked_at: now, result: Some((now, lack)), was_answered };
            checks.known.borrow_mut().insert(Need::FreePort(port), checked);
        }
        let verdict = |ports: [u16; 2]| checks.verdict(ports.into_iter().map(Need::FreePort));
        assert!(matches!(verdict([1, 1]), Verdict::Met));
        assert!(matches!([verdict([1, 2]), verdict([2, 1])], [Verdict::Presumed, Verdict::Presumed]));
        assert!(matches!([verdict([2, 3]), verdict([3, 2])], [Verdict::Lacks(_), Verdict::Lacks(_)]));
        assert!(matches!([verdict([2, 4]), verdict([4, 2])], [Verdict::Unchecked, Verdict::Unchecked]));
    }
}
