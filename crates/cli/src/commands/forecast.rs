//! Forecasts the replica moves of a drain or of a change to a volume or disk, and whether they fit. It runs the leader's planner, and changes nothing.

use super::Context;
use crate::sessions::Sessions;
use std::collections::BTreeMap;
use weft_admin::Admin;
use weft_backup::space::{Reserve, trash_bytes};
use weft_command::{Failure, Outcome, units};
use weft_meta::balance::{DiskSpace, Plan, Wishes, forecast};
use weft_meta::records::Balancing;
use weft_proto::admin::{AdminReply, AdminRequest, PlacementReport, ReplicaMove};
use weft_types::map::ClusterMap;

/// The cluster as a change would leave it, before anything has moved.
pub struct Scenario {
    pub map: ClusterMap,
    pub wishes: Wishes,
    report: PlacementReport,
}

impl Scenario {
    /// # Errors
    /// Without a leader, and with a client's identity.
    pub fn read(admin: &Admin) -> Outcome<Self> {
        let (status, report) = (admin.leader_status()?, admin.placement(Vec::new())?);
        let answers = admin.ask_live_of(&status, &AdminRequest::NodeReport);
        let reports = answers.iter().filter_map(|answer| match &answer.reply {
            Ok(AdminReply::Node(report)) => Some(&**report),
            _ => None,
        });
        let wishes = Wishes {
            policies: admin.provisioning()?.into(),
            drained: report.drained.iter().copied().collect(),
            in_maintenance: report.in_maintenance.iter().copied().collect(),
            balancing: if report.automatic { Balancing::Automatic } else { Balancing::Off },
            space: DiskSpace {
                free_bytes: status.free_bytes.iter().copied().collect(),
                volume_bytes: weft_node::data::volume_bytes(&status.map, reports),
            },
            ..Wishes::default()
        };
        Ok(Self { map: status.map, wishes, report })
    }

    pub fn report(&self) -> PlacementReport {
        self.report_of(&forecast(&self.map, &self.wishes))
    }

    fn report_of(&self, plan: &Plan) -> PlacementReport {
        PlacementReport {
            automatic: self.wishes.balancing == Balancing::Automatic,
            ahead: plan.moves.iter().map(|next| ReplicaMove { pg: next.pg, from: next.from, to: next.to }).collect(),
            without_place: [&plan.without_place[..], &plan.without_space].concat(),
            ..self.report.clone()
        }
    }

    /// Makes the change here, and returns what it would move. A move that lacks space already counts against no other change.
    ///
    /// # Errors
    /// When a replica has no disk to go to, or none with the free space for it.
    pub fn check(
        &mut self,
        context: Context<'_>,
        reserve: Reserve,
        change: impl FnOnce(&mut Self),
    ) -> Outcome<PlacementReport> {
        let stuck = forecast(&self.map, &self.wishes).without_space;
        change(self);
        let plan_now = |scenario: &Self| {
            let mut plan = forecast(&scenario.map, &scenario.wishes);
            plan.without_space.retain(|pg| !stuck.contains(pg));
            plan
        };
        let mut plan = plan_now(self);
        super::relocation::check_places(&PlacementReport {
            without_place: plan.without_place.clone(),
            ..PlacementReport::default()
        })?;
        if !plan.without_space.is_empty() && self.purge_trashes(context)? {
            plan = plan_now(self);
            if plan.without_space.is_empty() {
                eprintln!(
                    "weft: note: this fits only with the space of deleted files, which then leave the trash early"
                );
            }
        }
        if plan.without_space.is_empty() || reserve == Reserve::Use {
            return Ok(self.report_of(&plan));
        }
        let volumes = plan.without_space.iter().filter_map(|pg| self.map.volumes.iter().find(|it| it.id == pg.volume));
        let lacking = units::bytes(volumes.map(|volume| self.wishes.space.replica_bytes(volume)).sum());
        Err(Failure::failed(format!(
            "{} replicas with {lacking} would not fit, because a tenth of each disk stays free for guests: delete something or add a disk{}",
            plan.without_space.len(),
            if self.wishes.drained.len() > self.report.drained.len() { ", or move what fits with --force" } else { "" }
        )))
    }

    /// Counts the trash of every volume as free, because the leader purges it for a move. Returns whether there is any.
    fn purge_trashes(&mut self, context: Context<'_>) -> Outcome<bool> {
        let mut trashes = BTreeMap::new();
        let sessions = Sessions::new(context, "weft forecast")?;
        // `in_each` would leave the process deaf to Ctrl-C while it waits for the moves.
        for name in self.map.volumes.iter().map(|volume| &volume.name) {
            // A volume that cannot be opened has no trash that could be counted.
            let _ = sessions.in_volume(name, async |volume| {
                trashes.insert(name.clone(), trash_bytes(volume, u64::MAX).await);
                Ok(())
            });
        }
        for volume in &self.map.volumes {
            let (bytes, space) = (trashes.get(&volume.name).copied().unwrap_or(0), &mut self.wishes.space);
            space.volume_bytes.entry(volume.id).and_modify(|all| *all = all.saturating_sub(bytes));
            for member in self.map.pgs.iter().filter(|pg| pg.pg.volume == volume.id).flat_map(|pg| &pg.members) {
                space.give_back(member.disk, bytes / u64::from(volume.pg_count.max(1)));
            }
        }
        Ok(trashes.values().any(|bytes| *bytes > 0))
    }
}

#[derive(Clone, Copy, clap::Args)]
pub struct Force {
    /// Begin even if the replicas will not all fit; the moves stop where a disk has a tenth left
    #[arg(long)]
    force: bool,
}

impl Force {
    pub const fn reserve(self) -> Reserve {
        if self.force { Reserve::Use } else { Reserve::Keep }
    }
}
