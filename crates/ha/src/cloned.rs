//! The libvirt definition of a VM's clone: its own name, UUID, MAC addresses and paths. Pure.
//!
//! Guarantees: no disk or other state that the result lets its guest write lies outside the clone's directory.

use crate::definition::{Definition, child};
use crate::xml::{Change, attribute_range, changed, escaped, parse};
use roxmltree::Node;
use std::path::{Path, PathBuf};

const CHARACTER_DEVICES: [&str; 4] = ["serial", "console", "parallel", "channel"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Links {
    AsInOriginal,
    Down,
}

pub struct Cloning<'a> {
    pub name: &'a str,
    /// The directories of the original and of the clone, below the root of their volume.
    pub from: &'a Path,
    pub to: &'a Path,
    /// The files of the original, below its directory.
    pub files: &'a [PathBuf],
    pub links: Links,
    /// The UUID and the MAC addresses derive from it.
    pub random: u128,
}

/// Whether the text is the definition of a domain.
#[must_use]
pub fn is_domain(xml: &str) -> bool {
    parse(xml).is_ok_and(|document| document.root_element().has_tag_name("domain"))
}

impl Cloning<'_> {
    /// # Errors
    /// Why the clone would not be a VM of its own.
    pub fn definition(&self, xml: &str) -> Result<String, String> {
        let document = parse(xml)?;
        let domain = document.root_element();
        let old = self.original_directory(&Definition::of(domain))?;
        let mount_point = old.ancestors().nth(self.from.components().count()).unwrap_or(Path::new("/"));
        let new = mount_point.join(self.to);
        let xml = with_paths(&changed(xml, self.identity(domain, &old, xml)), &old, &new)?;

        let (definition, uuid) = (Definition::parse(&xml)?, self.uuid());
        let is_own = |path: &Path| {
            // libvirt chooses an empty path by the domain's name, and the directory of a TPM by its UUID.
            path.starts_with(&new) && path.iter().all(|step| step != "..")
                || path.as_os_str().is_empty()
                || path.iter().any(|step| *step == *uuid)
        };
        let outside = definition.written()?.find(|(_, path)| !is_own(path));
        outside.map_or(Ok(xml), |(what, path)| {
            Err(format!("its {what} {path:?} lies outside its directory, so both VMs would write to it: move that into the directory"))
        })
    }

    /// Hosts mount a volume wherever they like, so the path of a disk has to show where.
    fn original_directory(&self, definition: &Definition) -> Result<PathBuf, String> {
        let has =
            |disk: &Path, top: &Path| disk.strip_prefix(top).is_ok_and(|file| self.files.iter().any(|it| it == file));
        let found = definition
            .written()?
            .find_map(|(_, disk)| disk.ancestors().find(|top| top.ends_with(self.from) && has(disk, top)));
        found.map(Path::to_owned).ok_or_else(|| {
            "it names no disk in its directory: save the current one with `virsh dumpxml --inactive`".to_owned()
        })
    }

    fn derived(&self, purpose: &str) -> [u8; 32] {
        blake3::hash(format!("{} {purpose}", self.random).as_bytes()).into()
    }

    /// A random UUID, of version 4.
    fn uuid(&self) -> String {
        let hex = blake3::Hash::from(self.derived("uuid")).to_hex();
        format!("{}-{}-4{}-a{}-{}", &hex[..8], &hex[8..12], &hex[12..15], &hex[15..18], &hex[18..30])
    }

    /// The changes to all that would collide with the original while both run.
    fn identity(&self, domain: Node<'_, '_>, old: &Path, xml: &str) -> Vec<Change> {
        let is_outside = |path: &str| !Path::new(path.trim()).starts_with(old);
        let mut changes = Vec::new();
        for node in domain.descendants().filter(Node::is_element) {
            let parent = node.parent_element().unwrap_or(node);
            let whole = |text: String| [(node.range(), text)];
            let attribute = |name: &str, value: &str| {
                attribute_range(node, name).map(|range| (range, format!("{name}='{}'", escaped(value))))
            };
            let own_copy = |name: &str| {
                let path = node.attribute(name).filter(|path| is_outside(path))?;
                attribute(name, &format!("{path}.{}", self.name))
            };
            let is_local = matches!(parent.attribute("type"), Some("file" | "unix"));
            match (parent.tag_name().name(), node.tag_name().name()) {
                ("domain", "name") => changes.extend(whole(format!("<name>{}</name>", escaped(self.name)))),
                ("domain", "uuid") => changes.extend(whole(format!("<uuid>{}</uuid>", self.uuid()))),
                ("system", "entry") if node.attribute("name") == Some("uuid") => {
                    changes.extend(whole(format!("<entry name='uuid'>{}</entry>", self.uuid())));
                }
                ("domain", "genid") => changes.extend(whole("<genid/>".to_owned())),
                ("domain", "hwuuid") | ("interface", "target") => changes.extend(whole(String::new())),
                ("virtualport", "parameters") => {
                    changes.extend(attribute_range(node, "interfaceid").map(|range| (range, String::new())));
                }
                ("os", "nvram") => {
                    let path = node.first_child().filter(|text| text.text().is_some_and(is_outside));
                    changes.extend(path.map(|text| (text.range(), String::new())));
                }
                ("interface", "mac") => {
                    let [a, b, c, ..] = self.derived(&format!("mac {}", node.range().start));
                    changes.extend(attribute("address", &format!("52:54:00:{a:02x}:{b:02x}:{c:02x}")));
                }
                ("devices", "interface") if self.links == Links::Down => changes.push(link_down(node, xml)),
                ("devices", "graphics") => {
                    let ports = ["port", "tlsPort", "websocket"].map(|port| attribute(port, "-1"));
                    changes.extend(ports.into_iter().chain([attribute("autoport", "yes")]).flatten());
                }
                // libvirt chooses the socket of a guest agent.
                ("channel", "source") if parent.attribute("type") == Some("unix") => {
                    changes.extend(whole(String::new()))
                }
                (device, "source") if CHARACTER_DEVICES.contains(&device) && is_local => {
                    changes.extend(own_copy("path"))
                }
                (device, "log") if CHARACTER_DEVICES.contains(&device) => changes.extend(own_copy("file")),
                _ => {}
            }
        }
        changes
    }
}

