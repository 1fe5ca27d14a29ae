//! `weft identity`: who can speak to the cluster besides its nodes, and shutting out who may no longer.

use super::{Consent, Context, Decision, dry_run};
use crate::output::Listing;
use clap::{Args, Subcommand};
use serde::Serialize;
use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome};
use weft_proto::admin::{AdminReply, AdminRequest, DryRun, IdentitySummary};
use weft_types::KeyId;
use weft_types::access::{Access, Rights};

#[derive(Subcommand)]
pub enum IdentityCommand {
    /// List the keys of clients and administrators, and what each may use
    List,
    /// Replace the key of this machine or administrator; running mounts switch to the new key
    Renew,
    /// Permanently revoke a client or an administrator; all I/O on its mounts fails with EIO
    Revoke(RevokeArguments),
}

#[derive(Args)]
pub struct RevokeArguments {
    /// Name as `weft identity list` shows it, for example client-hv1 or just hv1; or one of its keys
    member: String,
    /// Revoke only this key; another machine may have joined under the same name
    #[arg(long)]
    key: Option<KeyId>,
    #[command(flatten)]
    consent: Consent,
}

/// # Errors
/// As the cluster says.
pub fn run(context: Context<'_>, command: &IdentityCommand) -> Outcome {
    match command {
        IdentityCommand::List => list(context),
        IdentityCommand::Renew => {
            // Not `connect`, which may speak as the node or as an added administrator.
            let own = Admin::connect_with(&crate::locate::host_identity(context.cluster)?, weft_admin::PATIENCE)?;
            let old = own.change_key()?.to_string();
            context.audience.show(&old, |old| {
                format!("this identity has a new key; an administrator can revoke the old one with `weft identity revoke {old}`")
            })
        }
        IdentityCommand::Revoke(arguments) => revoke(context, arguments),
    }
}

fn identities(admin: &Admin) -> Outcome<Vec<IdentitySummary>> {
    match admin.ask(AdminRequest::ListIdentities, "list the identities")? {
        AdminReply::Identities(identities) => Ok(identities),
        other => Err(unexpected(&other)),
    }
}

/// For programs: ids are text, as people see them.
#[derive(Serialize)]
struct Shown {
    identity: String,
    key: String,
    volumes: Rights,
    unused_hours: u64,
    hours_left: u64,
}

fn list(context: Context<'_>) -> Outcome {
    let shown = |known: IdentitySummary| Shown {
        identity: known.member,
        key: known.key.to_string(),
        volumes: known.rights,
        unused_hours: known.unheard_hours,
        hours_left: known.hours_left,
    };
    let all: Vec<Shown> = identities(&context.connect()?)?.into_iter().map(shown).collect();
    context.audience.show(&all, |all| {
        let mut table =
            Listing::new(&["identity", "key", "volumes", "last used", ">expires in"], "no identity has connected yet");
        for known in all {
            table.row([
                known.identity.clone(),
                known.key.clone(),
                volumes(&known.volumes),
                match known.unused_hours {
                    0 => "this hour".to_owned(),
                    hours if hours < 48 => format!("{hours} h ago"),
                    hours => format!("{} days ago", hours / 24),
                },
                format!("{} days", known.hours_left / 24),
            ]);
        }
        table.finish()
    })
}

/// What an identity may use, for a table.
#[must_use]
pub fn volumes(rights: &Rights) -> String {
    let Rights::Volumes(rights) = rights else { return "all".to_owned() };
    let right = |right: &weft_types::access::VolumeRight| match (right.access, right.root_squash) {
        (Access::Write, false) => right.volume.clone(),
        (Access::Read, false) => format!("{} (read)", right.volume),
        (Access::Write, true) => format!("{} (root squash)", right.volume),
        (Access::Read, true) => format!("{} (read, root squash)", right.volume),
    };
    rights.iter().map(right).collect::<Vec<_>>().join(", ")
}

fn revoke(context: Context<'_>, arguments: &RevokeArguments) -> Outcome {
    let admin = context.connect()?;
    let known = identities(&admin)?;
    let wanted = &arguments.member;
    let names = [wanted.clone(), format!("client-{wanted}"), format!("admin-{wanted}")];
    let by_name = names.iter().find(|name| known.iter().any(|known| known.member == **name));
    let by_key = || known.iter().find(|known| known.key.to_string() == *wanted && arguments.key.is_none());
    let found = by_name.map(|member| (member, arguments.key));
    let Some((member, key)) = found.or_else(|| by_key().map(|known| (&known.member, Some(known.key)))) else {
        return Err(Failure::input(format!(
            "this cluster knows no identity `{wanted}`: see `weft identity list`; nodes are removed with `weft node \
             remove`"
        )));
    };
    let keys = known.iter().filter(|known| known.member == *member).count();
    let what = match key {
        Some(key) => format!("permanently revokes key {key} of {member}"),
        None => format!("permanently revokes {member} with its {keys} keys, and fails the I/O of its mounts"),
    };
    if arguments.consent.dry_run {
        let change = DryRun::RevokeIdentity { member: member.clone(), key };
        dry_run::check(&admin, change, &format!("revoke {member}"))?;
    }
    if arguments.consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    let request = AdminRequest::RevokeIdentity { member: member.clone(), key };
    match admin.ask(request, &format!("revoke {member}"))? {
        AdminReply::Done => context.audience.show(member, |member| match key {
            Some(key) => format!("key {key} of {member} is revoked"),
            None => format!("{member} is revoked; it can join again with a token from `weft token create`"),
        }),
        other => Err(unexpected(&other)),
    }
}
