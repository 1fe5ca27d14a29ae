//! Sharing a log with boxes of earlier releases (design 3.1).
//!
//! Responsible for: which protocol the log is in, and what may be proposed. Guarantees: every box can read what [`for_every_box`] lets through.
//! Must not know: which box has which release (`crate::leader`).

use crate::command::Command;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::view::{StateError, View};
use weft_proto::admin::TokenRole;
use weft_proto::control::SetChange;
use weft_proto::events::mutation_without_kind;
use weft_proto::{Protocol, protocol4};
use weft_types::access::Rights;
use weft_types::{ErrorKind, FeatureLevel};

/// The second command of a new cluster. Every leader of protocol 5 has begun with it, so it tells their logs from those of protocol 4.
pub const BEGIN_PROTOCOL_5: Command = Command::EndGrace { up_to: 0, max_files: 0 };

/// A log of protocol 4 becomes one of protocol 5 when its feature level first rises.
///
/// # Errors
/// When the state cannot be read.
pub fn protocol(view: &dyn View) -> Result<Protocol, StateError> {
    let has_begun = feature_level(view)? > FeatureLevel(0) || view.get(keys::LAST_UNNAMED)?.is_some();
    Ok(if has_begun { Protocol::V5 } else { Protocol::V4 })
}

/// Whether a command has to do exactly what a box of protocol 4 does with it.
pub(crate) fn acts_as_protocol_4(view: &dyn View) -> Result<bool, StateError> {
    Ok(protocol(view)? == Protocol::V4 && !planted(Mutant::NewEffectsAtOnce))
}

/// The command as it may stand in the log now.
///
/// # Errors
/// The refusal for whoever asked, when some box may not know it.
pub fn for_every_box(view: &dyn View, command: Command) -> Result<Command, ErrorKind> {
    if planted(Mutant::NewCommandsAtOnce) {
        return Ok(command);
    }
    let unreadable = |error: StateError| error.refusal();
    let used = feature_level(view).map_err(unreadable)?;
    let command = if used < FeatureLevel::TYPED_EVENTS { without_event_kind(command) } else { command };
    if command.needs() > used {
        return Err(ErrorKind::NotSupported);
    }
    match protocol(view).map_err(unreadable)? {
        Protocol::V4 => in_protocol_4(command).ok_or_else(protocol4::upgrade_first),
        Protocol::V5 => Ok(command),
    }
}

/// An event is recorded during an upgrade too, with its text alone.
fn without_event_kind(command: Command) -> Command {
    let within = |command: Box<Command>| Box::new(without_event_kind(*command));
    match command {
        Command::Event { node, what, .. } => Command::Note { node, what },
        Command::Mutate { session, request, low_water, volume, mutation } => {
            let mutation = mutation_without_kind(&mutation).unwrap_or(mutation);
            Command::Mutate { session, request, low_water, volume, mutation }
        }
        Command::By { who, command } => Command::By { who, command: within(command) },
        Command::OfEarlierMount(command) => Command::OfEarlierMount(within(command)),
        Command::WithinRoom(command) => Command::WithinRoom(within(command)),
        other => other,
    }
}

fn in_protocol_4(command: Command) -> Option<Command> {
    match command {
        Command::By { command, .. } => in_protocol_4(*command),
        Command::CreateClientToken { id, hash, name, expires_at_seconds, rights: Rights::Everything } => {
            Some(Command::CreateToken { id, hash, role: TokenRole::Client, name, expires_at_seconds })
        }
        // Its key is written down when it is first heard under protocol 5.
        Command::AdmitClient { token, .. } => Some(Command::ConsumeToken { token, role: TokenRole::Client }),
        Command::ChangeSet(request) if matches!(request.change, SetChange::Recovered { .. }) => None,
        // The leader proposes it when every box has said that it knows it.
        Command::UseFeatures { .. } => Some(command),
        Command::Bootstrap { .. }
        | Command::JoinNode { .. }
        | Command::ConsumeToken { .. }
        | Command::CreateToken { .. }
        | Command::RevokeToken { .. }
        | Command::SetVoters { .. }
        | Command::RegisterNode(_)
        | Command::SurrenderLease { .. }
        | Command::NodeDead { .. }
        | Command::RemoveNode { .. }
        | Command::AddDisk { .. }
        | Command::DiskFailed { .. }
        | Command::ChangeSet(_)
        | Command::MovePrimary { .. }
        | Command::CompleteMove { .. }
        | Command::ReplaceMember { .. }
        | Command::ElectLossy { .. }
        | Command::ForceStale { .. }
        | Command::CreateVolume { .. }
        | Command::DeleteVolume { .. }
        | Command::PurgeVolume { .. }
        | Command::OpenSession { .. }
        | Command::StrikeSession { .. }
        | Command::FenceComplete { .. }
        | Command::CloseSession { .. }
        | Command::Mutate { .. }
        | Command::ReclaimDone { .. }
        | Command::SizeRecovered { .. }
        | Command::Note { .. }
        | Command::Nothing => Some(command),
        _ => None,
    }
}
