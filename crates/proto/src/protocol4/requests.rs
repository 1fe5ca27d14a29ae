//! What a node of protocol 4 is asked in the place of a request of today.

use super::upgrade_first;
use crate::Protocol;
use crate::admin::{AdminRequest, TokenRole};
use crate::control::{ControlReply, ControlRequest, SetChange};
use crate::namespace::{Mutation, Query, RenameMode};
use weft_types::ErrorKind;
use weft_types::access::Rights;

/// # Errors
/// The reply to go on with, when the node cannot be asked this.
pub fn control_request(request: ControlRequest) -> Result<ControlRequest, ControlReply> {
    use ControlRequest as Request;
    let not_supported = Err(ControlReply::Refused(ErrorKind::NotSupported));
    match request.without_lease().0 {
        Request::Admin(request) => {
            admin_request(request).map(Request::Admin).ok_or_else(|| ControlReply::Refused(upgrade_first()))
        }
        Request::Join(mut request) => {
            request.protocol_version = Protocol::V4 as u32;
            Ok(Request::Join(request))
        }
        // A leader of protocol 4 tells no reader. The writer only has to learn that this node is the leader.
        Request::TellGrowth { volume, .. } => Ok(Request::Query { volume, query: Query::VolumeUsage }),
        Request::Mutate { mutation, .. } if !knows_mutation(&mutation) => not_supported,
        Request::Query {
            query:
                Query::Lineage { .. }
                | Query::Hold { .. }
                | Query::Snapshots { .. }
                | Query::OwnLayers { .. }
                | Query::LockHolder { .. }
                | Query::Directories { .. }
                | Query::Deleted(_)
                | Query::WriteLock { .. }
                | Query::LockingServices { .. }
                | Query::UnlockedImages
                | Query::JobSettings { .. }
                | Query::PurgedBeside { .. }
                | Query::LockHistory { .. }
                | Query::Writers { .. }
                | Query::SlowDisks
                | Query::Quota,
            ..
        } => not_supported,
        Request::ChangeSet(request) if matches!(request.change, SetChange::Recovered { .. }) => not_supported,
        // These only hurry something on, or inform people.
        Request::RoomWanted { .. }
        | Request::TrashWanted { .. }
        | Request::GrowthSeen { .. }
        | Request::StrikeFormer { .. }
        | Request::TellUse { .. }
        | Request::ReturnNames { .. } => Err(ControlReply::Done),
        known @ (Request::RegisterNode(_)
        | Request::Heartbeat(_)
        | Request::SurrenderLease { .. }
        | Request::ChangeSet(_)
        | Request::DiskFailed { .. }
        | Request::Note { .. }
        | Request::OpenSession { .. }
        | Request::SessionHeartbeat { .. }
        | Request::CloseSession { .. }
        | Request::GetMap { .. }
        | Request::Mutate { .. }
        | Request::Query { .. }
        | Request::Watch { .. }
        | Request::AskSize { .. }
        | Request::TellSize { .. }
        | Request::AwaitLock { .. }) => Ok(known),
        _ => Err(ControlReply::Refused(upgrade_first())),
    }
}

const fn knows_mutation(mutation: &Mutation) -> bool {
    !matches!(
        mutation,
        Mutation::Snapshots(_)
            | Mutation::Undelete { .. }
            | Mutation::Pin { .. }
            | Mutation::Rename { mode: RenameMode::Cover | RenameMode::CoverNoReplace, .. }
    )
}

fn admin_request(request: AdminRequest) -> Option<AdminRequest> {
    use AdminRequest as Request;
    match request {
        Request::CreateClientToken { valid_seconds, name, rights: Rights::Everything } => {
            Some(Request::CreateToken { role: TokenRole::Client, valid_seconds, name })
        }
        Request::ClusterStatus
        | Request::CreateVolume { .. }
        | Request::DeleteVolume { .. }
        | Request::ListVolumes
        | Request::ListSessions
        | Request::EvictSession { .. }
        | Request::HealStatus { .. }
        | Request::NodeReport
        | Request::ReplicaDigests { .. }
        | Request::Events { .. }
        | Request::CreateToken { .. }
        | Request::RevokeToken { .. }
        | Request::ListTokens
        | Request::RemoveNode { .. }
        | Request::ListLocks { .. }
        | Request::ForceReplica { .. } => Some(request),
        _ => None,
    }
}
