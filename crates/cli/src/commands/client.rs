//! `weft client`: sessions of mounts.

use super::{Consent, Context, Decision, secret};
use crate::output::Listing;
use clap::{Args, Subcommand};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use weft_admin::{Admin, identity, unexpected};
use weft_command::{Failure, Outcome, address};
use weft_proto::admin::{AdminReply, AdminRequest, SessionSummary};
use weft_types::{SessionId, SessionKind};

#[derive(Subcommand)]
pub enum ClientCommand {
    /// Make this machine a client of a cluster
    Join(JoinArguments),
    /// List the sessions of mounts and image commands
    List,
    /// Evict a session: its locks are released, and all I/O on its mount fails with EIO
    Evict(EvictArguments),
}

#[derive(Args)]
pub struct JoinArguments {
    /// From `weft token create --role client`: the token, or @FILE to read it from a file, or - from standard input
    token: String,
    /// Directory for the identity
    #[arg(long, default_value = "/etc/weft")]
    dir: PathBuf,
    /// Local address to connect from
    #[arg(long, value_parser = address::ip)]
    bind: Option<IpAddr>,
}

#[derive(Args)]
pub struct EvictArguments {
    /// Number of the session, from `weft client list`
    session: u64,
    #[command(flatten)]
    consent: Consent,
}

/// # Errors
/// As the cluster says.
pub fn run(context: Context<'_>, command: &ClientCommand) -> Outcome {
    match command {
        ClientCommand::Join(arguments) => {
            let token = secret::token(&arguments.token)?;
            if !identity::has_identity(&arguments.dir) {
                weft_node::preflight::check_writable(&arguments.dir)
                    .map_err(|why| Failure::input(format!("could not join: {why}; the token is not used up")))?;
            }
            // An identity that was revoked gets no answer, and has to be removed first.
            let has_joined =
                weft_client::Identity::load(&arguments.dir).is_ok_and(|there| {
                    identity::has_client_role(&there) && secret::is_of_same_cluster(&token, &there.credentials)
                }) && crate::locate::connect_with(&arguments.dir).and_then(|admin| admin.volumes()).is_ok();
            if !has_joined {
                identity::join_as_client(&token, &arguments.dir, arguments.bind)?;
                crate::version::advise_package();
            }
            context.note_change(!has_joined);
            let dir = arguments.dir.display().to_string();
            context.audience.show(&serde_json::json!({ "dir": dir }), |_| {
                format!("joined; `weft --cluster {dir} mount VOLUME DIR` mounts a volume")
            })
        }
        ClientCommand::List => list(context, &context.connect()?),
        ClientCommand::Evict(arguments) => evict(context, &context.connect()?, arguments),
    }
}

fn sessions(admin: &Admin) -> Outcome<Vec<SessionSummary>> {
    match admin.ask(AdminRequest::ListSessions, "list the sessions")? {
        AdminReply::Sessions(sessions) => Ok(sessions),
        other => Err(unexpected(&other)),
    }
}

fn list(context: Context<'_>, admin: &Admin) -> Outcome {
    let names: BTreeMap<_, _> = admin.volumes()?.into_iter().map(|v| (v.record.id, v.record.name)).collect();
    context.audience.show(&sessions(admin)?, |sessions| {
        let mut table = Listing::new(&[">session", "host", "volume", "mounted at", "state"], "no clients");
        let (gateways, mounts): (Vec<_>, Vec<_>) =
            sessions.iter().partition(|session| SessionKind::is_of_gateway(&session.mount_point));
        for session in mounts {
            table.row([
                session.session.to_string(),
                session.host.clone(),
                names.get(&session.volume).cloned().unwrap_or_else(|| session.volume.to_string()),
                session.mount_point.clone(),
                state(session),
            ]);
        }
        if gateways.is_empty() {
            return table.finish();
        }
        let mut more = Listing::new(&[">session", "gateway", "volume", "service", "state"], "");
        for session in gateways {
            let service =
                if let SessionKind::Service(name) = SessionKind::of(&session.mount_point) { name } else { "" };
            let volume = names.get(&session.volume).cloned().unwrap_or_else(|| session.volume.to_string());
            more.row([session.session.to_string(), session.host.clone(), volume, service.to_owned(), state(session)]);
        }
        format!("{}\n\n{}", table.finish(), more.finish())
    })
}

fn state(session: &SessionSummary) -> String {
    match session.silent_ms {
        _ if session.struck => "fenced".to_owned(),
        Some(silent_ms) => format!("silent for {} s", silent_ms / 1000),
        None => "live".to_owned(),
    }
}

fn evict(context: Context<'_>, admin: &Admin, arguments: &EvictArguments) -> Outcome {
    let session = SessionId(arguments.session);
    let Some(found) = sessions(admin)?.into_iter().find(|s| s.session == session) else {
        return Err(Failure::input(format!("there is no session {session}: see `weft client list`")));
    };
    let what = format!("fences session {session} of {} at {}, which fails its I/O", found.host, found.mount_point);
    if arguments.consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    match admin.ask(AdminRequest::EvictSession { session }, &format!("evict session {session}"))? {
        AdminReply::Done => context.audience.show(&found, |f| format!("session {} of {} is fenced", f.session, f.host)),
        other => Err(unexpected(&other)),
    }
}
