//! VMware's configuration of a VM: its hardware, and the files that have the current state of its disks.
//!
//! Must not know: where the files are.

use crate::hardware::{Adapter, AdapterModel, Controller, Firmware, Hardware, Mac};
use encoding_rs::{Encoding, UTF_8};
use std::collections::BTreeMap;

/// In the order in which disks are numbered.
const BUSES: [&str; 4] = ["ide", "scsi", "sata", "nvme"];
/// VMware's limit.
const ADAPTERS: u32 = 10;

/// The keys are in lower case.
pub struct Vmx(BTreeMap<String, String>);

#[derive(PartialEq, Eq, Debug)]
pub struct VmxDisk {
    /// For example `scsi0:1`.
    pub device: String,
    /// With snapshots, this names the newest delta.
    pub file: String,
}

fn entries(text: &str) -> impl Iterator<Item = (String, &str)> {
    let pairs = text.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| {
        let value = value.trim();
        let quoted = value.strip_prefix('"').and_then(|rest| rest.split('"').next());
        (key.trim().to_ascii_lowercase(), quoted.unwrap_or(value))
    })
}

/// VMware escapes a byte as `|22`.
fn unescaped(value: &str) -> String {
    crate::package::unescaped(&value.replace('%', "%25").replace('|', "%"))
}

/// The bus, controller and unit of a name such as `scsi0:1`.
fn address_of(device: &str) -> Option<(usize, u32, u32)> {
    let (bus, numbers) = BUSES.iter().enumerate().find_map(|(bus, name)| Some((bus, device.strip_prefix(name)?)))?;
    let (controller, unit) = numbers.split_once(':')?;
    Some((bus, controller.parse().ok()?, unit.parse().ok()?))
}

fn controller_of(device: &str) -> &str {
    device.split(':').next().unwrap_or_default()
}

