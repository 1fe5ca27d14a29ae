//! Reads the writable `<disk>` elements of a domain, and rewrites them after a [`Layout`] (design 14.6).
//!
//! Guarantees: a rewritten disk lists its whole backing chain, so libvirt takes no file name from an image that this host did not use before.

use crate::definition::{attribute_of, child, locate};
use crate::layout::{BUS, ChainEnd, DRIVER_SETTINGS, Drive, FORMATS, Layer, Layout, SERIAL};
use crate::xml::{self, Change, attribute_range, escaped};
use roxmltree::Node;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;
use std::path::PathBuf;
use weft_command::mount_status::MountStatus;

/// A `<disk>` or one of its `<backingStore>`s.
#[derive(Clone, Debug)]
struct Source {
    file: Option<PathBuf>,
    format: String,
    is_plain: bool,
    text: Range<usize>,
}

#[derive(Clone, Debug)]
pub(crate) struct Disk {
    pub device: String,
    /// Never empty.
    chain: Vec<Source>,
    is_terminated: bool,
    is_shareable: bool,
    settings: BTreeMap<String, String>,
    /// It has a block job that ends with a pivot.
    pub has_mirror: bool,
    /// The file that this job writes to.
    pub mirror_file: Option<PathBuf>,
}

pub(crate) fn is_writable(node: &Node<'_, '_>) -> bool {
    node.has_tag_name("disk")
        && child(*node, "source").is_some()
        && child(*node, "readonly").or(child(*node, "transient")).is_none()
}

pub(crate) fn elements<'a, 'i>(domain: Node<'a, 'i>) -> impl Iterator<Item = Node<'a, 'i>> {
    child(domain, "devices").into_iter().flat_map(|devices| devices.children()).filter(is_writable)
}

fn source_of(node: Node<'_, '_>) -> Option<Source> {
    let source = child(node, "source")?;
    let format = attribute_of(node, "driver", "type").or(attribute_of(node, "format", "type")).unwrap_or("raw");
    Some(Source {
        file: source.attribute("file").filter(|_| node.attribute("type") == Some("file")).map(PathBuf::from),
        format: format.to_owned(),
        is_plain: FORMATS.contains(&format)
            && child(node, "encryption").is_none()
            && source.children().filter(Node::is_element).all(|it| it.has_tag_name("seclabel")),
        text: node.range(),
    })
}

impl Disk {
    pub fn of(disk: Node<'_, '_>) -> Self {
        let nodes: Vec<_> = std::iter::successors(Some(disk), |node| child(*node, "backingStore")).collect();
        let chain: Vec<Source> = nodes.iter().copied().map_while(source_of).collect();
        let of_driver = DRIVER_SETTINGS.map(|name| (name, attribute_of(disk, "driver", name)));
        let others = [(BUS, attribute_of(disk, "target", BUS)), (SERIAL, child(disk, SERIAL).and_then(|it| it.text()))];
        let settings = of_driver.into_iter().chain(others);
        Self {
            device: attribute_of(disk, "target", "dev").unwrap_or_default().to_owned(),
            is_terminated: chain.len() < nodes.len() || chain.last().is_some_and(|last| last.format == "raw"),
            chain,
            is_shareable: child(disk, "shareable").is_some(),
            settings: settings.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect(),
            has_mirror: child(disk, "mirror").is_some(),
            mirror_file: child(disk, "mirror").and_then(|it| attribute_of(it, "source", "file")).map(PathBuf::from),
        }
    }

    /// For a person.
    pub fn place(&self) -> String {
        let file = self.chain.first().and_then(|top| top.file.as_ref());
        file.map_or("a device or a server".to_owned(), |file| file.display().to_string())
    }

    /// `None` unless the fence of `mount` covers it.
    pub fn drive(&self, mount: &MountStatus, mounts: &[MountStatus]) -> Option<Drive> {
        let layer = |source: &Source| {
            let (_, within) = locate(source.file.as_ref()?, mounts).filter(|(other, _)| *other == mount)?;
            Some(Layer { path: within.to_string_lossy().into_owned(), format: source.format.clone() })
        };
        let mut layers = self.chain.iter().map_while(layer);
        let top = layers.next().filter(|_| !self.is_shareable)?;
        let bases: Vec<Layer> = layers.collect();
        let end = if !self.chain[..=bases.len()].iter().all(|source| source.is_plain) {
            ChainEnd::Opaque
        } else if self.is_terminated && bases.len() + 1 == self.chain.len() {
            ChainEnd::Complete
        } else {
            ChainEnd::Open
        };
        Some(Drive { device: self.device.clone(), top, bases, end, settings: self.settings.clone() })
    }
}

