//! Which protected VM has a file as its disk, for the commands that would take it away.

use std::path::Path;
use weft_command::{Outcome, While, shell_word};
use weft_ha::record::Vm;
use weft_ha::store::{ATTRIBUTE, Record};
use weft_proto::snapshots::HA_DIRECTORY;
use weft_volume::{Error, Volume};

/// The name of a VM with a writable disk at or below the path, quoted for a shell.
///
/// # Errors
/// When the cluster does not answer.
pub async fn vm_with_disk(volume: &Volume, path: &Path) -> Outcome<Option<String>> {
    let find = async {
        let mut entries = volume.list(HA_DIRECTORY).await?;
        while let Some(entry) = entries.next().await? {
            let Some(name) = entry.name().as_encoded_bytes().strip_prefix(Vm::PREFIX.as_bytes()) else { continue };
            let attributes = match volume.xattrs(Path::new(HA_DIRECTORY).join(entry.name())).await {
                Err(Error::NotFound | Error::Stale) => continue,
                read => read?,
            };
            let vm = attributes.get(ATTRIBUTE).and_then(|stored| serde_json::from_slice::<Vm>(stored).ok());
            if vm.is_some_and(|vm| vm.disks.iter().any(|disk| Path::new(disk).starts_with(path))) {
                return Ok(Some(shell_word(name)));
            }
        }
        Ok(None)
    };
    match find.await {
        Err(Error::NotFound | Error::NotDirectory) => Ok(None),
        found => found.doing("read the protected VMs"),
    }
}
