//! The findings about images that two hosts write at once, and about those that a guest writes and no backup covers.

use crate::backups::Backups;
use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use std::collections::BTreeSet;
use std::path::Path;
use weft_command::shell_word;
use weft_meta::writers::SHARED_ATTRIBUTE;
use weft_proto::admin::ContestedImage;

/// A new VM gets its schedule a while after its first start, and `qemu-img` locks a file as a guest does.
const SET_UP_SECONDS: i64 = 3600;

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    let Some(hosts) = &observed.hosts else { return Vec::new() };
    let written: BTreeSet<&String> = hosts.images.values().flatten().chain(&hosts.unlocked_images).collect();
    let uncovered = observed.backups.iter().flat_map(|backups| without_backup(backups, &written));
    hosts.contested.iter().filter_map(|image| contested(observed, image)).chain(uncovered).collect()
}

fn contested(observed: &Observation, image: &ContestedImage) -> Option<Finding> {
    let volume = observed.status.map.volumes.iter().find(|volume| volume.id == image.volume)?;
    let name = format!("{}/{}", volume.name, String::from_utf8_lossy(&image.path).replace(char::is_control, "?"));
    let mounts = observed.mounts.iter().filter(|mount| image.sessions.contains(&mount.session));
    let hosts = mounts.map(|mount| mount.host.as_str()).collect::<Vec<_>>();
    let what = format!(
        "{} both keep writing {name}, which corrupts the file system in it: stop one of the guests now; if they share the disk on \
         purpose, run `setfattr -n {SHARED_ATTRIBUTE}` on the file",
        hosts.join(" and ")
    );
    Some(Finding::new(Severity::Problem, format!("writers of {name}"), what).on(&hosts.join(", ")).at(&name))
}

/// A cluster without any schedule is backed up by other means, or not at all on purpose.
fn without_backup(backups: &Backups, written: &BTreeSet<&String>) -> Vec<Finding> {
    let scheduled: Vec<_> = backups.backups.iter().filter(|backup| backup.every_seconds.is_some()).collect();
    let Some(repository) = scheduled.first().map(|backup| &backup.repository) else { return Vec::new() };
    // A volume that could not be read has a finding of its own.
    let unknown = backups.unknown.iter().map(|(volume, _)| volume);
    let covered: Vec<&String> =
        scheduled.iter().map(|backup| &backup.of).chain(&backups.waived).chain(unknown).collect();
    let is_uncovered =
        |image: &&&String| image.contains('/') && !covered.iter().any(|of| Path::new(image).starts_with(of));
    let finding = |image: &&String| {
        let word = shell_word(image.as_bytes());
        let what = format!(
            "a guest writes {image}, which is in no backup: run `weft backup schedule {repository} {word}` for it or its \
             directory, or `weft backup waive {word}`"
        );
        let finding = Finding::new(Severity::Warning, format!("no backup of {image}"), what).at(image);
        Finding { passes_within_seconds: SET_UP_SECONDS, ..finding }
    };
    written.iter().filter(is_uncovered).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::BackupState;

    #[test]
    fn an_image_is_named_unless_a_schedule_covers_it_or_it_is_waived() {
        let backup = |of: &str, every_seconds| BackupState {
            of: of.to_owned(),
            repository: "far".to_owned(),
            every_seconds,
            age_seconds: None,
            verified_age_seconds: None,
            trouble: None,
        };
        let images = ["vms/db/a.raw", "vms/db2/a.raw", "vms/test/a.raw", "fast/db/a.raw"].map(str::to_owned);
        let named = |backups: Vec<BackupState>| {
            let backups = Backups { backups, waived: vec!["vms/test".to_owned()], ..Backups::default() };
            without_backup(&backups, &images.iter().collect()).into_iter().filter_map(|it| it.path).collect::<Vec<_>>()
        };
        assert!(named(vec![backup("vms/db", None)]).is_empty());
        assert_eq!(named(vec![backup("vms/db", Some(60)), backup("fast", None)]), ["fast/db/a.raw", "vms/db2/a.raw"]);
    }
}