impl Vmx {
    pub fn parse(bytes: &[u8]) -> Self {
        let text = UTF_8.decode(bytes).0;
        let label = entries(&text).find(|(key, _)| key == ".encoding").map(|(_, label)| label.as_bytes());
        let text = label.and_then(Encoding::for_label).unwrap_or(UTF_8).decode(bytes).0;
        Self(entries(&text).map(|(key, value)| (key, unescaped(value))).collect())
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn of(&self, device: &str, key: &str) -> Option<&str> {
        self.text(&format!("{device}.{key}"))
    }

    fn is(&self, device: &str, key: &str, wanted: &str) -> bool {
        self.of(device, key).is_some_and(|value| value.eq_ignore_ascii_case(wanted))
    }

    fn number<T: std::str::FromStr>(&self, key: &str) -> Result<Option<T>, String> {
        self.text(key).map(|text| text.trim().parse().map_err(|_| format!("its {key} is no number"))).transpose()
    }

    pub fn is_suspended(&self) -> bool {
        self.of("checkpoint", "vmstate").is_some()
    }

    pub fn is_encrypted(&self) -> bool {
        self.of("encryption", "keysafe").is_some()
    }

    /// The storage devices that are present, the boot disk first.
    fn devices(&self) -> Vec<&str> {
        let named = self.0.keys().filter_map(|key| key.strip_suffix(".present"));
        let mut devices: Vec<&str> = named
            .filter(|device| address_of(device).is_some() && self.is(device, "present", "true"))
            .filter(|device| !self.is(controller_of(device), "present", "false"))
            .collect();
        let boot_order = self.of("bios", "hddorder").unwrap_or_default().to_ascii_lowercase();
        let rank = |device: &str| boot_order.split(',').position(|listed| listed.trim() == device);
        devices.sort_by_key(|device| (rank(device).unwrap_or(usize::MAX), address_of(device)));
        devices
    }

    /// The boot disk comes first.
    pub fn disks(&self) -> Vec<VmxDisk> {
        let disk = |device: &str| {
            let file = self.of(device, "filename").filter(|file| file.to_ascii_lowercase().ends_with(".vmdk"))?;
            Some(VmxDisk { device: device.to_owned(), file: file.to_owned() })
        };
        self.devices().into_iter().filter_map(disk).collect()
    }

    /// # Errors
    /// What is missing or not understood.
    pub fn hardware(&self) -> Result<Hardware, String> {
        let disks = self.disks();
        let boot = controller_of(&disks.first().ok_or("it names no disk")?.device);
        let boot_controller = match boot.trim_end_matches(|c: char| c.is_ascii_digit()) {
            "ide" => Controller::Ide,
            "scsi" => Controller::of_scsi(self.of(boot, "virtualdev").unwrap_or_default()),
            _ => Controller::Other,
        };
        let firmware = match self.text("firmware").is_some_and(|firmware| firmware.eq_ignore_ascii_case("efi")) {
            true if self.is("uefi.secureboot", "enabled", "true") => Firmware::SecureBoot,
            true => Firmware::Uefi,
            false => Firmware::Bios,
        };
        Ok(Hardware {
            processors: self.number("numvcpus")?.unwrap_or(1),
            cores_per_socket: self.number("cpuid.corespersocket")?.unwrap_or(1),
            memory_mib: self.number("memsize")?.ok_or("it has no memSize")?,
            firmware,
            boot_controller,
            adapters: (0..ADAPTERS).filter_map(|number| self.adapter(&format!("ethernet{number}"))).collect(),
            warnings: self.warnings(&disks),
        })
    }

    fn adapter(&self, device: &str) -> Option<Adapter> {
        let address = if self.is(device, "addresstype", "static") { "address" } else { "generatedaddress" };
        let network = ["networkname", "dvs.portgroupid", "opaquenetwork.id", "vnet", "connectiontype"];
        self.is(device, "present", "true").then(|| Adapter {
            model: AdapterModel::named(self.of(device, "virtualdev").unwrap_or("vlance")),
            mac: self.of(device, address).and_then(Mac::parse),
            network: network.iter().find_map(|key| self.of(device, key)).unwrap_or_default().to_owned(),
            is_connected: !self.is(device, "startconnected", "false"),
        })
    }

    fn warnings(&self, disks: &[VmxDisk]) -> Vec<String> {
        let mut warnings = Vec::new();
        for device in self.devices() {
            let bus_sharing = self.of(controller_of(device), "sharedbus");
            if disks.iter().all(|disk| disk.device != device) {
                let is_drive = self.of(device, "devicetype").is_some_and(|kind| kind.to_lowercase().contains("cdrom"));
                warnings.extend((!is_drive).then(|| format!("the device {device} has no VMDK, and is left out")));
            } else if self.of(device, "mode").is_some_and(|mode| mode.ends_with("nonpersistent")) {
                warnings.push(format!("VMware discarded the writes to {device} at each power-off, and now they stay"));
            } else if self.is(device, "sharing", "multi-writer") || bus_sharing.is_some_and(|it| it != "none") {
                warnings.push(format!("other VMs may share the disk {device}, and this VM gets a copy of its own"));
            }
        }
        if self.is("pcipassthru0", "present", "true") {
            warnings.push("the PCI devices of the VMware host are left out".to_owned());
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WIKI: &str = r#"#!/usr/bin/vmware
        numvcpus = "4"
        cpuid.coresPerSocket = "2"
        memSize = "4096"
        scsi0.virtualDev = "pvscsi"
        scsi0:10.present = "TRUE"
        scsi0:10.fileName = "wiki_2.vmdk"
        scsi0:2.present = "true"
        scsi0:2.fileName = "100% |22wiki|22-000001.vmdk"
        scsi0:3.present = "FALSE"
        scsi0:3.fileName = "detached.vmdk"
        sata0:0.present = "TRUE"
        sata0:0.deviceType = "cdrom-image"
        sata0:0.fileName = "/vmfs/volumes/iso/setup.iso"
        ethernet0.present = "TRUE"
        ethernet0.virtualDev = "vmxnet3"
        ethernet0.addressType = "static"
        ethernet0.address = "00:50:56:AA:00:01"
        ethernet0.generatedAddress = "00:0c:29:00:00:02"
        ethernet0.networkName = "LAN"
    "#;

    fn files(text: &[u8]) -> Vec<String> {
        Vmx::parse(text).disks().into_iter().map(|disk| disk.file).collect()
    }

    #[test]
    fn the_hardware_and_the_present_disks_are_read() {
        assert_eq!(files(WIKI.as_bytes()), ["100% \"wiki\"-000001.vmdk", "wiki_2.vmdk"]);
        let hardware = Vmx::parse(WIKI.replace('\n', "\r\n").as_bytes()).hardware().unwrap();
        assert_eq!((hardware.processors, hardware.cores_per_socket, hardware.memory_mib), (4, 2, 4096));
        assert_eq!((hardware.firmware, hardware.boot_controller), (Firmware::Bios, Controller::Paravirtual));
        assert_eq!(hardware.adapters[0].mac.unwrap().to_string(), "00:50:56:aa:00:01");
        assert_eq!((hardware.adapters.len(), hardware.warnings), (1, Vec::new()));
    }

    #[test]
    fn an_address_of_zeros_is_none() {
        let text = WIKI.replace("00:50:56:AA:00:01", "00:00:00:00:00:00");
        assert_eq!(Vmx::parse(text.as_bytes()).hardware().unwrap().adapters[0].mac, None);
    }

    #[test]
    fn the_boot_disk_comes_first() {
        assert_eq!(files(format!("{WIKI}bios.hddOrder = \"scsi0:10\"").as_bytes())[0], "wiki_2.vmdk");
    }

    #[test]
    fn names_are_in_the_declared_encoding() {
        let text = b".encoding = \"windows-1252\"\nide0:0.present = \"TRUE\"\nide0:0.fileName = \"b\xfcro.vmdk\"";
        assert_eq!(files(text), ["büro.vmdk"]);
    }

    #[test]
    fn a_device_that_is_left_out_is_named() {
        let text = format!("{WIKI}scsi0:4.present = \"TRUE\"\nscsi0:4.deviceType = \"scsi-passthru\"");
        assert!(Vmx::parse(text.as_bytes()).hardware().unwrap().warnings[0].contains("scsi0:4"));
    }
}