fn link_down(interface: Node<'_, '_>, xml: &str) -> Change {
    const DOWN: &str = "<link state='down'/>";
    let end = interface.range().end;
    match (child(interface, "link"), xml[interface.range()].rfind("</")) {
        (Some(link), _) => (link.range(), DOWN.to_owned()),
        (None, Some(at)) => (interface.range().start + at..interface.range().start + at, DOWN.to_owned()),
        (None, None) => (end - "/>".len()..end, format!(">{DOWN}</interface>")),
    }
}

/// Also changes paths within longer texts, such as QEMU's arguments.
fn with_paths(xml: &str, old: &Path, new: &Path) -> Result<String, String> {
    let (old, new) = (old.to_string_lossy(), new.to_string_lossy());
    let moved = |text: &str| {
        let moved = if text == old { new.to_string() } else { text.replace(&format!("{old}/"), &format!("{new}/")) };
        (moved != text).then(|| escaped(&moved))
    };
    let (document, mut changes) = (parse(xml)?, Vec::new());
    for node in document.descendants() {
        changes.extend(node.attributes().filter_map(|it| Some((it.range_value(), moved(it.value())?))));
        changes.extend(node.text().filter(|_| node.is_text()).and_then(moved).map(|text| (node.range(), text)));
    }
    Ok(changed(xml, changes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = "<domain><name>web</name><uuid>5e1f7a52-0000-4000-8000-000000000068</uuid><genid>g-68</genid>
        <sysinfo><system><entry name='uuid'>5e1f7a52-0000-4000-8000-000000000068</entry></system></sysinfo>
        <os firmware='efi'><nvram>/var/lib/libvirt/qemu/nvram/web_VARS.fd</nvram></os><devices>
        <disk type='file'><source file=\"/mnt/vms/web/disk.raw\"/></disk>
        <disk type='file'><source file='/mnt/vms/web-isos/setup.iso'/><readonly/></disk>
        <interface type='bridge'><mac address='52:54:00:00:00:68'/><target dev='tap-web'/></interface>
        <interface type='bridge'><mac address='52:54:00:00:00:69'/><link state='up'/></interface><interface type='user'/>
        <serial type='file'><source path='/var/log/console'/></serial><graphics type='vnc' port='5968' autoport='no'/>
        </devices></domain>";

    fn cloned(xml: &str, links: Links) -> Result<String, String> {
        let (from, to, files) = (Path::new("web"), Path::new("tests/a&\"b"), &["disk.raw".into()]);
        Cloning { name: "a&\"b", from, to, files, links, random: 7 }.definition(xml)
    }

    #[test]
    fn a_clone_shares_no_identity_and_no_written_file_with_its_original() {
        let xml = cloned(WEB, Links::AsInOriginal).unwrap();
        for original in
            [">web<", "0068", "g-68", "00:00:6", "tap-web", "vms/web/", "web_VARS", "console'", "5968", "down"]
        {
            assert!(!xml.contains(original), "{original}: {xml}");
        }
        let definition = Definition::parse(&xml).unwrap();
        assert_eq!(definition.written().unwrap().next(), Some(("disk", Path::new("/mnt/vms/tests/a&\"b/disk.raw"))));
        assert_eq!(xml.matches(&definition.uuid.unwrap()).count(), 2);
        assert!(xml.contains("/mnt/vms/web-isos/setup.iso"));
        let macs: Vec<&str> = xml.split("52:54:00").skip(1).map(|rest| &rest[..9]).collect();
        assert_ne!(macs[0], macs[1]);
    }

    #[test]
    fn a_rehearsal_has_every_link_down() {
        let xml = cloned(WEB, Links::Down).unwrap();
        assert_eq!((xml.matches("<link state='down'/>").count(), xml.matches("<link").count()), (3, 3));
    }

    #[test]
    fn a_clone_that_would_write_outside_its_directory_is_refused() {
        for (device, says) in [
            ("<disk type='file'><source file='/mnt/fast/web/disk.raw'/></disk>", "outside"),
            ("<disk type='file'><source file='/mnt/vms/web/../db/disk.raw'/></disk>", "outside"),
            ("<disk type='block'><source dev='/dev/sdb'/></disk>", "block"),
            ("<filesystem><source dir='/srv/www'/></filesystem>", "outside"),
        ] {
            let refusal = cloned(&WEB.replace("</devices>", &format!("{device}</devices>")), Links::Down).unwrap_err();
            assert!(refusal.contains(says), "{refusal}");
        }
        assert!(cloned(&WEB.replace("vms/web/", "vms/www/"), Links::Down).unwrap_err().contains("names no disk"));
    }
}
