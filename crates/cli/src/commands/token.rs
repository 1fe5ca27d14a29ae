//! `weft token`: one-time permissions to join the cluster.

use super::{Context, identity};
use crate::output::Listing;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use std::time::Duration;
use weft_admin::{JoinToken, unexpected};
use weft_command::{Failure, Outcome, check_name, units};
use weft_proto::admin::{AdminReply, AdminRequest, TokenRole};
use weft_types::access::{Access, Rights, VolumeRight};

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Create a token with which one node or client may join, once
    Create(CreateArguments),
    /// List the tokens
    List,
    /// Revoke a token
    Revoke {
        /// Id of the token, from `weft token list`, or the token itself
        id: String,
    },
}

#[derive(Args)]
pub struct CreateArguments {
    /// Whether the token is for a node or a client
    #[arg(long, value_enum)]
    role: Role,
    /// Name of the machine that will join; a client gets this name regardless of its host name
    #[arg(long)]
    name: String,
    /// A volume that the client may use; may be repeated. VOLUME:ro allows only reading, VOLUME:root_squash maps root
    /// to an unprivileged user, VOLUME:ro,root_squash does both [default: all volumes]
    #[arg(long, value_name = "VOLUME", value_parser = volume_right)]
    volume: Vec<VolumeRight>,
    /// How long the token is valid
    #[arg(long, default_value = "1h", value_parser = units::parse_duration)]
    valid: Duration,
}

fn volume_right(text: &str) -> Result<VolumeRight, String> {
    let (volume, options) = text.split_once(':').unwrap_or((text, "rw"));
    check_name("volume", volume).map_err(|error| error.to_string())?;
    let mut right = VolumeRight { volume: volume.to_owned(), access: Access::Write, root_squash: false };
    for option in options.split(',') {
        match option {
            "rw" => right.access = Access::Write,
            "ro" => right.access = Access::Read,
            "root_squash" => right.root_squash = true,
            other => return Err(format!("`{other}` is none of ro, rw and root_squash")),
        }
    }
    Ok(right)
}

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    Node,
    Client,
}

#[derive(Serialize)]
struct Created {
    id: String,
    token: String,
}

/// # Errors
/// As the cluster says.
pub fn run(context: Context<'_>, command: &TokenCommand) -> Outcome {
    match command {
        TokenCommand::Create(arguments) => {
            if matches!(arguments.role, Role::Node) && !arguments.volume.is_empty() {
                return Err(Failure::input("a node holds data of all volumes: --volume is for the tokens of clients"));
            }
            check_name(if matches!(arguments.role, Role::Node) { "node" } else { "client" }, &arguments.name)?;
            let admin = context.connect()?;
            let role = match arguments.role {
                Role::Node => TokenRole::Node,
                Role::Client => TokenRole::Client,
            };
            let JoinToken { id, text } = if arguments.volume.is_empty() {
                admin.create_token(role, &arguments.name, arguments.valid)?
            } else {
                admin.create_client_token(
                    &arguments.name,
                    Rights::Volumes(arguments.volume.clone()),
                    arguments.valid,
                )?
            };
            context.audience.show(&Created { id, token: text }, |created| created.token.clone())
        }
        TokenCommand::List => list(context),
        TokenCommand::Revoke { id } => {
            let id =
                &id.parse().map_or_else(|_| id.clone(), |token: weft_transport::token::Token| token.id.to_string());
            let admin = context.connect()?;
            match admin.ask(AdminRequest::RevokeToken { id: id.clone() }, &format!("revoke token `{id}`"))? {
                AdminReply::Done => context.audience.show(id, |id| format!("token {id} is revoked")),
                other => Err(unexpected(&other)),
            }
        }
    }
}

fn list(context: Context<'_>) -> Outcome {
    let admin = context.connect()?;
    let AdminReply::Tokens(tokens) = admin.ask(AdminRequest::ListTokens, "list the tokens")? else {
        return Err(Failure::failed("the cluster gave no list of tokens: use the same version of weft"));
    };
    context.audience.show(&tokens, |tokens| {
        let mut table = Listing::new(&["token", "role", "for", "volumes", "expires (UTC)", "used"], "no tokens");
        for token in tokens {
            table.row([
                token.id.clone(),
                if token.role == TokenRole::Node { "node" } else { "client" }.to_owned(),
                token.name.clone(),
                if token.role == TokenRole::Node { "-".to_owned() } else { identity::volumes(&token.rights) },
                units::utc(token.expires_at_seconds),
                if token.used { "yes" } else { "no" }.to_owned(),
            ]);
        }
        table.finish()
    })
}
