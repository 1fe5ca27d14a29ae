//! `weft ha sync`: copies this host's definitions of protected VMs to the hosts that may run them.
//!
//! Guarantees: a definition goes from this host's libvirt to the other's, with the administrator's credentials, and never through the volume.

use super::remote::Remote;
use super::{Context, PROGRAM, block_on, closing, local_mounts, local_volumes};
use serde::Serialize;
use std::time::Duration;
use weft_client::Client;
use weft_command::{Failure, Outcome, While, shell_word};
use weft_ha::definition::Definition;
use weft_ha::record::Vm;
use weft_ha::store::{self, Records};
use weft_ha::{libvirt, standbys};

/// ssh may ask for a password.
const PATIENCE: Duration = Duration::from_secs(120);
const SILENT_FOR: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub struct Arguments {
    /// Names of libvirt domains [default: those that run or last ran on this host]
    names: Vec<String>,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Serialize)]
struct Copied {
    name: String,
    to: Vec<String>,
}

pub fn run(context: Context<'_>, Arguments { names, remote }: &Arguments) -> Outcome {
    let (mut all, mut troubles) = (Vec::<Copied>::new(), Vec::new());
    for mount in local_volumes()? {
        block_on(async {
            closing(store::connect(&mount, PROGRAM, Some(weft_admin::PATIENCE)).await?, async |client| {
                let is_meant = |(name, vm): &(String, Vm)| {
                    names.contains(name) || names.is_empty() && vm.last_host.as_ref() == Some(&mount.host)
                };
                for (name, _) in records_of(client).await?.vms.into_iter().filter(is_meant) {
                    let to =
                        copy(client, &name, remote, &mut troubles).await.map_err(|why| troubles.push(why.to_string()));
                    all.push(Copied { name, to: to.unwrap_or_default() });
                }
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
            .map(|Copied { name, to }| format!("VM {name} is defined on {} as it is here", to.join(", ")))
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

async fn define_at(uri: &str, xml: &str) -> Result<String, String> {
    let mut defining = std::pin::pin!(libvirt::virsh_at(uri, &["define", "/dev/stdin"], xml, PATIENCE));
    if let Ok(said) = tokio::time::timeout(SILENT_FOR, &mut defining).await {
        return said;
    }
    eprintln!("weft: note: waiting up to {} s for {uri}", PATIENCE.as_secs());
    defining.await
}

/// Returns the hosts that have the definition now.
pub(super) async fn copy(
    client: &Client,
    name: &str,
    remote: &Remote,
    troubles: &mut Vec<String>,
) -> Outcome<Vec<String>> {
    let (records, mounts, typed) = (records_of(client).await?, local_mounts()?, shell_word(name.as_bytes()));
    let lives = store::lives(&store::asking(client), client.volume().id).await.doing("list the sessions")?;
    let vm = records.vms.get(name).ok_or_else(|| super::protect::not_protected(name))?;
    let refused = |why: String| Failure::input(format!("VM {typed} was not copied: {why}"));
    let xml = libvirt::virsh(&["dumpxml", "--inactive", "--security-info", "--domain", name], PATIENCE)
        .await
        .map_err(refused)?;
    let definition = Definition::parse(&xml).map_err(refused)?;
    let placed = definition.place(&mounts).map_err(refused)?;
    let me = &placed.mount.host;
    if placed.disks != vm.disks && vm.last_host.as_ref() != Some(me) {
        return Err(refused(
            "it last ran with other disks than this host's definition has, so run this on its last host".to_owned(),
        ));
    }
    let mut copied = Vec::new();
    for host in standbys::allowed(name, vm, &records.hosts).into_iter().filter(|host| host != me) {
        let Some(uri) = remote.uri_of(host) else { continue };
        let said = match records.hosts.get(host) {
            Some(known) if lives.is_alive(known.agent) => define_at(&uri, &xml).await,
            _ => Err(format!(
                "it is down, or lacks weft-ha.service; repeat this when it is back, or run `weft ha forget {host}`"
            )),
        };
        match said {
            Ok(_) => copied.push(host.to_owned()),
            Err(why) if why.contains("already exists with uuid") => troubles.push(format!(
                "{host} defines VM {typed} with another UUID: run `virsh undefine --keep-nvram {typed}` there, and repeat this"
            )),
            Err(why) => troubles.push(format!("VM {typed} was not copied to {host}: {why}")),
        }
    }
    Ok(copied)
}
