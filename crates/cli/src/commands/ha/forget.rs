//! `weft ha forget`: removes a dead host from the records of all volumes, and evicts its sessions.
//!
//! Guarantees: it changes nothing while the cluster hears the host. A host that returns all the same registers again.

use super::{Context, block_on, connect};
use weft_client::Client;
use weft_command::{Failure, Outcome, While, shell_word};
use weft_ha::record::{Host, LEAST_GRACE, Vm};
use weft_ha::store::{self, Records};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_types::EventKind;
use weft_types::map::VolumeState;

pub fn run(context: Context<'_>, host: &str) -> Outcome {
    let (admin, typed) = (context.connect()?, shell_word(host.as_bytes()));
    admin.require_administrator("forget a host")?;
    let mut sessions = match admin.ask(AdminRequest::ListSessions, "list the mounts")? {
        AdminReply::Sessions(sessions) => sessions,
        other => return Err(weft_admin::unexpected(&other)),
    };
    sessions.retain(|session| session.host == host && !session.struck);
    if sessions.iter().any(|session| u128::from(session.silent_ms.unwrap_or(0)) < LEAST_GRACE.as_millis()) {
        return Err(Failure::input(format!(
            "{typed} was heard within the last {} s: stop weft-ha.service there and unmount its volumes, or shut it down",
            LEAST_GRACE.as_secs()
        )));
    }
    let mut was_known = !sessions.is_empty();
    for volume in admin.volumes()?.iter().filter(|volume| volume.record.state == VolumeState::Active) {
        was_known |= block_on(async {
            let client = connect(context, &volume.record.name).await?;
            let was_known = forget(&client, host).await;
            // It fails if a placement group is down with the host. The records are committed, and the session ends by its lease.
            let _ = client.close().await;
            was_known
        })?;
    }
    if !was_known {
        return Err(Failure::input(format!(
            "no host {typed} is known: `weft ha list` and `weft client list` show the names"
        )));
    }
    for session in sessions {
        admin.ask(AdminRequest::EvictSession { session: session.session }, &format!("evict {typed}"))?;
    }
    context.audience.show(&host, |_| format!("host {typed} is forgotten"))
}

/// Returns whether the volume knew the host.
async fn forget(client: &Client, host: &str) -> Outcome<bool> {
    let mut records = Records::default();
    records.refresh(&store::asking(client), client.volume().id).await.doing("read the protected VMs")?;
    // An empty list would allow all hosts.
    let is_listed = |vm: &Vm| vm.settings.hosts.len() > 1 && vm.settings.hosts.iter().any(|it| it == host);
    records.vms.retain(|_, vm| is_listed(vm));
    for name in records.vms.keys() {
        let change = async |record: &mut Option<Vm>| {
            record.iter_mut().filter(|vm| is_listed(vm)).for_each(|vm| vm.settings.hosts.retain(|it| it != host))
        };
        store::update(client, name, change).await.doing("change the hosts of a VM")?;
    }
    if records.hosts.contains_key(host) {
        store::update(client, host, async |record: &mut Option<Host>| *record = None)
            .await
            .doing("remove the host's record")?;
        store::record_event(client, EventKind::VmChanged, format!("host {host} is forgotten")).await;
    }
    Ok(records.hosts.contains_key(host) || !records.vms.is_empty())
}
