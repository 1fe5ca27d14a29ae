//! `weft volume set --trash`, and the trash as listings describe it.

use super::Context;
use crate::sessions::Sessions;
use weft_admin::Admin;
use weft_command::{Outcome, While, units};
use weft_proto::admin::AdminRequest;
use weft_proto::provisioning::ProvisioningChange;
use weft_proto::trash::Trash;
use weft_types::map::VolumeRecord;

const LONGEST_DAYS: u64 = 366;

/// Seconds, and 0 for off.
pub fn parse(text: &str) -> Result<u64, String> {
    if ["off", "none"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        return Ok(0);
    }
    let seconds = units::parse_duration(text).map_err(|why| format!("{why}, or `off`"))?.as_secs();
    if seconds > LONGEST_DAYS * 86_400 {
        Err(format!("the trash keeps files for at most {LONGEST_DAYS}d"))
    } else {
        Ok(seconds)
    }
}

pub fn of(admin: &Admin, volume: &VolumeRecord) -> Option<Trash> {
    weft_health::deleted_files(admin, volume.id).map(|deleted| deleted.trash)
}

pub fn contents(trash: Trash) -> String {
    let files = if trash.files == 1 { "1 file".to_owned() } else { format!("{} files", trash.files) };
    format!("{files} of {}", units::bytes(trash.size_bytes))
}

pub fn describe(trash: Trash) -> String {
    match trash.keep_seconds {
        0 => "off".to_owned(),
        seconds => format!("keeps deleted files for {}; {}", units::seconds(seconds), contents(trash)),
    }
}

/// Words about the files that would leave the trash at once with this setting, if there are any.
///
/// # Errors
/// When the deleted files cannot be listed.
pub fn loss(context: Context<'_>, admin: &Admin, volume: &VolumeRecord, keep_seconds: u64) -> Outcome<Option<String>> {
    if !of(admin, volume).is_some_and(|before| before.files > 0 && keep_seconds < before.keep_seconds) {
        return Ok(None);
    }
    let mut lost = Trash::default();
    Sessions::new(context, "weft volume set")?.in_volume(&volume.name, async |opened| {
        let oldest_kept = jiff::Timestamp::now().as_second().saturating_sub_unsigned(keep_seconds);
        for file in opened.deleted_files().await.doing("list the deleted files")?.files {
            if file.is_in_trash && (keep_seconds == 0 || file.deleted.seconds <= oldest_kept) {
                (lost.files, lost.size_bytes) = (lost.files + 1, lost.size_bytes.saturating_add(file.size_bytes));
            }
        }
        Ok(())
    })?;
    Ok((lost.files > 0).then(|| format!("{} in the trash of volume {} for good", contents(lost), volume.name)))
}

/// `context` is `None` when the command goes on to other settings, which have the standard output.
///
/// # Errors
/// When the cluster is not upgraded yet.
pub fn set(
    context: Option<Context<'_>>,
    admin: &Admin,
    volume: &VolumeRecord,
    keep_seconds: u64,
    is_dry_run: bool,
) -> Outcome {
    let (name, before) = (&volume.name, of(admin, volume).unwrap_or_default());
    if !is_dry_run && of(admin, volume).is_none_or(|now| now.keep_seconds != keep_seconds) {
        let request = AdminRequest::Provision(ProvisioningChange::SetTrash { name: name.clone(), keep_seconds });
        admin.ask(request, &format!("change the trash of volume `{name}`"))?;
    }
    let is = if is_dry_run { "would be" } else { "is" };
    let text = match keep_seconds {
        0 if before.files > 0 => {
            format!("the trash of volume {name} {is} off, and {is} emptied of {}", contents(before))
        }
        0 => format!("the trash of volume {name} {is} off"),
        seconds => format!(
            "a file that is deleted in volume {name} {is} kept for {}, or until space runs short",
            units::seconds(seconds)
        ),
    };
    let Some(context) = context else {
        eprintln!("{text}");
        return Ok(());
    };
    context.audience.show(volume, |_| text)
}
