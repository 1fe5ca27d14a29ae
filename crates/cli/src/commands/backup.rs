//! `weft cluster backup`: the metadata in a file, for `weft cluster recover --backup`.
//!
//! Guarantees: the file is whole, durable and for its owner only, or what was there before it.

use super::Context;
use clap::Args;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::PathBuf;
use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome, units};
use weft_local::files::Readers;
use weft_proto::admin::{AdminReply, AdminRequest};

/// The cluster makes a new snapshot every ten thousand changes.
const ATTEMPTS: u32 = 5;

#[derive(Args)]
pub struct BackupArguments {
    /// File to write; an earlier backup is replaced
    file: PathBuf,
}

/// # Errors
/// When the cluster does not answer, or the file cannot be written.
pub fn run(context: Context<'_>, arguments: &BackupArguments) -> Outcome {
    let path = &arguments.file;
    crate::replaced::check(path, "backup of metadata", weft_image::is_metadata_backup)?;
    crate::replaced::refuse_on_a_volume(path)?;
    let admin = context.connect()?;
    let mut failed = None;
    let saved = weft_local::files::replace_with(path, Readers::OwnerOnly, |file| {
        save(&admin, file).map_err(|error| {
            let shown = io::Error::other(error.to_string());
            failed = Some(error);
            shown
        })
    });
    if let Some(failed) = failed {
        return Err(failed);
    }
    saved.map_err(|error| Failure::failed(format!("could not write {}: {error}", path.display())))?;

    let bytes = std::fs::metadata(path).map_or(0, |file| file.len());
    context.audience.show(&bytes, |bytes| {
        format!(
            "saved {} of metadata to {}. The file contains the key of the cluster's certificate authority: keep it \
             secret, and store each node's `identity` directory and node.toml with it",
            units::bytes(*bytes),
            path.display()
        )
    })
}

fn save(admin: &Admin, file: &mut File) -> Outcome {
    let mut attempt = 1;
    loop {
        file.rewind().and_then(|()| file.set_len(0)).map_err(unwritable)?;
        let mut begun = false;
        match save_one(admin, file, &mut begun) {
            Ok(()) => break,
            // Another snapshot has taken the place of this one, or another leader has another one.
            Err(_) if begun && attempt < ATTEMPTS => attempt += 1,
            Err(error) => return Err(error),
        }
    }
    file.rewind().map_err(unwritable)?;
    weft_node::check_saved(file).map_err(|why| Failure::failed(format!("the saved metadata are incomplete: {why}")))
}

fn save_one(admin: &Admin, file: &mut File, begun: &mut bool) -> Outcome {
    let (mut snapshot, mut offset) = (None, 0);
    loop {
        let reply = admin.ask(AdminRequest::SaveMetadata { snapshot, offset }, "save the metadata")?;
        let AdminReply::Saved { snapshot: name, total_bytes, bytes } = reply else { return Err(unexpected(&reply)) };
        *begun = true;
        if bytes.is_empty() {
            return Err(Failure::failed("the metadata ended too early".to_owned()));
        }
        file.write_all(&bytes).map_err(unwritable)?;
        offset += bytes.len() as u64;
        if offset >= total_bytes {
            return Ok(());
        }
        snapshot = Some(name);
    }
}

fn unwritable(error: io::Error) -> Failure {
    Failure::failed(format!("could not write the file: {error}; an earlier backup of that name is unchanged"))
}
