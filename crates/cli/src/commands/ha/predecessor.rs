//! The record that a VM had under its former name, or in the volume that its disks have left. `weft ha add` takes over its settings.

use super::{PROGRAM, closing, local_volumes};
use weft_client::Client;
use weft_command::mount_status::MountStatus;
use weft_command::{Failure, Outcome, While, shell_word};
use weft_ha::definition::Definition;
use weft_ha::record::Vm;
use weft_ha::store::{self, Records};
use weft_types::EventKind;

pub(super) struct Predecessor {
    pub name: String,
    pub vm: Vm,
    pub is_in_other_volume: bool,
    mount: MountStatus,
}

impl Predecessor {
    /// `own` has the disks of the domain `name`.
    pub async fn find(name: &str, definition: &Definition, own: &MountStatus) -> Outcome<Option<Self>> {
        for mount in local_volumes()? {
            let is_in_other_volume = (&mount.identity, &mount.volume) != (&own.identity, &own.volume);
            let read = async {
                closing(store::connect(&mount, PROGRAM, Some(weft_admin::PATIENCE)).await?, async |client| {
                    let (mut records, ask, volume) = (Records::default(), store::asking(client), client.volume().id);
                    records.refresh(&ask, volume).await.doing("read the protected VMs")?;
                    Ok((records, store::lives(&ask, volume).await.doing("list the sessions")?))
                })
                .await
            };
            // A volume of another cluster may be down. A record in it stays held back.
            let Ok((records, lives)) = read.await else { continue };
            let is_it = |(other, vm): &(String, Vm)| {
                let is_same = vm.uuid.is_some() && vm.uuid == definition.uuid
                    || other == name && vm.last_host.as_ref() == Some(&own.host);
                is_same && (is_in_other_volume || other != name)
            };
            let Some((former, vm)) = records.vms.into_iter().find(is_it) else { continue };
            let is_in_the_way = |holder: &&weft_ha::record::Holder| {
                lives.get(holder.session).is_some() && (holder.host != own.host || former != name)
            };
            if let Some(holder) = vm.holders().find(is_in_the_way) {
                return Err(Failure::input(format!(
                    "VM {} may run on {} as {former} of volume {}: stop it there with `weft ha stop {}` first",
                    name.escape_debug(),
                    holder.host.escape_debug(),
                    mount.volume,
                    shell_word(former.as_bytes())
                )));
            }
            return Ok(Some(Self { name: former, vm, is_in_other_volume, mount }));
        }
        Ok(None)
    }

    /// A new record with its settings.
    pub fn successor(&self) -> Vm {
        let mut next = Vm { wanted: self.vm.wanted, settings: self.vm.settings.clone(), ..Vm::new(Vec::new()) };
        if self.is_in_other_volume {
            next.settings.apart.clear();
        }
        next
    }

    /// Removes the record. `name` takes its place in the rules of other VMs.
    pub async fn retire(&self, name: &str) -> Outcome {
        let work = async |client: &Client| {
            let mut records = Records::default();
            records.refresh(&store::asking(client), client.volume().id).await.doing("read the protected VMs")?;
            for (other, _) in records.vms.iter().filter(|(_, vm)| vm.settings.apart.contains(&self.name)) {
                let change = async |record: &mut Option<Vm>| {
                    let Some(vm) = record else { return };
                    vm.settings.apart.retain(|it| *it != self.name);
                    vm.settings.apart.extend((!self.is_in_other_volume).then(|| name.to_owned()));
                };
                store::update(client, other, change).await.doing(format!("record VM {other}"))?;
            }
            let remove = async |record: &mut Option<Vm>| *record = None;
            store::update(client, &self.name, remove).await.doing(format!("remove VM {}", self.name))?;
            let how = if self.is_in_other_volume { "in another volume".to_owned() } else { format!("as {name}") };
            store::record_event(client, EventKind::VmChanged, format!("VM {} is protected {how}", self.name)).await;
            Ok(())
        };
        closing(store::connect(&self.mount, PROGRAM, Some(weft_admin::PATIENCE)).await?, work).await
    }
}
