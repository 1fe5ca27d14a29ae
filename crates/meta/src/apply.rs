//! One command in, one batch and one reply out.

use crate::applied::Applied;
use crate::command::{Command, CommandReply, Stamped};
use crate::layers::chores;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{
    authority, cluster, completions, events, groups, identities, namespace, nodes, provisioning, quota, sessions,
    survivor, upgrade, volumes, wishes,
};
use weft_proto::provisioning::NewVolume;
use weft_types::ErrorKind;

/// Applies one committed command. Deterministic. A refused command writes nothing but its remembered reply.
///
/// # Errors
/// When the state cannot be read or decoded. Nothing was decided; the node must stop applying.
pub fn apply(view: &dyn View, stamped: &Stamped) -> Result<Applied, StateError> {
    let mut txn = Txn::new(view, stamped.at);
    let reply = match dispatch(&mut txn, &stamped.command) {
        Ok(reply) => reply,
        Err(Fault::State(error)) => return Err(error),
        Err(Fault::Refused(error)) => {
            txn.roll_back();
            CommandReply::Refused(error)
        }
        Err(Fault::SetRefused(refusal)) => {
            txn.roll_back();
            CommandReply::SetRefused(refusal)
        }
    };
    txn.finish(reply)
}

fn dispatch(txn: &mut Txn<'_>, command: &Command) -> Result<CommandReply, Fault> {
    match command {
        Command::Bootstrap { cluster, authority_certificate, authority_key, node } => {
            cluster::bootstrap(txn, *cluster, authority_certificate, authority_key, node)
        }
        Command::JoinNode { node, token } => cluster::join(txn, node, token.as_ref()),
        Command::ConsumeToken { token, role } => cluster::consume_token(txn, token, *role),
        Command::CreateToken { id, hash, role, name, expires_at_seconds } => {
            cluster::create_token(txn, id, hash, *role, name, *expires_at_seconds)
        }
        Command::RevokeToken { id } => cluster::revoke_token(txn, id),
        Command::SetVoters { voters } => cluster::set_voters(txn, voters),
        Command::Note { node, what } => events::record_reported(txn, *node, None, what),
        Command::Event { node, kind, what } => events::record_reported(txn, *node, Some(*kind), what),
        Command::Nothing => Ok(CommandReply::Done),

        Command::RegisterNode(request) => nodes::register(txn, request),
        Command::SurrenderLease { node, incarnation } => nodes::down(txn, *node, *incarnation, nodes::Why::Surrendered),
        Command::NodeDead { node, incarnation } => nodes::down(txn, *node, *incarnation, nodes::Why::Lapsed),
        Command::RemoveNode { node } => nodes::remove(txn, *node),
        Command::AddDisk { disk, node, incarnation, capacity_bytes } => {
            nodes::add_disk(txn, *disk, *node, *incarnation, *capacity_bytes)
        }
        Command::DiskFailed { disk, incarnation } => nodes::disk_failed(txn, *disk, *incarnation),

        Command::ChangeSet(request) => groups::change_set(txn, request),
        Command::MovePrimary { pg, epoch, set_version, to } => {
            groups::move_primary(txn, *pg, *epoch, *set_version, *to)
        }
        Command::CompleteMove { pg, epoch, since } => groups::complete_move(txn, *pg, *epoch, *since),
        Command::ReplaceMember { pg, set_version, dead, spare } => {
            groups::replace_member(txn, *pg, *set_version, *dead, *spare)
        }
        Command::ElectLossy { pg, epoch, set_version } => groups::elect_lossy(txn, *pg, *epoch, *set_version),
        Command::ForceStale { pg, disk, loss_generation } => groups::force_stale(txn, *pg, *disk, *loss_generation),

        Command::CreateVolume { name, replicas, chunk_size, ack, pg_count } => {
            let (replicas, chunk_size, ack, pg_count) = (*replicas, *chunk_size, *ack, *pg_count);
            let (policy, quota) = Default::default();
            volumes::create(txn, &NewVolume { name: name.clone(), replicas, chunk_size, ack, pg_count, policy, quota })
        }
        Command::DeleteVolume { name } => volumes::delete(txn, name),
        Command::PurgeVolume { volume, max_records } => volumes::purge(txn, *volume, *max_records),

        Command::OpenSession { owner, volume_name, host, mount_point } => {
            sessions::open(txn, *owner, volume_name, host, mount_point)
        }
        Command::StrikeSession { session } => sessions::strike(txn, *session),
        Command::FenceComplete { session, since } => sessions::fence_complete(txn, *session, *since),
        Command::CloseSession { session } => sessions::close(txn, *session),
        Command::Mutate { session, request, low_water, volume, mutation } => {
            sessions::mutate(txn, *session, *request, *low_water, *volume, mutation)
        }
        Command::By { who, command } => {
            if txn.who.replace(who.clone()).is_some() {
                return Err(ErrorKind::Invalid("a command is given by one member".to_owned()).into());
            }
            dispatch(txn, command)
        }
        Command::CreateClientToken { id, hash, name, expires_at_seconds, rights } => {
            cluster::create_client_token(txn, id, hash, name, *expires_at_seconds, rights)
        }
        Command::AdmitClient { token, member, key } => identities::admit(txn, token, member, *key),
        Command::AdmitAdministrator { member, key } => identities::admit_administrator(txn, member, *key),
        Command::Heard { members, hours } => identities::heard(txn, members, *hours),
        Command::KnowNode { node, key } => identities::know_node(txn, *node, *key),
        Command::AddKey { of, key } => identities::add_key(txn, *of, *key),
        Command::AnnounceAuthority { certificate, key } => authority::announce(txn, certificate, key),
        Command::TurnAuthority => authority::turn(txn),
        Command::EndAuthority => authority::end(txn),
        Command::RevokeIdentity { member, key } => identities::revoke(txn, member, *key),
        Command::EndGrace { up_to, max_files } => namespace::end_grace(txn, *up_to, *max_files),
        Command::Relocate { pg, set_version, from, to } => groups::relocate(txn, *pg, *set_version, *from, *to),
        Command::DrainDisks { disks, drain } => wishes::drain(txn, disks, *drain),
        Command::SetMaintenance { node, on } => wishes::set_maintenance(txn, *node, *on),
        Command::SetFailureDomain { node, failure_domain } => crate::failure_domains::set(txn, *node, failure_domain),
        Command::SetBalancing(balancing) => wishes::set_balancing(txn, *balancing),
        Command::SetReplicas { name, replicas } => volumes::set_replicas(txn, name, *replicas),
        Command::RemoveDisk { disk } => nodes::remove_disk(txn, *disk),
        Command::GoOnWithout { gone } => survivor::go_on(txn, gone),
        Command::GoOnFromSaved { gone } => survivor::go_on_from_saved(txn, gone),
        Command::Recovery(step) => crate::recovery::apply(txn, step),
        Command::UseFeatures { up_to, known_by } => upgrade::raise(txn, *up_to, known_by),
        Command::OfEarlierMount(command) => {
            txn.knows_no_snapshots = true;
            dispatch(txn, command)
        }
        Command::WithinRoom(command) => {
            txn.stays_within_room = true;
            dispatch(txn, command)
        }
        Command::EndHold { volume, hold } => {
            namespace::snapshots::hold::expire(txn, *volume, *hold).map(|()| CommandReply::Done)
        }
        Command::ForgetLayers { volume } => {
            chores::forget(&mut Space::of_active(txn, *volume)?.ok_or(ErrorKind::NotFound)?)
                .map(|()| CommandReply::Done)
        }
        Command::KeepLeaver { pg, set_version } => groups::keep_leaver(txn, *pg, *set_version),
        Command::PruneAgain => chores::prune_again(txn, chores::Again::All).map(|()| CommandReply::Done),
        Command::PruneWritten => {
            chores::prune_again(txn, chores::Again::BelowWrittenFiles).map(|()| CommandReply::Done)
        }
        Command::Provision(change) => provisioning::change(txn, change),
        Command::DescribeDisk { node, disk, detected, label } => {
            provisioning::describe_disk(txn, *node, *disk, *detected, *label)
        }
        Command::CountQuota { volume, max_files } => {
            quota::count(txn, *volume, *max_files).map(|()| CommandReply::Done)
        }
        Command::Quarantine { suspect, symptom, stage } => crate::quarantine::impose(txn, *suspect, *symptom, *stage),
        Command::Release { suspect } => crate::quarantine::release(txn, *suspect),
        Command::Readmit { node } => crate::quarantine::readmit(txn, *node),
        Command::NodeStopped { node, incarnation } => nodes::down(txn, *node, *incarnation, nodes::Why::Stopped),
        Command::ExcuseLapses { node } => crate::quarantine::excuse_lapses(txn, *node),
        Command::SetQuarantine { on: true } => crate::quarantine::turn_on(txn),
        Command::SetQuarantine { on: false } => crate::quarantine::turn_off(txn),
        Command::PurgeTrash { volume, oldest, wanted_bytes } => {
            let mut space = Space::of_active(txn, *volume)?.ok_or(ErrorKind::NotFound)?;
            namespace::trash::purge(&mut space, *oldest, *wanted_bytes).map(|()| CommandReply::Done)
        }
        Command::PurgeForSpace { volume, last } => {
            let mut space = Space::of_active(txn, *volume)?.ok_or(ErrorKind::NotFound)?;
            namespace::trash::purge_for_space(&mut space, *last).map(|()| CommandReply::Done)
        }
        Command::ExpectMonitor { monitor, has_receivers } => {
            crate::upkeep::expect_monitor(txn, monitor, *has_receivers)
        }
        Command::NoteBlockedMount { host, mount_point, is_blocked } => {
            crate::upkeep::note_blocked_mount(txn, (host.clone(), mount_point.clone()), *is_blocked)
        }
        Command::ChooseLift { volume, object, generation } => {
            completions::lower_is_smaller(txn, *volume, *object, *generation)
        }
        Command::ReclaimDone { volume, object, generation } => completions::done(txn, *volume, *object, *generation),
        Command::SizeRecovered { volume, inode, generation, end_bytes } => {
            completions::size_recovered(txn, *volume, *inode, *generation, *end_bytes)
        }
    }
}