fn file_attribute(layer: &Layer, mount: &MountStatus) -> String {
    format!("file='{}'", escaped(&mount.mount_point.join(&layer.path).to_string_lossy()))
}

/// `rest` follows the last of the bases.
fn chain_text(drive: &Drive, mount: &MountStatus, rest: &str) -> String {
    drive.bases.iter().rfold(rest.to_owned(), |below, base| {
        let (format, file) = (&base.format, file_attribute(base, mount));
        format!("<backingStore type='file'><format type='{format}'/><source {file}/>{below}</backingStore>")
    })
}

const TERMINATOR: &str = "<backingStore/>";

fn unknown_chain(drive: &Drive) -> String {
    format!("{} may have a backing file outside the volume", drive.top.path)
}

fn new_element(drive: &Drive, mount: &MountStatus) -> Result<String, String> {
    drive.check()?;
    if drive.end != ChainEnd::Complete {
        return Err(unknown_chain(drive));
    }
    let (mut driver, mut bus, mut serial) = (String::new(), String::new(), String::new());
    for (name, value) in &drive.settings {
        // Writing to a String cannot fail.
        let _ = match name.as_str() {
            BUS => write!(bus, " bus='{value}'"),
            SERIAL => write!(serial, "<serial>{value}</serial>"),
            _ => write!(driver, " {name}='{value}'"),
        };
    }
    Ok(format!(
        "<disk type='file' device='disk'><driver name='qemu' type='{}'{driver}/><source {}/>{}<target dev='{}'{bus}/>{serial}</disk>",
        drive.top.format,
        file_attribute(&drive.top, mount),
        chain_text(drive, mount, TERMINATOR),
        drive.device
    ))
}

/// Gives an element of this host, which describes `own`, the files of `drive`. It keeps its settings.
fn with_files(
    (element, own): (Node<'_, '_>, &Drive),
    drive: &Drive,
    mount: &MountStatus,
) -> Result<Vec<Change>, String> {
    let drive = &Drive { settings: BTreeMap::new(), ..drive.clone() };
    drive.check().and_then(|()| Drive { settings: BTreeMap::new(), ..own.clone() }.check())?;
    let rest = match drive.end {
        ChainEnd::Complete => TERMINATOR,
        // This host knows by itself what lies below that file.
        _ if own.end == ChainEnd::Open && own.layers().any(|layer| Some(layer) == drive.layers().last()) => {
            let outside = Disk::of(element).chain.into_iter().nth(own.bases.len() + 1);
            outside.map_or("", |source| &element.document().input_text()[source.text])
        }
        _ => return Err(unknown_chain(drive)),
    };
    let source = child(element, "source").ok_or("a disk has no source")?;
    let (after, format) = (source.range().end..source.range().end, format!("type='{}'", drive.top.format));
    Ok(vec![
        (attribute_range(source, "file").ok_or("a disk has no file")?, file_attribute(&drive.top, mount)),
        match child(element, "driver").and_then(|driver| attribute_range(driver, "type")) {
            Some(range) => (range, format),
            None => (after.clone(), format!("<driver name='qemu' {format}/>")),
        },
        (child(element, "backingStore").map_or(after, |old| old.range()), chain_text(drive, mount, rest)),
    ])
}

/// The definition with the disks of `layout` in the place of those that it has in the volume of `mount`.
///
/// # Errors
/// Why the description is not enough for that.
pub fn rewritten(xml: &str, layout: &Layout, mount: &MountStatus, mounts: &[MountStatus]) -> Result<String, String> {
    let document = xml::parse(xml)?;
    let with_drive = |element| Some((element, Disk::of(element).drive(mount, mounts)?));
    let mut unmatched: Vec<_> = elements(document.root_element()).filter_map(with_drive).collect();
    let end = unmatched.last().ok_or("it has no disk in the volume")?.0.range().end;
    let (mut changes, mut added) = (Vec::new(), String::new());
    for drive in &layout.0 {
        let is_spare = |own: &Drive| !layout.0.iter().any(|other| other.top.path == own.top.path);
        let is_it =
            |(_, own): &(_, Drive)| own.top.path == drive.top.path || own.device == drive.device && is_spare(own);
        match unmatched.iter().position(is_it).map(|at| unmatched.remove(at)) {
            Some((_, own)) if own.conforms_to(drive) => {}
            Some((element, own)) => changes.extend(with_files((element, &own), drive, mount)?),
            None => added += &new_element(drive, mount)?,
        }
    }
    changes.extend(unmatched.into_iter().map(|(element, _)| (element.range(), String::new())));
    changes.push((end..end, added));
    Ok(xml::changed(xml, changes))
}

#[cfg(test)]
pub(crate) mod tests;
