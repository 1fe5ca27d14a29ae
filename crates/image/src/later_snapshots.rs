//! Finds a snapshot of VMware or Hyper-V beside a disk. The disk itself then has only the data from before that snapshot.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A sparse VMDK has its descriptor behind its header.
const DESCRIPTOR_BYTES: u64 = 64 << 10;

/// `NAME` of `NAME-000001`.
fn without_number(stem: &str) -> Option<&str> {
    let (name, number) = stem.rsplit_once('-')?;
    (number.len() == 6 && number.bytes().all(|byte| byte.is_ascii_digit())).then_some(name)
}

/// The numbers of snapshots do not show their order, so only a descriptor tells that one lies on another.
fn names_as_parent(snapshot: &Path, parent: &str) -> bool {
    let mut head = Vec::new();
    let is_read = snapshot.is_file()
        && File::open(snapshot).and_then(|file| file.take(DESCRIPTOR_BYTES).read_to_end(&mut head)).is_ok();
    let is_hint =
        |line: &str| line.starts_with("parentFileNameHint") && line.trim_end().ends_with(&format!("{parent}\""));
    is_read && String::from_utf8_lossy(&head).lines().any(is_hint)
}

/// The name of a file in the same directory that has newer data of this disk.
#[must_use]
pub fn later_snapshot(disk: &Path) -> Option<String> {
    let remote = crate::stream::Remote::of(disk);
    let own = remote.as_ref().map_or(disk, |remote| remote.path()).file_name()?.to_str()?;
    let (stem, ending) = own.rsplit_once('.')?;
    if !["vmdk", "vhdx", "vhd"].contains(&ending.to_ascii_lowercase().as_str()) {
        return None;
    }
    let directory = disk.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_later = |name: &String| {
        let Some((other, other_ending)) = name.rsplit_once('.') else { return false };
        match (ending.to_ascii_lowercase().as_str(), other_ending.to_ascii_lowercase().as_str()) {
            ("vmdk", "vmdk") if without_number(stem).is_some() => {
                without_number(other) == without_number(stem) && names_as_parent(&directory.join(name), own)
            }
            ("vmdk", "vmdk") => without_number(other) == Some(stem.trim_end_matches("-flat")),
            // NAME_GUID.avhdx
            ("vhdx", "avhdx") | ("vhd", "avhd") => other.rsplit_once('_').is_some_and(|(name, _)| name == stem),
            _ => false,
        }
    };
    if let Some(remote) = &remote {
        return remote.neighbours().ok()?.into_iter().filter(is_later).max();
    }
    let names = directory.read_dir().ok()?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(is_later).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_a_later_snapshot_unless_it_is_the_top_of_its_chain() {
        let directory = tempfile::tempdir().unwrap();
        let files = [
            ("web.vmdk", "", Some("web-000002.vmdk")),
            ("web-flat.vmdk", "", Some("web-000002.vmdk")),
            ("web-000002.vmdk", "web.vmdk", Some("web-000001.vmdk")),
            ("web-000001.vmdk", "web-000002.vmdk", None),
            ("web_1.vmdk", "", None),
            ("dc.vhdx", "", Some("dc_6F1A-77.avhdx")),
            ("dc_6F1A-77.avhdx", "", None),
            ("d.vhdx", "", None),
        ];
        for (name, parent, _) in files {
            std::fs::write(directory.path().join(name), format!("CID=1\nparentFileNameHint=\"{parent}\"\r\n")).unwrap();
        }
        for (name, _, later) in files {
            assert_eq!(later_snapshot(&directory.path().join(name)).as_deref(), later, "{name}");
        }
    }
}
