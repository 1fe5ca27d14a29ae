//! A digest of a domain's definition, by which hosts compare theirs without passing any definition through the volume. Pure.
//!
//! It leaves out what may differ between hosts, and what one version of libvirt adds to the definition of another.

use roxmltree::Node;
use serde::{Deserialize, Serialize};

const PARTS: [&str; 8] =
    ["UUID", "memory", "processors", "firmware or boot", "disks", "network", "devices", "other settings"];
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
    let attributes = node.attributes().filter(|it| !IGNORED_ATTRIBUTES.contains(&it.name()));
    let mut attributes: Vec<String> = attributes.map(|it| format!(" {}='{}'", it.name(), it.value())).collect();
    attributes.sort();
    let children: String = node.children().filter(counts).map(canonical).collect();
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
                "disk" => 4,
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
        Self(parts.map(digits).concat())
    }

    /// The parts in which the two differ.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let pairs = self.0.as_bytes().chunks(DIGITS).zip(other.0.as_bytes().chunks(DIGITS));
        PARTS.into_iter().zip(pairs).filter(|(_, (one, other))| one != other).map(|(part, _)| part).collect()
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
    }
}
