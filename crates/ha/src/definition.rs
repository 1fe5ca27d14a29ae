//! What a libvirt domain's XML says about its disks, memory and network, and whether Weft's fence covers all that the guest writes.
//!
//! Guarantees: no path within a Weft mount is looked at, because that would wait for storage.

use crate::drift::Digest;
use crate::drives::{self, Disk};
use crate::layout::Layout;
use crate::mutants::{Mutant, planted};
use crate::needs::{self, Need};
use crate::paths::MOST_LINKS;
use crate::record::{Footprint, Memory};
use crate::whereabouts::Live;
use roxmltree::Node;
use std::path::{Component, Path, PathBuf};
use weft_command::mount_status::MountStatus;
use weft_proto::pins::PinKind;

/// Where libvirt keeps the state of emulated TPMs.
const TPM_STATE: &str = "/var/lib/libvirt/swtpm";
/// Between the name of a transient disk and that of the domain, in the name of its overlay.
const TRANSIENT: &str = ".TRANSIENT-";

#[derive(Clone, Default, Debug)]
pub struct Definition {
    pub memory: Memory,
    pub digest: Digest,
    /// As in [`crate::edits::Edits`].
    pub print: u32,
    /// The settings that `digest` leaves out although a person has chosen them.
    pub annotations: String,
    pub uuid: Option<String>,
    /// Otherwise libvirt has left out block jobs, and the files that it finds in the headers of images.
    pub(crate) is_of_running_guest: bool,
    /// libvirt would create its UEFI variables in a local directory at the first start.
    pub lacks_nvram: bool,
    pub(crate) unmovable: Option<&'static str>,
    disks: Vec<Disk>,
    pub(crate) needs: Vec<Need>,
    /// `virsh undefine` would delete the state of its TPM.
    pub has_volatile_tpm: bool,
    /// Those disks that may have backing files.
    pub qcow2_disks: Vec<PathBuf>,
    tpm_state: Option<PathBuf>,
    transient_disks: Vec<PathBuf>,
    /// Only a running domain has them.
    pub taps: Vec<String>,
    /// QEMU locks them.
    writable_disks: Vec<PathBuf>,
    /// Other files and directories that the guest changes, each with what it is.
    state: Vec<(&'static str, PathBuf)>,
    read_only_disks: Vec<PathBuf>,
    /// libvirt lists them only while the domain runs.
    pub backing_files: Vec<PathBuf>,
    /// Why it can be protected on no host.
    refusal: Option<String>,
}

/// The mount that has a domain's disks, and their sorted paths within the volume.
#[derive(Debug)]
pub struct Placed<'m> {
    pub mount: &'m MountStatus,
    pub disks: Vec<String>,
}

pub(crate) fn child<'a, 'i>(node: Node<'a, 'i>, name: &str) -> Option<Node<'a, 'i>> {
    node.children().find(|child| child.has_tag_name(name))
}

pub(crate) fn attribute_of<'a>(node: Node<'a, '_>, element: &str, name: &str) -> Option<&'a str> {
    child(node, element)?.attribute(name)
}

impl Definition {
    /// # Errors
    /// When it is no XML.
    pub fn parse(xml: &str) -> Result<Self, String> {
        Ok(Self::of(crate::xml::parse(xml)?.root_element()))
    }

    pub(crate) fn of(domain: Node<'_, '_>) -> Self {
        let (memory, digest, needs) = (crate::memory::of_domain(domain), Digest::of(domain), needs::of(domain));
        let mut definition = Self {
            memory,
            digest,
            needs,
            print: crate::drift::print_of(domain),
            annotations: crate::drift::annotations_of(domain),
            uuid: child(domain, "uuid").and_then(|uuid| uuid.text()).map(str::to_owned),
            is_of_running_guest: domain.has_attribute("id"),
            unmovable: crate::migration::obstacle_in(domain),
            disks: drives::elements(domain).map(Disk::of).collect(),
            ..Self::default()
        };
        if let Some(os) = child(domain, "os") {
            definition.add_firmware(os);
        }
        for device in child(domain, "devices").iter().flat_map(Node::children) {
            definition.add(device);
        }
        let of_qemu = domain
            .descendants()
            .filter(|node| node.tag_name().namespace().is_some_and(|space| space.contains("/domain/qemu/")));
        if of_qemu
            .flat_map(|node| node.attributes())
            .any(|it| it.value().contains("locking") || it.value().contains("share-rw"))
        {
            definition.refuse("its QEMU options change image locking: remove them");
        }
        definition
    }

