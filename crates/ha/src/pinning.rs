//! Keeps the pins of protected VMs up to date, beside the agent's loop. A rollback or a first start changes what their paths lead to.

use crate::paths::{self, Pinned};
use crate::record::Vm;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use weft_client::Client;

const LOOK_EVERY: Duration = Duration::from_secs(10);

struct Known {
    at: Instant,
    vm: Vm,
    pinned: Option<Pinned>,
    failure: Option<String>,
}

#[derive(Default)]
pub(crate) struct Pinning {
    known: Rc<RefCell<BTreeMap<String, Known>>>,
    round: Option<JoinHandle<()>>,
}

impl Pinning {
    /// Another host may have stored older pins after these.
    pub fn forget(&self) {
        self.known.borrow_mut().retain(|_, known| known.failure.is_some());
    }

    /// Why the last attempt to pin the VM's files has failed.
    pub fn failure(&self, name: &str) -> Option<String> {
        self.known.borrow().get(name)?.failure.clone()
    }

    /// `vms` are those that this host looks after.
    pub fn renew(&mut self, client: &Client, mount_point: &Path, mut vms: BTreeMap<String, Vm>) {
        if self.round.as_ref().is_some_and(|round| !round.is_finished()) {
            return;
        }
        let (known, client, mount_point) = (Rc::clone(&self.known), client.clone(), mount_point.to_owned());
        known.borrow_mut().retain(|name, known| vms.get(name) == Some(&known.vm));
        vms.retain(|name, _| known.borrow().get(name).is_none_or(|known| known.at.elapsed() >= LOOK_EVERY));
        self.round = Some(tokio::task::spawn_local(async move {
            for (name, vm) in vms {
                let before = known.borrow_mut().get_mut(&name).and_then(|known| known.pinned.take());
                let pinned = paths::pin(&client, &mount_point, (&name, &vm), before).await;
                let failure = pinned.as_ref().err().map(ToString::to_string);
                let pinned = pinned
                    .inspect_err(|why| tracing::warn!(vm = name, %why, "its files were not pinned"))
                    .ok()
                    .flatten();
                known.borrow_mut().insert(name, Known { at: Instant::now(), vm, pinned, failure });
            }
        }));
    }
}
