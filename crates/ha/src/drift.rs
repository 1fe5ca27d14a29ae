//! A digest of a domain's definition, by which hosts compare theirs without passing any definition through the volume. Pure.
//!
//! It leaves out what may differ between hosts, and what one version of libvirt adds to the definition of another. After its fixed parts, a
//! digest has one for the disks that standbys do not follow, and one for the settings of each that they do.

use crate::definition::attribute_of;
use crate::drives;
use roxmltree::Node;
use serde::{Deserialize, Serialize};

const PARTS: [&str; 8] =
    ["UUID", "memory", "processors", "firmware or boot", "disks", "network", "devices", "other settings"];
const DISKS: usize = 4;
const DIGITS: usize = 6;
const IGNORED_ELEMENTS: [&str; 16] = [
    "title",
    "description",
    "metadata",
    "cputune",
    "numatune",
    "resource",
    "seclabel",
    "emulator",
    "controller",
    "alias",
    "audio",
    "backingStore",
    "firmware",
    "listen",
    "genid",
    "profile",
];
const IGNORED_ATTRIBUTES: [&str; 9] =
    ["check", "migratable", "cpuset", "placement", "listen", "template", "templateFormat", "format", "firmware"];

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(transparent)]
pub struct Digest(pub(crate) String);

fn counts(node: &Node<'_, '_>) -> bool {
    let is_implied = node.has_tag_name("watchdog") && node.attribute("model") == Some("itco")
        || node.has_tag_name("input") && node.attribute("bus") == Some("ps2");
    node.is_element() && !is_implied && !IGNORED_ELEMENTS.contains(&node.tag_name().name())
}

fn canonical(node: Node<'_, '_>) -> String {
    text_of(node, &counts, &|_, attribute| !IGNORED_ATTRIBUTES.contains(&attribute))
}

/// Whether standbys take it over from the guest: the files of a writable disk, and their format.
fn is_followed(node: &Node<'_, '_>, attribute: Option<&str>) -> bool {
    let part = (node.tag_name().name(), attribute);
    matches!(part, ("backingStore", None) | ("source", Some("file")) | ("driver", Some("type")))
        && node.parent().as_ref().is_some_and(drives::is_writable)
}

/// Changes with anything in a definition that standbys do not follow. It is the same only under the same version of libvirt.
pub(crate) fn print_of(domain: Node<'_, '_>) -> u32 {
    let element = |node: &Node<'_, '_>| node.is_element() && !is_followed(node, None);
    // Only the XML for `weft ha sync` has the passwords.
    let attribute = |node: &Node<'_, '_>, name: &str| name != "passwd" && !is_followed(node, Some(name));
    let [a, b, c, d, ..] = *blake3::hash(text_of(domain, &element, &attribute).as_bytes()).as_bytes();
    u32::from_le_bytes([a, b, c, d])
}

pub(crate) fn annotations_of(domain: Node<'_, '_>) -> String {
    let is_chosen = |node: &Node<'_, '_>| {
        ["title", "description", "metadata", "cputune", "numatune"].contains(&node.tag_name().name())
    };
    domain.children().filter(is_chosen).map(|node| text_of(node, &|it| it.is_element(), &|_, _| true)).collect()
}

/// Each libvirt gives an address of its own to a disk that it has followed.
fn settings_of(disk: Node<'_, '_>) -> String {
    let attribute = |node: &Node<'_, '_>, name: &str| !is_followed(node, Some(name));
    text_of(disk, &|node| counts(node) && !node.has_tag_name("address"), &attribute)
}

fn text_of(
    node: Node<'_, '_>,
    element: &impl Fn(&Node<'_, '_>) -> bool,
    attribute: &impl Fn(&Node<'_, '_>, &str) -> bool,
) -> String {
    let attributes = node.attributes().filter(|it| attribute(&node, it.name()));
    let mut attributes: Vec<String> = attributes.map(|it| format!(" {}='{}'", it.name(), it.value())).collect();
    attributes.sort();
    let children: String = node.children().filter(element).map(|it| text_of(it, element, attribute)).collect();
    format!(
        "<{}{}>{}{children}</>",
        node.tag_name().name(),
        attributes.concat(),
        node.text().unwrap_or_default().trim()
    )
}

