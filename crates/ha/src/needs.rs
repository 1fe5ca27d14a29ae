//! Everything of a host to which a domain's XML refers, after libvirt's "Domain XML format". Pure.

use crate::definition::{attribute_of, child};
use roxmltree::Node;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// libvirt creates the directories of a domain there when it starts it.
const OF_LIBVIRT: [&str; 4] = ["/var/lib/libvirt/qemu", "/run/libvirt", "/var/run/libvirt", "/var/log/libvirt"];

/// The options of `virsh domcapabilities` that name a domain's emulator and machine.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Platform(pub Vec<String>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Need {
    /// With what it is.
    Path(&'static str, PathBuf),
    Interface(String),
    Address(IpAddr),
    FreePort(u16),
    Network(String),
    Filter(String),
    /// Its UUID or its usage.
    Secret(String),
    PoolVolume {
        pool: String,
        volume: String,
    },
    SecurityModel(String),
    /// With the number of virtual processors.
    Machine(Platform, u32),
    /// The XML of a named model.
    Processor(Platform, String),
    /// A value in a list of `virsh domcapabilities`.
    Capability {
        platform: Platform,
        element: &'static str,
        list: &'static str,
        value: String,
    },
}

fn platform_of(domain: Node<'_, '_>) -> Option<Platform> {
    let kind = child(child(domain, "os")?, "type")?;
    let emulator = child(domain, "devices").and_then(|devices| child(devices, "emulator")?.text());
    let options = [
        ("virttype", domain.attribute("type")),
        ("emulatorbin", emulator),
        ("arch", kind.attribute("arch")),
        ("machine", kind.attribute("machine")),
    ];
    Some(Platform(options.into_iter().filter_map(|(option, value)| Some(format!("--{option}={}", value?))).collect()))
}

/// Files and devices of the host come first, because their lack is the plainer reason.
pub(crate) fn of(domain: Node<'_, '_>) -> Vec<Need> {
    let is_of_libvirt =
        |node: &Node<'_, '_>| node.is_element() && !node.ancestors().any(|it| it.has_tag_name("metadata"));
    let elements = || domain.descendants().filter(is_of_libvirt);
    let mut needs: Vec<Need> =
        elements().flat_map(|node| [path(node), object(node), topology(node)]).flatten().collect();
    if let Some(platform) = platform_of(domain) {
        let processors = child(domain, "vcpu").and_then(|count| count.text()?.trim().parse().ok());
        needs.push(Need::Machine(platform.clone(), processors.unwrap_or(1)));
        needs.extend(elements().filter_map(|node| capability(node, &platform)));
    }
    needs
}

/// With its parent, and the names of both.
fn named<'a, 'i>(node: Node<'a, 'i>) -> Option<(Node<'a, 'i>, (&'i str, &'i str))> {
    let parent = node.parent_element()?;
    Some((parent, (parent.tag_name().name(), node.tag_name().name())))
}

fn path(node: Node<'_, '_>) -> Option<Need> {
    let (parent, names) = named(node)?;
    let first = |names: &[&str]| names.iter().find_map(|name| node.attribute(*name));
    let directory_of = |file: &str| {
        let is_given =
            |directory: &&Path| directory.is_absolute() && !OF_LIBVIRT.iter().any(|own| directory.starts_with(own));
        Some(Need::Path("directory", Path::new(file).parent().filter(is_given)?.to_owned()))
    };
    let (what, path) = match names {
        (_, "source")
            if node.attribute("startupPolicy").is_some_and(|policy| policy != "mandatory" && policy != "requisite") =>
        {
            return None;
        }
        ("disk", "source") if parent.attribute("device") == Some("cdrom") => ("CD image", first(&["file", "dev"])?),
        ("disk", "source") => ("disk", first(&["file", "dev", "dir", "path"])?),
        ("backingStore" | "dataStore", "source") => ("backing file", first(&["file", "dev"])?),
        ("filesystem", "source") => ("shared directory", first(&["dir", "file", "socket"])?),
        ("os", "loader" | "shim") => ("firmware", node.text()?),
        ("os", "kernel" | "initrd" | "dtb") | ("acpi", "table") => ("boot file", node.text()?),
        ("os", "nvram") => return directory_of(attribute_of(node, "source", "file").or(node.text())?.trim()),
        ("sysinfo", "entry") | (_, "rom") => ("firmware file", first(&["file"])?),
        ("devices", "emulator") => ("emulator", node.text()?),
        (_, "script" | "downscript" | "binary") => ("program", first(&["path"])?),
        ("rng", "backend") | ("source", "path") | ("smartcard", "database") => ("file", node.text()?),
        ("input", "source") => ("device", first(&["evdev", "dev"])?),
        ("interface", "source") if parent.attribute("type") == Some("vdpa") => ("device", first(&["dev"])?),
        (_, "gl" | "acceleration") => ("device", first(&["rendernode"])?),
        ("devices", "vsock") => ("device", "/dev/vhost-vsock"),
        ("shmem", "server") => ("socket", first(&["path"])?),
        (_, "log") => return directory_of(first(&["file"])?),
        ("graphics", "listen") => return directory_of(first(&["socket"])?),
        (_, "source") => match (parent.attribute("type")?, node.attribute("mode")) {
            ("dev", _) => ("device", first(&["path"])?),
            ("unix" | "vhostuser", Some("connect" | "client")) if child(node, "reconnect").is_none() => {
                ("socket", first(&["path"])?)
            }
            ("file" | "pipe" | "unix" | "vhostuser", _) => return directory_of(first(&["path"])?),
            _ => return None,
        },
        _ => return None,
    };
    path.trim().starts_with('/').then(|| Need::Path(what, path.trim().into()))
}

