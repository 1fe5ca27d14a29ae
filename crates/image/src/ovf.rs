//! The description of an appliance (OVF, DMTF DSP0243): which disks it has, in which order, and in which files.
//!
//! Elements and attributes are matched by their local names, because the namespaces differ between versions and vendors.
//! Must not know: where the files are.

use roxmltree::{Document, Node};

#[derive(PartialEq, Eq, Debug)]
pub struct DescribedDisk {
    pub capacity_bytes: Option<u64>,
    /// `None`: the disk starts out empty.
    pub file: Option<DescribedFile>,
}

#[derive(PartialEq, Eq, Debug)]
pub struct DescribedFile {
    pub name: String,
    pub size_bytes: Option<u64>,
    /// The file comes in numbered pieces of this size.
    pub chunk_bytes: Option<u64>,
}

/// Text in UTF-8 or, after a byte order mark, in UTF-16.
#[must_use]
pub fn decode(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// Whether a file begins like a description.
#[must_use]
pub fn is_description(head: &[u8]) -> bool {
    let text = decode(head);
    text.trim_start().starts_with('<') && (text.contains("<Envelope") || text.contains(":Envelope"))
}

/// The disks: first the one that the VM boots from, then in the order in which they are attached, then in the order of the list.
///
/// # Errors
/// What is wrong with the description.
pub fn disks(bytes: &[u8]) -> Result<Vec<DescribedDisk>, String> {
    let text = decode(bytes);
    let document =
        Document::parse(text.trim_end_matches('\0')).map_err(|error| format!("it is not valid XML ({error})"))?;
    let root = document.root_element();
    if root.tag_name().name() != "Envelope" {
        return Err("it has no Envelope".to_owned());
    }
    let attached = attached(root);
    let mut disks: Vec<Node<'_, '_>> =
        named(root, "Disk").filter(|disk| attribute(*disk, "diskId").is_some()).collect();
    disks.sort_by_key(|disk| {
        let place = attached.iter().position(|id| Some(*id) == attribute(*disk, "diskId"));
        // oVirt marks the disk itself.
        (attribute(*disk, "boot") != Some("true"), place.unwrap_or(usize::MAX))
    });
    disks.into_iter().map(|disk| described(root, disk)).collect()
}

pub fn named<'a, 'i>(within: Node<'a, 'i>, name: &'static str) -> impl Iterator<Item = Node<'a, 'i>> {
    within.descendants().filter(move |node| node.tag_name().name() == name)
}

pub fn attribute<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    node.attributes().find(|found| found.name() == name).map(|found| found.value()).filter(|value| !value.is_empty())
}

pub fn field<'a>(item: Node<'a, '_>, name: &str) -> Option<&'a str> {
    item.children().find(|child| child.tag_name().name() == name)?.text().map(str::trim)
}

/// The ids of the disks in the hardware sections: by boot order, controller and address.
pub fn attached<'a>(root: Node<'a, '_>) -> Vec<&'a str> {
    let mut found = Vec::new();
    let mut controllers = Vec::new();
    for item in named(root, "HostResource").filter_map(|resource| resource.parent()) {
        let Some((_, id)) = field(item, "HostResource").and_then(|resource| resource.rsplit_once("/disk/")) else {
            continue;
        };
        let hardware = item.parent().unwrap_or(root);
        let controller = (hardware.id(), field(item, "Parent"));
        let rank = controllers.iter().position(|known| *known == controller).unwrap_or_else(|| {
            controllers.push(controller);
            controllers.len() - 1
        });
        let boot = named(hardware.parent().unwrap_or(root), "BootOrderSection")
            .position(|entry| attribute(entry, "instanceId").is_some_and(|id| Some(id) == field(item, "InstanceID")));
        let address = field(item, "AddressOnParent").and_then(|address| address.parse::<u32>().ok());
        found.push(((boot.unwrap_or(usize::MAX), rank, address), id));
    }
    found.sort_by_key(|(order, _)| *order);
    found.into_iter().map(|(_, id)| id).collect()
}

fn described(root: Node<'_, '_>, disk: Node<'_, '_>) -> Result<DescribedDisk, String> {
    let id = attribute(disk, "diskId").unwrap_or_default();
    if attribute(disk, "parentRef").is_some() {
        return Err(format!("disk {id:?} holds only the changes to another disk"));
    }
    let capacity_bytes = capacity_bytes(root, disk);
    let Some(reference) = attribute(disk, "fileRef") else {
        return match capacity_bytes {
            Some(1..) => Ok(DescribedDisk { capacity_bytes, file: None }),
            _ => Err(format!("disk {id:?} has neither a file nor a capacity")),
        };
    };
    let file = named(root, "File").find(|file| attribute(*file, "id") == Some(reference));
    let (file, name) = file
        .and_then(|file| Some((file, attribute(file, "href")?)))
        .ok_or_else(|| format!("it does not list the file of disk {id:?}"))?;
    let number = |key| attribute(file, key).and_then(|text| text.trim().parse().ok()).filter(|number| *number > 0);
    let file = DescribedFile { name: name.to_owned(), size_bytes: number("size"), chunk_bytes: number("chunkSize") };
    Ok(DescribedDisk { capacity_bytes, file: Some(file) })
}