    /// The files and directories that the guest changes, its disks first, each with what it is.
    ///
    /// # Errors
    /// When it also writes to something that is no file.
    pub(crate) fn written(&self) -> Result<impl Iterator<Item = (&'static str, &Path)>, String> {
        let disks = self.writable_disks.iter().map(|disk| ("disk", disk.as_path()));
        let all = disks.chain(self.state.iter().map(|(what, path)| (*what, path.as_path())));
        self.refusal.clone().map_or(Ok(all), Err)
    }

    fn refuse(&mut self, why: impl Into<String>) {
        self.refusal.get_or_insert(why.into());
    }

    fn add_firmware(&mut self, os: Node<'_, '_>) {
        let of_loader = |name| attribute_of(os, "loader", name);
        let (is_flash, loader) = (of_loader("type") == Some("pflash"), child(os, "loader").and_then(|it| it.text()));
        let nvram = child(os, "nvram").map(|nvram| attribute_of(nvram, "source", "file").or(nvram.text()));
        if let Some(path) = nvram.or(child(os, "varstore").map(|store| store.attribute("path"))) {
            self.state.push(("NVRAM", path.unwrap_or_default().trim().into()));
        } else if let Some(loader) = loader.filter(|_| is_flash && of_loader("readonly") != Some("yes")) {
            self.state.push(("writable firmware", loader.trim().into()));
        } else {
            let is_uefi = is_flash || os.attribute("firmware") == Some("efi") && of_loader("type") != Some("rom");
            self.lacks_nvram = is_uefi && of_loader("stateless") != Some("yes");
        }
    }

    fn add(&mut self, device: Node<'_, '_>) {
        let is_read_only = child(device, "readonly").or(child(device, "transient")).is_some();
        let target = attribute_of(device, "target", "dev");
        let bases =
            device.descendants().filter(|node| node.has_tag_name("backingStore") || node.has_tag_name("dataStore"));
        let file = || attribute_of(device, "source", "file").map(PathBuf::from);
        self.transient_disks.extend(child(device, "transient").and(file()));
        self.qcow2_disks.extend(file().filter(|_| attribute_of(device, "driver", "type") == Some("qcow2")));
        self.backing_files.extend(bases.filter_map(|base| attribute_of(base, "source", "file")).map(PathBuf::from));
        match (device.tag_name().name(), device.attribute("type")) {
            ("disk", _) if is_read_only => {
                self.read_only_disks.extend(attribute_of(device, "source", "file").map(PathBuf::from))
            }
            ("disk", _) if child(device, "shareable").is_some() => {
                self.refuse(format!(
                    "its disk {} is shareable, so QEMU does not lock it: remove <shareable/>",
                    target.unwrap_or("?")
                ));
            }
            ("disk", Some("file")) => {
                self.writable_disks.extend(file());
                // The guest's writes go there, and the image has only their metadata.
                let store = child(device, "source").and_then(|source| child(source, "dataStore"));
                if let Some(store) = store.filter(|_| !planted(Mutant::DataFileAnywhere)) {
                    let place = attribute_of(store, "source", "file").unwrap_or("on a device or a server");
                    self.state.push(("data file", place.into()));
                }
            }
            ("disk", kind) => self.refuse(format!(
                "its disk {} has the type `{}`: define it with type='file' and a path on a Weft mount",
                target.unwrap_or("?"),
                kind.unwrap_or("?")
            )),
            ("hostdev", _) | ("interface", Some("hostdev")) => self.refuse("it uses a device of its host: detach that"),
            ("tpm", _) if attribute_of(device, "backend", "type") == Some("emulator") => self.add_tpm(device),
            ("tpm", _) => self.refuse("it uses the TPM of its host: detach that"),
            ("filesystem", _) if !is_read_only => {
                self.state.push(("shared directory", attribute_of(device, "source", "dir").unwrap_or_default().into()));
            }
            ("memory", _) if child(device, "source").is_some_and(|source| child(source, "readonly").is_none()) => {
                let path = child(device, "source").and_then(|source| child(source, "path")?.text());
                self.state.extend(path.map(|path| ("persistent memory", path.trim().into())));
            }
            ("pstore", _) => {
                // Without a path, libvirt chooses a local one.
                let path = child(device, "path").and_then(|path| path.text()).unwrap_or_default();
                self.state.push(("pstore", path.trim().into()));
            }
            ("interface", kind) => {
                // A macvtap's ingress is what the guest receives, and these others have no device in the kernel.
                self.taps.extend(
                    target.filter(|_| matches!(kind, Some("bridge" | "network" | "ethernet"))).map(str::to_owned),
                );
            }
            _ => {}
        }
    }

