//! The hardware of the one VM that an OVF describes. Resource types are those of `CIM_ResourceAllocationSettingData`.

use crate::hardware::{Adapter, AdapterModel, Controller, Firmware, Hardware, Mac};
use crate::ovf::{attached, attribute, decode, field, named, unit_bytes};
use roxmltree::{Document, Node};

const PROCESSOR: &str = "3";
const MEMORY: &str = "4";
const IDE_CONTROLLER: &str = "5";
const SCSI_CONTROLLER: &str = "6";
const ETHERNET_ADAPTER: &str = "10";

/// # Errors
/// What is missing or not understood.
pub fn hardware(bytes: &[u8]) -> Result<Hardware, String> {
    let text = decode(bytes);
    let document = Document::parse(text.trim_end_matches('\0')).map_err(|error| error.to_string())?;
    let root = document.root_element();
    if named(root, "VirtualSystem").count() > 1 {
        return Err("it describes several VMs".to_owned());
    }
    let items = items(root);
    let of_type = |wanted| items.iter().copied().filter(move |item| field(*item, "ResourceType") == Some(wanted));
    // A later item refines an earlier one.
    let (processor, memory) = (of_type(PROCESSOR).next_back(), of_type(MEMORY).next_back());
    let count = |name| processor.and_then(|item| field(item, name)?.parse().ok()).unwrap_or(1);
    // VirtualBox keeps the addresses in a section of its own.
    let mut other_macs = named(root, "Adapter")
        .filter(|adapter| attribute(*adapter, "enabled") == Some("true"))
        .map(|adapter| attribute(adapter, "MACAddress"));
    let adapters = of_type(ETHERNET_ADAPTER).map(|item| Adapter {
        model: AdapterModel::named(field(item, "ResourceSubType").unwrap_or_default()),
        mac: field(item, "Address").or(other_macs.next().flatten()).and_then(Mac::parse),
        network: field(item, "Connection").unwrap_or_default().to_owned(),
        is_connected: field(item, "AutomaticAllocation") != Some("false"),
    });
    let has_tpm = items.iter().any(|item| field(*item, "ResourceSubType") == Some("vmware.vtpm"));
    Ok(Hardware {
        processors: count("VirtualQuantity"),
        cores_per_socket: count("CoresPerSocket"),
        memory_mib: memory.and_then(memory_mib).ok_or("it does not give the size of the VM's memory")?,
        firmware: firmware(root),
        boot_controller: boot_controller(root, &items).unwrap_or(Controller::Other),
        adapters: adapters.collect(),
        warnings: has_tpm
            .then(|| "the TPM is left out, because an OVF lacks its state".to_owned())
            .into_iter()
            .collect(),
    })
}

/// The devices of the default deployment option, without the items that only give a range.
fn items<'a, 'i>(root: Node<'a, 'i>) -> Vec<Node<'a, 'i>> {
    let options = || named(root, "Configuration");
    let default = options().find(|option| attribute(*option, "default") == Some("true")).or_else(|| options().next());
    let default = default.and_then(|option| attribute(option, "id"));
    let is_chosen = |item: &Node<'_, '_>| {
        attribute(*item, "bound").is_none_or(|bound| bound == "normal")
            && attribute(*item, "configuration").is_none_or(|ids| ids.split_whitespace().any(|id| Some(id) == default))
    };
    let section = named(root, "ResourceType").next().and_then(|kind| kind.parent()?.parent());
    section.iter().flat_map(Node::children).filter(is_chosen).collect()
}

fn memory_mib(item: Node<'_, '_>) -> Option<u64> {
    let unit_bytes = match field(item, "AllocationUnits").unwrap_or("MegaBytes") {
        "KiloBytes" => 1 << 10,
        "MegaBytes" => 1 << 20,
        "GigaBytes" => 1 << 30,
        units => unit_bytes(units)?,
    };
    Some(field(item, "VirtualQuantity")?.parse::<u64>().ok()?.checked_mul(unit_bytes)?.div_ceil(1 << 20))
}

fn firmware(root: Node<'_, '_>) -> Firmware {
    let is_set = |key, value| {
        let mut settings = named(root, "Config").chain(named(root, "ExtraConfig"));
        settings.any(|it| attribute(it, "key") == Some(key) && attribute(it, "value") == Some(value))
    };
    let of_virtualbox = named(root, "Firmware").find_map(|firmware| attribute(firmware, "type"));
    match is_set("firmware", "efi") || of_virtualbox.is_some_and(|kind| kind.starts_with("EFI")) {
        true if is_set("bootOptions.efiSecureBootEnabled", "true") => Firmware::SecureBoot,
        true => Firmware::Uefi,
        false => Firmware::Bios,
    }
}

fn boot_controller(root: Node<'_, '_>, items: &[Node<'_, '_>]) -> Option<Controller> {
    let ending = format!("/disk/{}", attached(root).first()?);
    let disk = items.iter().find(|item| field(**item, "HostResource").is_some_and(|it| it.ends_with(&ending)))?;
    let parent = field(*disk, "Parent")?;
    let controller = *items.iter().find(|item| field(**item, "InstanceID") == Some(parent))?;
    match field(controller, "ResourceType")? {
        IDE_CONTROLLER => Some(Controller::Ide),
        SCSI_CONTROLLER => field(controller, "ResourceSubType").map(Controller::of_scsi),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYSTEM: &str = r#"<VirtualSystem><VirtualHardwareSection>
        <Item><ResourceType>3</ResourceType><VirtualQuantity>4</VirtualQuantity><CoresPerSocket>2</CoresPerSocket></Item>
        <Item configuration="small medium"><ResourceType>4</ResourceType><AllocationUnits>byte * 2^30</AllocationUnits><VirtualQuantity>2</VirtualQuantity></Item>
        <Item configuration="large"><ResourceType>4</ResourceType><VirtualQuantity>9000</VirtualQuantity></Item>
        <Item bound="max"><ResourceType>4</ResourceType><VirtualQuantity>9000</VirtualQuantity></Item>
        <Item><ResourceType>5</ResourceType><InstanceID>5</InstanceID></Item>
        <Item><ResourceType>6</ResourceType><InstanceID>6</InstanceID><ResourceSubType>lsilogicsas</ResourceSubType></Item>
        <Item><ResourceType>17</ResourceType><HostResource>ovf:/disk/a</HostResource><Parent>6</Parent></Item>
        <Item><ResourceType>10</ResourceType><ResourceSubType>VmxNet3</ResourceSubType><Address>00:50:56:00:00:07</Address></Item>
        <Config key="firmware" value="efi"/></VirtualHardwareSection></VirtualSystem>"#;

    #[test]
    fn the_hardware_is_that_of_the_default_deployment_option() {
        let options = r#"<Configuration id="large"/><Configuration id="medium" default="true"/>"#;
        let found = hardware(format!("<Envelope>{options}{SYSTEM}</Envelope>").as_bytes()).unwrap();
        assert_eq!((found.processors, found.cores_per_socket, found.memory_mib), (4, 2, 2048));
        assert_eq!((found.firmware, found.boot_controller), (Firmware::Uefi, Controller::LsiSas));
        assert_eq!(
            (found.adapters[0].model, found.adapters[0].mac),
            (AdapterModel::Vmxnet3, Mac::parse("005056000007"))
        );
    }

    #[test]
    fn the_disks_of_several_vms_are_not_given_to_one() {
        let refusal = hardware(format!("<Envelope>{SYSTEM}{SYSTEM}</Envelope>").as_bytes()).unwrap_err();
        assert!(refusal.contains("several VMs"), "{refusal}");
    }
}