fn object(node: Node<'_, '_>) -> Option<Need> {
    let (parent, names) = named(node)?;
    let text = |name: &str| node.attribute(name).map(str::to_owned);
    Some(match (names, parent.attribute("type")) {
        (("interface", "source"), Some("bridge")) => Need::Interface(text("bridge")?),
        (("interface", "source"), Some("direct")) => Need::Interface(text("dev")?),
        (("interface", "target"), _) if node.attribute("managed") == Some("no") => Need::Interface(text("dev")?),
        (("interface", "source"), Some("network")) => Need::Network(text("network")?),
        (("graphics", "listen"), _) if node.attribute("type") == Some("network") => Need::Network(text("network")?),
        (("graphics", "listen"), _) => Need::Address(text("address")?.parse().ok()?),
        (("devices", "graphics"), _) if node.attribute("autoport") == Some("no") => {
            Need::FreePort(text("port")?.parse().ok()?)
        }
        ((_, "source"), Some("tcp")) if node.attribute("mode") == Some("bind") => {
            Need::FreePort(text("service")?.parse().ok()?)
        }
        ((_, "source"), Some("volume")) if node.attribute("startupPolicy") != Some("optional") => {
            Need::PoolVolume { pool: text("pool")?, volume: text("volume")? }
        }
        ((_, "filterref"), _) => Need::Filter(text("filter")?),
        ((_, "secret"), _) => Need::Secret(text("uuid").or(text("usage"))?),
        (("backend", "encryption"), _) => Need::Secret(text("secret")?),
        (("domain", "seclabel"), _) if node.attribute("type") != Some("none") => Need::SecurityModel(text("model")?),
        _ => return None,
    })
}

/// The highest processor or NUMA node of the host to which it is pinned.
fn topology(node: Node<'_, '_>) -> Option<Need> {
    let (what, stem, set) = match named(node)?.1 {
        ("numatune", _) => ("NUMA node", "node/node", node.attribute("nodeset")?),
        _ => ("processor", "cpu/cpu", node.attribute("cpuset")?),
    };
    let highest = set.split([',', '-']).filter_map(|number| number.trim().parse::<u32>().ok()).max()?;
    (highest > 0).then(|| Need::Path(what, format!("/sys/devices/system/{stem}{highest}").into()))
}

fn capability(node: Node<'_, '_>, platform: &Platform) -> Option<Need> {
    let (element, list, attribute) = match named(node)?.1 {
        ("domain", "cpu") => {
            let is_checked =
                node.attribute("mode").is_none_or(|mode| mode == "custom") && node.attribute("check") != Some("none");
            child(node, "model").filter(|_| is_checked)?;
            let parts = node.children().filter(|it| ["model", "vendor", "feature"].contains(&it.tag_name().name()));
            let parts: String = parts.map(|it| &node.document().input_text()[it.range()]).collect();
            return Some(Need::Processor(platform.clone(), format!("<cpu mode='custom' match='exact'>{parts}</cpu>")));
        }
        ("domain", "os") => ("os", "firmware", "firmware"),
        ("domain", "launchSecurity") => ("launchSecurity", "sectype", "type"),
        ("devices", "graphics") => ("graphics", "type", "type"),
        ("video", "model") => ("video", "modelType", "type"),
        ("tpm", "backend") => ("tpm", "backendModel", "type"),
        _ => return None,
    };
    Some(Need::Capability { platform: platform.clone(), element, list, value: node.attribute(attribute)?.to_owned() })
}

#[cfg(test)]
mod tests {
    use crate::definition::Definition;

    #[test]
    fn each_reference_is_a_need_unless_a_start_does_without_it() {
        let device = |xml: &str| format!("<devices>{xml}</devices>");
        let os = "<os firmware='efi'><type machine='q35'>hvm</type></os>";
        for (xml, need) in [
            (device("<disk><source file='/a.iso'/></disk>"), r#"Path("disk", "/a.iso")"#),
            (device("<disk><source file='/a.iso' startupPolicy='optional'/></disk>"), "[]"),
            (device("<disk type='volume'><source pool='p' volume='v'/></disk>"), "PoolVolume"),
            (device("<disk><encryption><secret uuid='1'/></encryption></disk>"), r#"Secret("1")"#),
            (device("<interface type='direct'><source dev='eno1'/></interface>"), r#"Interface("eno1")"#),
            (
                device("<interface type='network'><source network='n'/><filterref filter='f'/></interface>"),
                r#"Network("n"), Filter("f")"#,
            ),
            (device("<serial type='file'><source path='/logs/a'/></serial>"), r#"Path("directory", "/logs")"#),
            (device("<serial type='dev'><source path='/dev/ttyS0'/></serial>"), "/dev/ttyS0"),
            (device("<channel type='unix'><source mode='bind' path='/run/libvirt/qemu/1/a'/></channel>"), "[]"),
            (
                device("<graphics port='5901' autoport='no'><listen address='10.0.0.1'/></graphics>"),
                "FreePort(5901), Address(10.0.0.1)",
            ),
            ("<cputune><vcpupin cpuset='2-11,^12'/></cputune>".to_owned(), "cpu/cpu11"),
            ("<metadata><disk><source file='/a'/></disk></metadata>".to_owned(), "[]"),
            (os.to_owned(), r#"list: "firmware", value: "efi""#),
            (format!("{os}<cpu><model>EPYC</model><topology/></cpu>"), "<model>EPYC</model></cpu>"),
        ] {
            let found = format!("{:?}", Definition::parse(&format!("<domain>{xml}</domain>")).unwrap().needs);
            assert!(found.contains(need), "{xml}: {found}");
        }
    }
}