    fn add_tpm(&mut self, tpm: Node<'_, '_>) {
        let uuid = tpm.ancestors().find_map(|domain| child(domain, "uuid")?.text()).unwrap_or_default();
        let version = if attribute_of(tpm, "backend", "version") == Some("1.2") { "tpm1.2" } else { "tpm2" };
        let source = child(tpm, "backend").and_then(|backend| attribute_of(backend, "source", "path"));
        let state = source.map_or_else(|| Path::new(TPM_STATE).join(uuid).join(version), PathBuf::from);
        self.has_volatile_tpm = attribute_of(tpm, "backend", "persistent_state") != Some("yes");
        self.state.push(("TPM state", self.tpm_state.insert(state).clone()));
    }

    /// The mount that has the first of its writable disks that is on any.
    #[must_use]
    pub fn mount<'m>(&self, mounts: &'m [MountStatus]) -> Option<&'m MountStatus> {
        self.writable_disks.iter().find_map(|disk| locate(disk, mounts)).map(|(mount, _)| mount)
    }

    /// # Errors
    /// Why the domain cannot be protected, to follow "cannot be protected:".
    pub fn place<'m>(&self, mounts: &'m [MountStatus]) -> Result<Placed<'m>, String> {
        if let Some(why) = &self.refusal {
            return Err(why.clone());
        }
        let first = self.writable_disks.first().ok_or(if self.transient_disks.is_empty() {
            "it has no writable disk"
        } else {
            "all its writable disks are <transient/>: give it one that is not"
        })?;
        let mount = self.mount(mounts).ok_or_else(|| {
            format!(
                "its disk {} is not on a Weft mount: move it there (a mount of an earlier release counts after `weft mount --take-over`)",
                first.display()
            )
        })?;
        let within = |what: &str, path: &Path| match locate(path, mounts) {
            Some((other, within)) if other == mount => Ok(within.to_string_lossy().into_owned()),
            _ => Err(format!("its {what} {} is not in {}: move it there", path.display(), mount.mount_point.display())),
        };
        let mut disks = self.writable_disks.iter().map(|disk| within("disk", disk)).collect::<Result<Vec<_>, _>>()?;
        self.state.iter().try_for_each(|(what, path)| within(what, path).map(drop))?;
        disks.sort();
        Ok(Placed { mount, disks })
    }

    pub(crate) const fn has_tpm(&self) -> bool {
        self.tpm_state.is_some()
    }

    /// Those of its writable disks that are in the volume of `mount`.
    #[must_use]
    pub fn layout(&self, mount: &MountStatus, mounts: &[MountStatus]) -> Layout {
        Layout(self.disks.iter().filter_map(|disk| disk.drive(mount, mounts)).collect())
    }

    /// As seen from the volume of `mount`.
    #[must_use]
    pub fn live(&self, mount: &MountStatus, mounts: &[MountStatus]) -> Live {
        let layout = self.layout(mount, mounts);
        let (inside, outside): (Vec<&Disk>, Vec<&Disk>) =
            self.disks.iter().partition(|disk| layout.drive(&disk.device).is_some());
        let copied = inside.into_iter().rfind(|disk| disk.has_mirror);
        let job_target = |disk: &Disk| {
            let (_, within) = locate(disk.mirror_file.as_ref()?, mounts).filter(|(other, _)| *other == mount)?;
            Some(within.to_string_lossy().into_owned())
        };
        Live {
            job_targets: self.disks.iter().filter_map(job_target).collect(),
            defined: None,
            uuid: self.uuid.clone(),
            outside: outside.into_iter().map(|disk| (disk.device.clone(), disk.place())).collect(),
            copying: copied.map(|disk| disk.device.clone()),
            known_locks: None,
            uncovered: self.place(mounts).err(),
            local_bases: self.local_bases(mounts),
            footprint: self.footprint(mount, mounts),
            layout,
        }
    }

    /// The backing files that another host needs a copy of.
    #[must_use]
    pub fn local_bases(&self, mounts: &[MountStatus]) -> Vec<PathBuf> {
        self.backing_files.iter().filter(|base| locate(base, mounts).is_none()).cloned().collect()
    }

    /// What it uses of the host and of `mount`.
    #[must_use]
    pub fn footprint(&self, mount: &MountStatus, mounts: &[MountStatus]) -> Footprint {
        let within =
            |path: &PathBuf| locate(path, mounts).filter(|(other, _)| *other == mount).map(|(_, within)| within);
        let named = self.needs.iter().filter_map(|need| match need {
            Need::Path("disk" | "CD image" | "backing file", _) => None,
            Need::Path(_, path) => Some(path),
            _ => None,
        });
        let others = named.chain(self.state.iter().map(|(_, path)| path)).map(|path| (path, PinKind::Other));
        let images = self.read_only_disks.iter().filter(|path| !path.to_string_lossy().contains(TRANSIENT));
        let all = others
            .chain(images.map(|path| (path, PinKind::Image)))
            .chain(self.tpm_state.iter().map(|path| (path, PinKind::TpmState)));
        Footprint {
            memory: self.memory.clone(),
            files: all.filter_map(|(path, kind)| Some((within(path)?, kind))).collect(),
            bases: self.backing_files.iter().map(|base| within(base).unwrap_or(base.clone())).collect(),
            tpm_state: self.tpm_state.as_ref().and_then(within),
        }
    }

    /// The first of its writable disks that is on a mount, within its volume.
    pub(crate) fn first_disk(&self, mounts: &[MountStatus]) -> Option<PathBuf> {
        self.writable_disks.iter().find_map(|disk| locate(disk, mounts)).map(|(_, within)| within)
    }

    /// libvirt creates them at each start, and deletes them when the guest ends in order.
    pub(crate) fn transient_overlays(&self, name: &str) -> impl Iterator<Item = String> {
        self.transient_disks.iter().map(move |disk| format!("{}{TRANSIENT}{name}", disk.display()))
    }
}

