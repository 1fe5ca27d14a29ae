//! The trash of each volume, and the findings about images that were deleted under a running guest.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use std::collections::BTreeMap;
use weft_admin::Admin;
use weft_command::shell_word;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_proto::trash::{DeletedFile, DeletedFiles, FormerPlace, WantedFiles};
use weft_types::VolumeId;

/// The volume's trash, and its deleted files that guests use. `None` from a cluster of an earlier release, or without a leader.
#[must_use]
pub fn deleted_files(admin: &Admin, volume: VolumeId) -> Option<DeletedFiles> {
    let request = ControlRequest::Query { volume, query: Query::Deleted(WantedFiles::InUse) };
    let ControlReply::Namespace(reply) = admin.control(request, "list the deleted files").ok()? else { return None };
    if let Ok(NamespaceReply::Deleted(deleted)) = *reply { Some(deleted) } else { None }
}

pub(crate) fn findings(observed: &Observation, all: &BTreeMap<VolumeId, DeletedFiles>) -> Vec<Finding> {
    let finding = |volume: &str, file: &DeletedFile| {
        let FormerPlace::Path { directories, name } = &file.place else { return None };
        let names = [volume.as_bytes()].into_iter().chain(directories.iter().map(|it| &it.name[..])).chain([&name[..]]);
        let image = shell_word(&names.collect::<Vec<_>>().join(&b'/'));
        let host = observed
            .mounts
            .iter()
            .find(|mount| Some(mount.session) == file.guest)
            .map_or("some host", |mount| &mount.host);
        let fate = if file.is_in_trash { "could not start with it again" } else { "loses it for good when it stops" };
        let what = format!(
            "{image} was deleted or replaced while a guest on {host} uses it, and that guest {fate}: run `weft image undelete {image}`"
        );
        Some(
            Finding::new(Severity::Warning, format!("deleted image {volume} {}", file.inode), what).on(host).at(volume),
        )
    };
    let volumes = observed.status.map.volumes.iter().filter_map(|volume| Some((&volume.name, all.get(&volume.id)?)));
    volumes.flat_map(|(name, deleted)| deleted.files.iter().filter_map(|file| finding(name, file))).collect()
}
