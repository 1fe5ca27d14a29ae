//! `weft ha sync`: copies this host's definitions of protected VMs to the hosts that may run them.
//!
//! Guarantees: a definition goes from this host's libvirt to the other's, with the administrator's credentials, and never through the volume.

use super::remote::Remote;
use super::{Context, PROGRAM, agrees, block_on, closing, local_mounts, local_volumes};
use serde::Serialize;
use std::time::{Duration, Instant};
use weft_client::Client;
use weft_command::{Failure, Outcome, While, shell_word};
use weft_ha::definition::Definition;
use weft_ha::edits::Edits;
use weft_ha::record::Vm;
use weft_ha::store::{self, Records};
use weft_ha::{drives, libvirt, standbys, xml};

/// ssh may ask for a password.
const PATIENCE: Duration = Duration::from_secs(120);
const SILENT_FOR: Duration = Duration::from_secs(10);
/// An agent has published a change of a definition by then.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(4);
const LOOK_EVERY: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub struct Arguments {
    /// Names of libvirt domains [default: those that run or last ran on this host]
    names: Vec<String>,
    /// Do not ask before undoing a change that was made on another host
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Serialize)]
pub(super) struct Copied {
    name: String,
    to: Vec<String>,
    /// As in [`Edits`].
    #[serde(skip)]
    print: u32,
}

pub fn run(context: Context<'_>, Arguments { names, yes, remote }: &Arguments) -> Outcome {
    let (mut all, mut troubles) = (Vec::<Copied>::new(), Vec::new());
    for mount in local_volumes()? {
        block_on(async {
            closing(store::connect(&mount, PROGRAM, Some(weft_admin::PATIENCE)).await?, async |client| {
                let is_meant = |(name, vm): &(String, Vm)| {
                    names.contains(name) || names.is_empty() && vm.last_host.as_ref() == Some(&mount.host)
                };
                let of_other_volumes = all.len();
                for (name, _) in records_of(client).await?.vms.into_iter().filter(is_meant) {
                    let copied = copy(client, &name, (remote, *yes), &mut troubles).await;
                    all.push(copied.unwrap_or_else(|why| {
                        troubles.push(why.to_string());
                        Copied { name, to: Vec::new(), print: 0 }
                    }));
                }
                wait_until_published(client, &all[of_other_volumes..]).await;
                Ok(())
            })
            .await
        })?;
    }
    let unknown = names.iter().filter(|name| all.iter().all(|copied| copied.name != **name));
    troubles.extend(unknown.map(|name| super::protect::not_protected(name).to_string()));
    all.retain(|copied| !copied.to.is_empty());
    context.audience.show(&all, |all| match all[..] {
        [] if troubles.is_empty() && names.is_empty() => {
            "nothing was copied: no protected VM with other hosts ran here last".to_owned()
        }
        [] => "nothing was copied".to_owned(),
        _ => all
            .iter()
            .map(|Copied { name, to, .. }| format!("VM {name} is defined on {} as it is here", to.join(", ")))
            .collect::<Vec<_>>()
            .join("\n"),
    })?;
    crate::sessions::fail_with(&troubles)
}

async fn records_of(client: &Client) -> Outcome<Records> {
    let mut records = Records::default();
    records.refresh(&store::asking(client), client.volume().id).await.doing("read the protected VMs")?;
    Ok(records)
}

async fn with_note<T>(uri: &str, call: impl Future<Output = T>) -> T {
    let mut call = std::pin::pin!(call);
    if let Ok(said) = tokio::time::timeout(SILENT_FOR, &mut call).await {
        return said;
    }
    eprintln!("weft: note: waiting up to {} s for {uri}", PATIENCE.as_secs());
    call.await
}

async fn define_at(uri: &str, xml: &str) -> Result<String, String> {
    let define = async |xml| with_note(uri, libvirt::virsh_at(uri, &["define", "/dev/stdin"], xml, PATIENCE)).await;
    let (said, plainer) = (define(xml).await, xml::for_earlier_libvirt(xml));
    match (&said, &plainer) {
        (Err(why), Some(plainer)) if !is_unreachable(why) => define(plainer).await,
        _ => said,
    }
}

fn is_unreachable(why: &str) -> bool {
    why.contains("failed to connect") || why.contains("did not end within")
}

