//! Space of a volume as statfs shows it: how much can be written before the first disk or the quota is full.

use crate::client::Client;
use crate::files::unexpected;
use crate::session::Session;
use serde::Serialize;
use std::time::Duration;
use weft_local::clock::boot_time;
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::map::{ClusterMap, DiskState, VolumeRecord};
use weft_types::quota::Quota;
use weft_types::{DiskId, ErrorKind};

pub(crate) type SpaceAndQuota = (VolumeSpace, Option<Quota>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeSpace {
    /// Over one copy.
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub inodes: u64,
}

/// VolumeRoom for the data of one volume, over one copy.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug, Default)]
pub struct VolumeRoom {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The disk that is full first. A write needs room on each replica, so what others have does not help.
    pub first_full: Option<DiskId>,
}

impl VolumeRoom {
    /// Chunks are spread evenly over the volume's placement groups, so each disk takes the share of the data that it has of the
    /// groups. Disks whose node is not heard from do not count: nothing is written to them.
    #[must_use]
    pub fn of(volume: &VolumeRecord, map: &ClusterMap, free_bytes: &[(DiskId, u64)]) -> Self {
        let groups: Vec<_> = map.pgs.iter().filter(|group| group.pg.volume == volume.id).collect();
        let disks = map.disks.iter().filter(|disk| disk.state == DiskState::Active).filter_map(|disk| {
            let (_, free) = free_bytes.iter().find(|(known, _)| *known == disk.id)?;
            let share = groups.iter().filter(|group| group.member(disk.id).is_some()).count() as u128;
            let whole = |bytes: u64| {
                (u128::from(bytes) * groups.len() as u128)
                    .checked_div(share)
                    .map(|b| u64::try_from(b).unwrap_or(u64::MAX))
            };
            Some((whole(*free)?, whole(disk.capacity_bytes)?, disk.id))
        });
        let disks: Vec<_> = disks.collect();
        let total_bytes = disks.iter().map(|(_, total, _)| *total).min().unwrap_or(0);
        let first = disks.iter().min();
        let free_bytes = first.map_or(0, |(free, ..)| *free).min(total_bytes);
        Self { total_bytes, free_bytes, first_full: first.map(|(.., disk)| *disk) }
    }
}

/// statfs is called often (every `df`, every QEMU start) and changes slowly.
const SERVES_FOR: Duration = Duration::from_secs(1);

impl Client {
    /// What both the disks and the quota allow.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn space(&self) -> Result<VolumeSpace, ErrorKind> {
        let (disks, quota) = self.disk_space_and_quota().await?;
        Ok(quota.map_or(disks, |quota| VolumeSpace {
            total_bytes: quota.limit_bytes,
            free_bytes: quota.free_bytes().min(disks.free_bytes),
            ..disks
        }))
    }

    /// For what takes blocks and no quota: snapshots, and reservations within a file's size.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn disk_space(&self) -> Result<VolumeSpace, ErrorKind> {
        Ok(self.disk_space_and_quota().await?.0)
    }

    /// By how much the files may still grow. `None` without a quota.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn free_quota_bytes(&self) -> Result<Option<u64>, ErrorKind> {
        Ok(self.disk_space_and_quota().await?.1.map(|quota| quota.free_bytes()))
    }

    async fn disk_space_and_quota(&self) -> Result<SpaceAndQuota, ErrorKind> {
        let session = &self.session;
        let now = boot_time();
        if let Some((at, space)) = self.space.get()
            && now.since(at) < SERVES_FOR
        {
            return Ok(space);
        }
        let status = self.cluster_status().await?;
        let inodes = match session.query(Query::VolumeUsage).await? {
            NamespaceReply::Usage { inodes, .. } => inodes,
            other => return Err(unexpected(&other)),
        };
        let VolumeRoom { total_bytes, free_bytes, .. } =
            VolumeRoom::of(&session.volume, &status.map, &status.free_bytes);
        let quota = match session.query(Query::Quota).await {
            Ok(NamespaceReply::Quota(quota)) => quota,
            Ok(other) => return Err(unexpected(&other)),
            Err(error) => return Err(error),
        };
        let space = (VolumeSpace { total_bytes, free_bytes, inodes }, quota);
        self.space.set(Some((now, space)));
        Ok(space)
    }

    /// Changes whenever a placement group of the volume may have gone back in time.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn loss_count(&self) -> Result<u64, ErrorKind> {
        let groups = self.cluster_status().await?.map.pgs.into_iter();
        let groups = groups.filter(|group| group.pg.volume == self.session.volume.id);
        Ok(groups.fold(0, |sum, group| sum.wrapping_add(group.loss_generation.0)))
    }

    async fn cluster_status(&self) -> Result<weft_proto::admin::ClusterStatus, ErrorKind> {
        match self.session.control.ask(ControlRequest::Admin(AdminRequest::ClusterStatus)).await? {
            ControlReply::Admin(reply) => match *reply {
                AdminReply::Cluster(status) => Ok(*status),
                AdminReply::Failed(error) => Err(error),
                other => Err(ErrorKind::Io(format!("unexpected answer to a status request: {other:?}"))),
            },
            ControlReply::Refused(error) => Err(error),
            other => Err(ErrorKind::Io(format!("unexpected answer to a status request: {other:?}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::map::{DiskRecord, Member, MemberState, PgRecord, VolumeState};
    use weft_types::{
        AckMode, ChunkSize, ClusterId, Epoch, Incarnation, LossGeneration, MapVersion, NodeId, PgId, SetVersion,
        VolumeId,
    };

    const GIB: u64 = 1 << 30;

    fn volume() -> VolumeRecord {
        VolumeRecord {
            id: VolumeId(1),
            name: "vms".to_owned(),
            replicas: 2,
            min_in_sync: 1,
            chunk_size: ChunkSize::DEFAULT,
            ack: AckMode::Memory,
            pg_count: 4,
            state: VolumeState::Active,
        }
    }

    fn group(index: u16, disks: &[u128]) -> PgRecord {
        let member = |disk: &u128| Member {
            disk: DiskId(*disk),
            node: NodeId(*disk as u64),
            incarnation: Incarnation(1),
            state: MemberState::InSync { lossy: false, behind: false },
        };
        PgRecord {
            pg: PgId { volume: VolumeId(1), index },
            epoch: Epoch(1),
            epoch_since: MapVersion(1),
            primary: None,
            levelled_epoch: Epoch(1),
            set_version: SetVersion(1),
            members: disks.iter().map(member).collect(),
            loss_generation: LossGeneration(0),
            min_in_sync: 1,
            replicas: 2,
            pending_move: None,
        }
    }

    /// Disks of 100 GiB, and the groups that lie on them.
    fn map(disks: &[u128], groups: &[&[u128]]) -> ClusterMap {
        let disk = |id: &u128| DiskRecord {
            id: DiskId(*id),
            node: NodeId(*id as u64),
            capacity_bytes: 100 * GIB,
            state: DiskState::Active,
        };
        ClusterMap {
            cluster: ClusterId(1),
            version: MapVersion(1),
            nodes: Vec::new(),
            disks: disks.iter().map(disk).collect(),
            volumes: vec![volume()],
            pgs: groups.iter().zip(0..).map(|(disks, index)| group(index, disks)).collect(),
            live_sessions: Vec::new(),
            forced: Vec::new(),
            recoveries: Vec::new(),
            listed: Vec::new(),
            authorities: Vec::new(),
        }
    }

    fn room(map: &ClusterMap, free_gib: &[(u128, u64)]) -> (u64, u64, Option<DiskId>) {
        let free: Vec<_> = free_gib.iter().map(|(disk, gib)| (DiskId(*disk), gib * GIB)).collect();
        let room = VolumeRoom::of(&volume(), map, &free);
        (room.total_bytes / GIB, room.free_bytes / GIB, room.first_full)
    }

    #[test]
    fn the_fullest_disk_counts_and_not_the_sum() {
        let everywhere = map(&[1, 2], &[&[1, 2], &[1, 2], &[1, 2], &[1, 2]]);
        assert_eq!(room(&everywhere, &[(1, 90), (2, 7)]), (100, 7, Some(DiskId(2))));
        // One that is down takes nothing.
        assert_eq!(room(&everywhere, &[(1, 90)]), (100, 90, Some(DiskId(1))));
        assert_eq!(room(&everywhere, &[]), (0, 0, None));
    }

    #[test]
    fn a_disk_takes_the_share_of_the_data_that_it_has_of_the_groups() {
        // Disk 1 is in every group, the others in half of them; nothing of the volume is on disk 4.
        let uneven = map(&[1, 2, 3, 4], &[&[1, 2], &[1, 2], &[1, 3], &[1, 3]]);
        assert_eq!(room(&uneven, &[(1, 60), (2, 40), (3, 50), (4, 0)]), (100, 60, Some(DiskId(1))));
        assert_eq!(room(&uneven, &[(1, 60), (2, 10), (3, 50), (4, 0)]), (100, 20, Some(DiskId(2))));
    }
}