impl Digest {
    pub(crate) fn of(domain: Node<'_, '_>) -> Self {
        let mut parts = [const { Vec::new() }; PARTS.len()];
        parts[2].push(domain.attribute("type").unwrap_or_default().to_owned());
        let devices = domain.children().filter(|node| node.has_tag_name("devices")).flat_map(|node| node.children());
        for node in domain.children().chain(devices).filter(counts) {
            let part = match node.tag_name().name() {
                "devices" => continue,
                "uuid" => 0,
                "memory" | "currentMemory" | "maxMemory" | "memoryBacking" => 1,
                "vcpu" | "vcpus" | "cpu" => 2,
                "os" => 3,
                "disk" => DISKS,
                "interface" => 5,
                _ if node.parent() != Some(domain) => 6,
                _ => 7,
            };
            parts[part].push(canonical(node));
        }
        let digits = |mut part: Vec<String>| {
            part.sort();
            blake3::hash(part.concat().as_bytes()).to_hex()[..DIGITS].to_owned()
        };
        let is_other_disk = |node: &Node<'_, '_>| node.has_tag_name("disk") && !drives::is_writable(node);
        let others = digits(domain.descendants().filter(is_other_disk).map(canonical).collect());
        let followed = drives::elements(domain).map(|disk| {
            [",", attribute_of(disk, "target", "dev").unwrap_or_default(), ":", &digits(vec![settings_of(disk)])]
                .concat()
        });
        Self(parts.map(digits).concat() + &others + &followed.collect::<String>())
    }

    /// `None` if an earlier release has made one of them.
    fn differs_in_disks(&self, other: &Self) -> Option<bool> {
        let rest = |digest: &Self| Some(digest.0.get(PARTS.len() * DIGITS..).filter(|it| !it.is_empty())?.to_owned());
        let (one, other) = (rest(self)?, rest(other)?);
        let device = |part: &str| part.split_once(':').map(|(device, _)| device.to_owned());
        Some(one.split(',').any(|part| other.split(',').any(|it| device(it) == device(part) && it != part)))
    }

    /// The parts in which the two differ.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let pairs = self.0.as_bytes().chunks(DIGITS).zip(other.0.as_bytes().chunks(DIGITS));
        let in_disks = self.differs_in_disks(other);
        let differs = |part: &str, in_whole| in_disks.filter(|_| part == PARTS[DISKS]).unwrap_or(in_whole);
        PARTS
            .into_iter()
            .zip(pairs)
            .filter(|(part, (one, other))| differs(part, one != other))
            .map(|(part, _)| part)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::definition::Definition;

    #[test]
    fn a_change_is_named_and_what_libvirt_or_a_host_adds_is_none() {
        let of = |head: &str, devices: &str| {
            Definition::parse(&format!("<domain>{head}<devices>{devices}</devices></domain>")).unwrap().digest
        };
        let plain = of("<memory>64</memory>", "<graphics type='vnc' port='-1'/>");
        let same = of(
            "<title>x</title>\n<memory>64</memory><cputune><vcpupin cpuset='3'/></cputune>",
            "<watchdog model='itco'/><graphics port='-1' type='vnc' listen='10.0.0.2'>\n<listen type='address'/></graphics>",
        );
        assert_eq!(plain, same);
        let other = of("<memory>256</memory>", "<graphics type='vnc' port='-1'/><interface type='ethernet'/>");
        assert_eq!(plain.differences(&other), ["memory", "network"]);
        let [plain, tuned] = ["", "<iotune/>"].map(|more| of("", &crate::drives::tests::disk("vda", &["a"], more)));
        assert_eq!(plain.differences(&tuned), ["disks"]);
    }
}
