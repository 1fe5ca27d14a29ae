//! The rules that judge a host of Proxmox VE: its storage plugin, and whether Weft sees its guests. Pure.

use crate::checks::{Findings, Grade, Subject};
use crate::facts::{Facts, Plugin, ProxmoxMount};
use weft_command::shell_word;

pub(super) fn judge(facts: &Facts) -> Findings {
    let mut findings = Findings::of(facts.short_name());
    let Some(proxmox) = &facts.proxmox else { return findings };
    let checks = std::iter::once(plugin(&proxmox.plugin)).chain(proxmox.mounts.iter().map(mount));
    checks.for_each(|(grade, what)| findings.add(Subject::Proxmox, grade, what));
    findings
}

fn plugin(plugin: &Result<Plugin, String>) -> (Grade, String) {
    match plugin {
        Err(why) => (Grade::Failed, format!("the storage plugin does not load ({why}): install Weft's newest package")),
        Ok(Plugin { api, proxmox_api }) if api < proxmox_api => (
            Grade::Warning,
            format!(
                "Proxmox has storage API {proxmox_api}, and the plugin only {api}: upgrade Weft before Proxmox drops that version"
            ),
        ),
        Ok(Plugin { api, .. }) => (Grade::Ok, format!("the storage plugin loads, with storage API {api}")),
    }
}

fn mount(mount: &ProxmoxMount) -> (Grade, String) {
    let place = shell_word(mount.mount_point.as_os_str().as_encoded_bytes());
    let vms = Vec::from_iter(mount.vms.iter().map(ToString::to_string));
    if mount.is_fenced {
        let stops: String = vms.iter().map(|vm| format!("qm stop {vm}; ")).collect();
        let what =
            format!("the mount at {place} is fenced: run `{stops}weft unmount --force {place}`, and mount it again");
        return (Grade::Failed, what);
    }
    if !mount.has_guest_locks {
        let what = format!(
            "Weft does not see the guests at {place}, and guards none of their images: run `weft mount --take-over {volume} {place}` \
             with the mount's other options, and remove `no_guest_locks` from /etc/fstab if it is there",
            volume = shell_word(mount.volume.as_bytes())
        );
        return (Grade::Failed, what);
    }
    let running = if vms.is_empty() { "no VM runs from it".to_owned() } else { format!("VM {}", vms.join(", ")) };
    (Grade::Ok, format!("the mount at {place} locks the images of guests: {running}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_command::proxmox::VmId;

    #[test]
    fn a_plugin_that_is_rejected_fails_and_one_that_lags_warns() {
        let grade = |api, proxmox_api| plugin(&Ok(Plugin { api, proxmox_api })).0;
        assert_eq!([grade(11, 11), grade(15, 16)], [Grade::Ok, Grade::Warning]);
        assert_eq!(plugin(&Err("API version too old".to_owned())).0, Grade::Failed);
    }

    #[test]
    fn a_mount_that_hides_its_guests_or_is_fenced_fails() {
        let judged = |has_guest_locks, is_fenced| {
            mount(&ProxmoxMount {
                volume: "vms".to_owned(),
                mount_point: "/mnt/v m".into(),
                has_guest_locks,
                is_fenced,
                vms: vec![VmId(100)],
            })
        };
        assert_eq!([judged(true, false).0, judged(false, false).0], [Grade::Ok, Grade::Failed]);
        let (grade, what) = judged(true, true);
        assert!(grade == Grade::Failed && what.contains("`qm stop 100; weft unmount --force '/mnt/v m'`"), "{what}");
    }
}
