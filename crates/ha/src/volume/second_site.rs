//! Keeps a VM from starting while its disks are live at another site, to which they were replicated (design 14.7).
//!
//! Guarantees: a second site that cannot be reached delays a start once, and never prevents it. Must not know: how a replication runs.

use crate::mutants::{Mutant, planted};
use crate::readiness::Readiness;
use crate::record::{Obstacle, Vm};
use std::path::Path;
use std::time::{Duration, Instant};
use weft_backup::replication::{Replication, Role};
use weft_backup::status::Stored;
use weft_client::Client;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::ErrorKind;

const READ_EVERY: Duration = Duration::from_secs(5);
/// After a power loss, the timer has run within this time, and has learned of a promotion.
const FIRST_RUN_WITHIN: Duration = Duration::from_secs(90);

pub(super) struct SecondSite {
    began: Instant,
    read: Option<Instant>,
    replications: Vec<Replication>,
}

impl SecondSite {
    pub fn new() -> Self {
        Self { began: Instant::now(), read: None, replications: Vec::new() }
    }

    pub async fn refresh(&mut self, client: &Client) -> Result<(), ErrorKind> {
        if self.read.is_some_and(|at| at.elapsed() < READ_EVERY) {
            return Ok(());
        }
        let (mut stored, ask) = (Stored::default(), crate::store::asking(client));
        loop {
            let after = stored.root.keys().next_back().cloned().unwrap_or_default();
            let query = Query::JobSettings { prefix: Replication::settings_prefix(), after };
            match crate::store::query(&ask, client.volume().id, query).await {
                Ok(NamespaceReply::JobSettings(page)) if !page.is_empty() => stored.root.extend(page),
                Ok(_) => break,
                Err(error) => return Err(error),
            }
        }
        (self.replications, self.read) = (stored.replications().unwrap_or_default(), Some(Instant::now()));
        Ok(())
    }

    /// `is_alive`: its guest has a mount that is heard, so this site has not been down.
    pub fn hindrance(&self, vm: &Vm, is_alive: bool) -> Option<Readiness> {
        let has_disk = |one: &&Replication| vm.disks.iter().any(|disk| Path::new(disk).starts_with(&one.path));
        let mut of_vm = self.replications.iter().filter(has_disk);
        let promoted = of_vm.clone().find(|one| one.is_live_elsewhere());
        if let Some(Replication { path, .. }) = promoted.filter(|_| !planted(Mutant::StartPromotedVm)) {
            let why = format!(
                "must not start it, because {path} was promoted at the other site: fail back with `weft replicate`, or run `weft replicate remove`"
            );
            return Some(Readiness::Hindered(Obstacle::Refused, Some(why)));
        }
        let may_be_promoted = vm.has_started() && !is_alive && of_vm.any(|one| matches!(one.role, Role::Sends(_)));
        (may_be_promoted && self.began.elapsed() < FIRST_RUN_WITHIN).then_some(Readiness::Unchecked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;
    use serde_json::json;

    #[test]
    fn a_vm_that_was_promoted_at_the_second_site_does_not_start() {
        let is_refused = |disk: &str, is_superseded: bool| {
            let setting =
                json!({"path": b"web", "every": 60, "role": "promoted", "peer": "1/1", "is_superseded": is_superseded});
            let site = SecondSite { replications: vec![serde_json::from_value(setting).unwrap()], ..SecondSite::new() };
            site.hindrance(&Vm::new(vec![disk.to_owned()]), true).is_some_and(|readiness| !readiness.would_start())
        };
        assert!(is_refused("web/disk", true));
        assert!(!is_refused("web/disk", false) && !is_refused("web2/disk", true));

        plant(Some(Mutant::StartPromotedVm));
        assert!(!is_refused("web/disk", true));
    }
}