/// What the host has published about its definition, as soon as that is the one with `print`. `None` from an earlier release.
async fn edits_of(client: &Client, (host, name): (&str, &str), print: u32) -> Outcome<Option<Edits>> {
    let began = Instant::now();
    loop {
        let edits = records_of(client).await?.hosts.remove(host).and_then(|mut host| host.edits.remove(name));
        if edits.as_ref().is_none_or(|edits| edits.print == print) || began.elapsed() > PUBLISHED_WITHIN {
            return Ok(edits);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// An agent knows a copy by its source. If the source changes before the agent has looked, the copy counts as a change on that host.
///
/// Another version of libvirt may print the copy differently, and then the whole time passes.
pub(super) async fn wait_until_published(client: &Client, copies: &[Copied]) {
    let is_published = |records: &Records, Copied { name, to, print }: &Copied| {
        to.iter().filter_map(|host| records.hosts.get(host)?.edits.get(name)).all(|edits| edits.print == *print)
    };
    let began = Instant::now();
    while began.elapsed() < PUBLISHED_WITHIN
        && records_of(client).await.is_ok_and(|records| !copies.iter().all(|copied| is_published(&records, copied)))
    {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The lines that only one of them has. libvirt prints each element in a line of its own.
fn difference(theirs: &str, ours: &str) -> String {
    let only_in = |one: &str, other: &str, sign: char| {
        let mut other: Vec<&str> = other.lines().map(str::trim).collect();
        let mut is_shared = |line: &str| other.iter().position(|it| *it == line).map(|at| other.remove(at)).is_some();
        let lines = one.lines().map(str::trim).filter(|line| !line.is_empty() && !is_shared(line));
        let shown = |line: &str| match line.split_once(" passwd='") {
            Some((head, rest)) => format!("{head} passwd='...'{}", rest.split_once('\'').unwrap_or_default().1),
            None => line.to_owned(),
        };
        lines
            .map(|line| {
                [sign.to_string(), " ".to_owned(), shown(line).replace(char::is_control, "?"), "\n".to_owned()].concat()
            })
            .collect::<String>()
    };
    only_in(theirs, ours, '-') + &only_in(ours, theirs, '+')
}

/// This host's definition, as the others are to have it.
struct Source<'a> {
    name: &'a str,
    xml: String,
    uuid: Option<String>,
    edits: Edits,
}

impl Source<'_> {
    async fn send(&self, client: &Client, (host, uri): (&str, &str), is_confirmed: bool) -> Result<(), String> {
        let Self { name, xml, uuid, edits } = self;
        // By its UUID it is found under a former name too.
        let known_as = uuid.as_deref().unwrap_or(name);
        let theirs = match with_note(uri, libvirt::whole_definition(uri, known_as, PATIENCE)).await {
            Err(why) if is_unreachable(&why) => return Err(why),
            theirs => theirs.ok(),
        };
        if let Some(theirs) = theirs.as_ref().filter(|_| !is_confirmed) {
            let (print, changes) = (Definition::parse(theirs)?.print, difference(theirs, xml));
            let would_undo = if let Some(theirs) = xml::renamed(theirs, name) {
                // Its changes under a former name are not known any more.
                let (theirs, ours) = (Definition::parse(&theirs)?, Definition::parse(xml)?);
                !theirs.digest.differences(&ours.digest).is_empty() || theirs.annotations != ours.annotations
            } else {
                let published = edits_of(client, (host, name), print).await.map_err(|why| why.to_string())?;
                !changes.is_empty() && published.is_some_and(|it| it.print != print || edits.would_undo(&it))
            };
            if would_undo {
                eprint!("VM {name} has a change on {host} that this host lacks (- there, + here):\n{changes}");
                if !agrees(&format!("Replace the definition on {host}?")) {
                    return Err("it was changed there: run this on that host, or add --yes to undo that".to_owned());
                }
            }
        }
        match define_at(uri, xml).await {
            Err(why) if why.contains("is already defined with uuid") => {
                let rename = ["domrename", "--domain", known_as, "--new-name", name];
                with_note(uri, libvirt::virsh_at(uri, &rename, "", PATIENCE)).await?;
                define_at(uri, xml).await.map(drop)
            }
            said => said.map(drop),
        }
    }
}

/// Returns the hosts that have the definition now. Follow it with [`wait_until_published`].
pub(super) async fn copy(
    client: &Client,
    name: &str,
    (remote, is_confirmed): (&Remote, bool),
    troubles: &mut Vec<String>,
) -> Outcome<Copied> {
    let (records, mounts, typed) = (records_of(client).await?, local_mounts()?, shell_word(name.as_bytes()));
    let lives = store::lives(&store::asking(client), client.volume().id).await.doing("list the sessions")?;
    let vm = records.vms.get(name).ok_or_else(|| super::protect::not_protected(name))?;
    let refused =
        |why: String| Failure::input(format!("VM {typed} was not copied: {}", why.replace(char::is_control, "?")));
    if let Some(why) = vm.objection(name) {
        return Err(refused(why));
    }
    let mut xml = libvirt::whole_definition(libvirt::URI, name, PATIENCE).await.map_err(refused)?;
    let definition = Definition::parse(&xml).map_err(refused)?;
    let placed = definition.place(&mounts).map_err(refused)?;
    let (me, layout) = (&placed.mount.host, definition.layout(placed.mount, &mounts));
    let is_last_host = vm.last_host.as_ref() == Some(me);
    match vm.layout.as_ref().filter(|_| vm.owner().is_some()) {
        Some(running) if !layout.conforms_to(running) => {
            xml = drives::rewritten(&xml, running, placed.mount, &mounts).map_err(|why| {
                refused(format!(
                    "its guest has other disks than this host's definition, and {why}: repeat the change on its host with --config, and run this there"
                ))
            })?;
        }
        _ if placed.disks == vm.disks => {}
        _ if !is_last_host => {
            return Err(refused(
                "it last ran with other disks than this host's definition has, so run this on its last host".to_owned(),
            ));
        }
        _ if vm.layout.as_ref().is_some_and(|recorded| layout.only_adds_or_removes(recorded)) => {}
        _ => {
            return Err(refused(format!(
                "it last ran with other disks than this definition has: accept these with `weft ha add {typed} --sync`"
            )));
        }
    }
    let edits = edits_of(client, (me, name), definition.print).await?.unwrap_or_default();
    let (source, mut copied) = (Source { name, xml, uuid: definition.uuid.clone(), edits }, Vec::new());
    for host in standbys::allowed(name, vm, &records.hosts).into_iter().filter(|host| host != me) {
        let Some(uri) = remote.uri_of(host) else { continue };
        let said = match records.hosts.get(host) {
            Some(known) if lives.is_alive(known.agent) => source.send(client, (host, &uri), is_confirmed).await,
            _ => Err(format!(
                "it is down, or lacks weft-ha.service; repeat this when it is back, or run `weft ha forget {host}`"
            )),
        };
        match said {
            Ok(()) => copied.push(host.to_owned()),
            Err(why) if why.contains("already exists with uuid") => troubles.push(format!(
                "{host} defines VM {typed} with another UUID: run `virsh undefine --keep-nvram {typed}` there, and repeat this"
            )),
            Err(why) => troubles.push(format!("VM {typed} was not copied to {host}: {why}")),
        }
    }
    let uncovered = vm.uncovered.as_ref().filter(|_| vm.owner().is_some());
    troubles.extend(uncovered.map(|why| {
        format!(
            "VM {typed} would still not be restarted as it runs now, because {}",
            why.replace(char::is_control, "?")
        )
    }));
    let unfollowed = vm.pending.unfollowed.as_ref().filter(|_| vm.owner().is_some());
    troubles.extend(unfollowed.map(|device| weft_ha::overview::unfollowed_change(name, device)));
    Ok(Copied { name: name.to_owned(), to: copied, print: definition.print })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_has_the_changed_lines_and_no_password() {
        let theirs = "<a>\n  <m>2</m>\n  <x/>\n  <x/>\n  <vnc passwd='secret' port='1'/>\n</a>\n";
        let changes = difference(theirs, "<a>\n<m>4</m>\n<x/>\n</a>");
        assert_eq!(changes, "- <m>2</m>\n- <x/>\n- <vnc passwd='...' port='1'/>\n+ <m>4</m>\n");
    }
}