/// Follows symbolic links until the path enters a mount. The rest of it is taken as it is written.
pub(crate) fn locate<'m>(path: &Path, mounts: &'m [MountStatus]) -> Option<(&'m MountStatus, PathBuf)> {
    let mount_of = |path: &Path| mounts.iter().find(|mount| path.starts_with(&mount.mount_point));
    let mut path = path.to_owned();
    'link: for _ in 0..MOST_LINKS {
        let (mut at, mut rest) = (PathBuf::new(), path.components());
        while let Some(name) = rest.next() {
            match name {
                Component::ParentDir => drop(at.pop()),
                name => at.push(name),
            }
            if let Some(target) = mount_of(&at).is_none().then(|| std::fs::read_link(&at).ok()).flatten() {
                path = at.with_file_name("").join(target).join(rest.as_path());
                continue 'link;
            }
        }
        let mount = mount_of(&at)?;
        return Some((mount, at.strip_prefix(&mount.mount_point).ok()?.to_owned()));
    }
    None
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::{mount_at, must};

    fn disk(path: &str, more: &str) -> String {
        format!("<disk type='file'><source file='{path}'/><target dev='vda'/>{more}</disk>")
    }

    fn disks_of(head: &str, devices: &str) -> Result<Vec<String>, String> {
        let xml = format!(
            "<domain xmlns:q='http://libvirt.org/schemas/domain/qemu/1.0'>{head}<devices>{devices}</devices></domain>"
        );
        Definition::parse(&xml)?.place(&[mount_at("/mnt/vms"), mount_at("/mnt/other")]).map(|placed| placed.disks)
    }

    #[test]
    fn only_a_guest_whose_every_write_the_fence_covers_is_protected() {
        let own = disk("/mnt/vms/web/b.raw", "");
        let good = [own.clone(), disk("/mnt/vms/x/../web/a.raw", ""), disk("/srv/cd.iso", "<readonly/>")].concat();
        assert_eq!(disks_of("<os><nvram>/mnt/vms/web/vars</nvram></os>", &good).unwrap(), ["web/a.raw", "web/b.raw"]);
        for (head, device, cause) in [
            ("", disk("/mnt/vms/q", "<shareable/>"), "shareable"),
            ("", disk("/mnt/other/q", ""), "is not in /mnt/vms"),
            ("", disk("/mnt/vms2/q", ""), "is not in /mnt/vms"),
            ("", disk("/mnt/vms/../local", ""), "is not in /mnt/vms"),
            ("", "<disk type='block'><target dev='vdb'/></disk>".to_owned(), "type `block`"),
            ("", "<hostdev/>".to_owned(), "device of its host"),
            ("", "<tpm><backend type='emulator'/></tpm>".to_owned(), "TPM state"),
            ("<os><nvram>/var/lib/libvirt/qemu/nvram/web</nvram></os>", String::new(), "NVRAM"),
            ("<os><loader type='pflash'>/srv/OVMF.fd</loader></os>", String::new(), "writable firmware"),
            ("", "<memory model='nvdimm'><source><path>/srv/pm</path></source></memory>".to_owned(), "memory /srv/pm"),
            ("", "<pstore backend='acpi-erst'/>".to_owned(), "pstore"),
            ("<q:commandline><q:arg value='file.locking=off'/></q:commandline>", String::new(), "locking"),
        ] {
            let why = disks_of(head, &format!("{own}{device}")).unwrap_err();
            assert!(why.contains(cause), "{why}");
        }
        assert!(disks_of("", &disk("/srv/a.raw", "")).unwrap_err().contains("not on a Weft mount"));
    }

    pub fn only_a_data_file_that_the_guest_reads_may_be_local() -> Result<(), String> {
        let source = |image: &str, data: &str| {
            format!(
                "<source file='{image}'><dataStore type='file'><format type='raw'/><source {data}/></dataStore></source>"
            )
        };
        let with = |sources: String| disks_of("", &format!("<disk type='file'>{sources}<target dev='vda'/></disk>"));
        for data in ["file='/srv/data'", "file='/mnt/other/data'", "dev='/dev/vg/data'"] {
            must(with(source("/mnt/vms/a", data)).is_err_and(|why| why.contains("its data file")), data)?;
        }
        let base = format!("<backingStore type='file'>{}</backingStore>", source("/srv/base", "file='/srv/data'"));
        must(with(source("/mnt/vms/a", "file='/mnt/vms/data'") + &base).is_ok(), "that of a backing file")
    }

    #[test]
    fn the_state_of_a_tpm_is_where_its_source_says() {
        let with = |path: &str| {
            let tpm = format!("<tpm><backend type='emulator'><source type='dir' path='{path}'/></backend></tpm>");
            disks_of("", &(disk("/mnt/vms/a", "") + &tpm))
        };
        assert!(with("/mnt/vms/tpm").is_ok() && with("/srv/tpm").unwrap_err().contains("TPM state /srv/tpm"));
    }

    #[test]
    fn a_backing_file_outside_the_volume_is_noted() {
        let chain = "<backingStore><source file='/mnt/vms/mid'/><backingStore><source file='/srv/base'/></backingStore></backingStore>";
        let definition =
            Definition::parse(&format!("<domain><devices>{}</devices></domain>", disk("/mnt/vms/a", chain)));
        assert_eq!(definition.unwrap().local_bases(&[mount_at("/mnt/vms")]), [Path::new("/srv/base")]);
    }

    #[test]
    fn a_disk_is_found_through_links_that_lead_into_the_mount() {
        let directory = tempfile::tempdir().unwrap();
        for (target, link) in [("/mnt/vms/pool", "images"), ("images", "again"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, directory.path().join(link)).unwrap();
        }
        let through = |link: &str| disks_of("", &disk(&format!("{}/{link}/a.raw", directory.path().display()), ""));
        assert_eq!(through("again").unwrap(), ["pool/a.raw"]);
        assert!(through("loop").is_err());
    }
}