fn capacity_bytes(root: Node<'_, '_>, disk: Node<'_, '_>) -> Option<u64> {
    let mut count = attribute(disk, "capacity")?;
    if let Some(key) = count.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')) {
        count = attribute(named(root, "Property").find(|property| attribute(*property, "key") == Some(key))?, "value")?;
    }
    let unit_bytes = unit_bytes(attribute(disk, "capacityAllocationUnits").unwrap_or("byte"))?;
    count.trim().parse::<u64>().ok()?.checked_mul(unit_bytes)
}

/// `units` is "byte", or a product such as "byte * 2^30".
pub fn unit_bytes(units: &str) -> Option<u64> {
    match units.replace(' ', "").strip_prefix("byte")? {
        "" => Some(1),
        factor => {
            let factor = factor.strip_prefix('*')?;
            let (base, exponent) = factor.split_once('^').unwrap_or((factor, "1"));
            base.parse::<u64>().ok()?.checked_pow(exponent.parse().ok()?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope(disks: &str, system: &str) -> String {
        format!(
            r#"<?xml version="1.0"?><o:Envelope xmlns:o="urn:o" xmlns:r="urn:r"><!-- <Disk diskId="no"/> -->
            <o:References><o:File o:id="fa" o:href="a&amp;a"/><o:File o:id="fb" o:href='b'/></o:References>
            <o:DiskSection>{disks}</o:DiskSection><o:VirtualSystem>{system}</o:VirtualSystem></o:Envelope>"#
        )
    }

    #[test]
    fn disks_are_ordered_by_boot_order_then_by_address_then_as_listed() {
        let order = |boot: &str, system: &str| -> Vec<String> {
            let listed =
                format!(r#"<o:Disk o:diskId="a" o:fileRef="fa"/><o:Disk o:diskId="b" o:fileRef="fb" {boot}/>"#);
            disks(envelope(&listed, system).as_bytes())
                .unwrap()
                .into_iter()
                .map(|disk| disk.file.unwrap().name)
                .collect()
        };
        let item = |disk: &str, address: u32| {
            format!(
                "<o:Item><r:AddressOnParent>{address}</r:AddressOnParent><r:HostResource>ovf:/disk/{disk}</r:HostResource>\
                 <r:InstanceID>1{address}</r:InstanceID><r:Parent>3</r:Parent></o:Item>"
            )
        };
        let hardware = format!("<o:VirtualHardwareSection>{}{}</o:VirtualHardwareSection>", item("a", 1), item("b", 0));
        assert_eq!(order("", ""), ["a&a", "b"]);
        assert_eq!(order(r#"o:boot="true""#, ""), ["b", "a&a"]);
        assert_eq!(order("", &hardware), ["b", "a&a"]);
        assert_eq!(order("", &format!(r#"{hardware}<r:BootOrderSection r:instanceId="11"/>"#)), ["a&a", "b"]);
    }

    #[test]
    fn an_empty_disk_has_the_capacity_of_its_property_also_in_utf16() {
        let text = envelope(
            r#"<o:Disk o:diskId="e" o:capacity="${size}" o:capacityAllocationUnits="byte * 2^30"/>"#,
            r#"<o:Property o:key="size" o:value="3"/>"#,
        );
        let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(is_description(&wide));
        assert_eq!(disks(&wide).unwrap(), [DescribedDisk { capacity_bytes: Some(3 << 30), file: None }]);
    }

    #[test]
    fn a_disk_that_cannot_be_followed_is_not_left_out() {
        for (disk, why) in [
            (r#"<o:Disk o:diskId="d" o:fileRef="none"/>"#, "does not list the file"),
            (r#"<o:Disk o:diskId="d" o:fileRef="fa" o:parentRef="p"/>"#, "only the changes"),
            (r#"<o:Disk o:diskId="d" o:capacity="many"/>"#, "neither a file nor a capacity"),
            ("<o:Disk", "not valid XML"),
        ] {
            assert!(disks(envelope(disk, "").as_bytes()).unwrap_err().contains(why), "{disk}");
        }
    }
}
