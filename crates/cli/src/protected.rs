//! Which protected VM has a file as its disk, for the commands that would take it away.

use std::path::{Path, PathBuf};
use weft_command::{Outcome, While, shell_word};
use weft_ha::record::Vm;
use weft_ha::store::{ATTRIBUTE, Record};
use weft_proto::snapshots::HA_DIRECTORY;
use weft_volume::{Error, Volume};

/// The name of a VM that needs a file at or below the path, quoted for a shell.
///
/// # Errors
/// When the cluster does not answer.
pub async fn vm_with_disk(volume: &Volume, path: &Path) -> Outcome<Option<String>> {
    let all = files_of_vms(volume).await?;
    Ok(all.into_iter().find(|(file, _)| file.starts_with(path)).map(|(_, name)| shell_word(name.as_bytes())))
}

/// The files that protected VMs need, each with the name of its VM.
///
/// # Errors
/// When the cluster does not answer.
pub async fn files_of_vms(volume: &Volume) -> Outcome<Vec<(PathBuf, String)>> {
    let find = async {
        let mut all = Vec::new();
        let mut entries = volume.list(HA_DIRECTORY).await?;
        while let Some(entry) = entries.next().await? {
            let Some(name) = entry.name().as_encoded_bytes().strip_prefix(Vm::PREFIX.as_bytes()) else { continue };
            let attributes = match volume.xattrs(Path::new(HA_DIRECTORY).join(entry.name())).await {
                Err(Error::NotFound | Error::Stale) => continue,
                read => read?,
            };
            let vm = attributes.get(ATTRIBUTE).and_then(|stored| serde_json::from_slice::<Vm>(stored).ok());
            let Some(Vm { disks, footprint, .. }) = vm else { continue };
            let files = disks.into_iter().map(PathBuf::from).chain(footprint.bases).chain(footprint.files.into_keys());
            all.extend(files.map(|file| (file, String::from_utf8_lossy(name).into_owned())));
        }
        Ok(all)
    };
    match find.await {
        Err(Error::NotFound | Error::NotDirectory) => Ok(Vec::new()),
        found => found.doing("read the protected VMs"),
    }
}
