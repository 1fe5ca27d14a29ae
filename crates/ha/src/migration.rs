//! What would make libvirt refuse to migrate a guest of this host. Such a VM is shut down when its host reboots.

use crate::definition::{attribute_of, child};
use crate::libvirt;
use roxmltree::Node;
use std::fs;
use std::path::Path;

/// With a directory for each domain.
const KEPT_BY_LIBVIRT: [(&str, &str); 2] = [
    ("snapshot", "libvirt has snapshots of it: drop them with `virsh snapshot-delete --metadata`"),
    ("checkpoint", "libvirt has checkpoints of it: drop them with `virsh checkpoint-delete --metadata`"),
];
pub(crate) const NO_SSH_KEY: &str =
    "root has no ssh key on its host: create one for the other hosts, or set WEFT_HA_LEAVE in /etc/default/weft-ha";

/// What the domain's XML shows of that.
pub(crate) fn obstacle_in(domain: Node<'_, '_>) -> Option<&'static str> {
    domain.descendants().find_map(|node| match (node.parent_element()?.tag_name().name(), node.tag_name().name()) {
        ("disk", "transient") => Some("it has a <transient/> disk"),
        ("devices", "filesystem") if attribute_of(node, "driver", "type") != Some("virtiofs") => {
            Some("it shares a directory with its host")
        }
        ("graphics", "gl") if node.attribute("enable") == Some("yes") => Some("it uses OpenGL of its host"),
        ("devices", "shmem") if node.attribute("role") != Some("master") => Some("it shares memory with its host"),
        ("cpu", "feature") if node.attribute("name") == Some("invtsc") => {
            let timers = child(domain, "clock").into_iter().flat_map(|clock| clock.children());
            let has_frequency = timers.filter_map(|timer| timer.attribute("frequency")).next().is_some();
            (!has_frequency && node.attribute("policy") == Some("require"))
                .then_some("its processor has invtsc: give its tsc timer a frequency")
        }
        _ => None,
    })
}

/// To follow "could not migrate, because".
pub(crate) fn obstacle(name: &str, definition: &crate::definition::Definition) -> Option<&'static str> {
    let has_any = |kind: &str| {
        fs::read_dir(Path::new("/var/lib/libvirt/qemu").join(kind).join(name)).is_ok_and(|mut all| all.next().is_some())
    };
    let of_tpm = || {
        (definition.has_tpm() && !libvirt::knows_shared_filesystems())
            .then_some("libvirt does not know that its TPM is on shared storage: set `shared_filesystems` in qemu.conf")
    };
    definition.unmovable.or(KEPT_BY_LIBVIRT.iter().find(|(kind, _)| has_any(kind)).map(|(_, why)| *why)).or_else(of_tpm)
}

/// Whether `weft ha leave` certainly cannot log in anywhere.
pub(crate) fn lacks_ssh_key() -> bool {
    let has_line = |file: &Path, word: &str| {
        let text = fs::read_to_string(file).unwrap_or_default();
        text.lines().any(|line| line.contains(word) && !line.trim_start().starts_with('#'))
    };
    let files = |directory: &str| fs::read_dir(directory).into_iter().flatten().flatten();
    let mut settings = files("/etc/ssh/ssh_config.d").map(|file| file.path());
    !(files("/root/.ssh").any(|file| file.file_name().as_encoded_bytes().starts_with(b"id_"))
        || has_line(Path::new("/etc/default/weft-ha"), "--uri")
        || ["/root/.ssh/config", "/etc/ssh/ssh_config"].iter().any(|file| has_line(Path::new(file), "Identity"))
        || settings.any(|file| has_line(&file, "Identity")))
}
