//! The libvirt definition of an imported VM. `virt-install` writes it, on devices for which the guest has drivers already.

use std::path::Path;
use std::process::{Command, Stdio};
use weft_command::{Failure, Outcome};
use weft_image::hardware::{AdapterModel, Controller, Firmware, Hardware};

/// Stands for the VM's directory. `virt-install` would define a storage pool for the real one, and needs it to exist.
const DIRECTORY: &str = "/WEFT-DIRECTORY";
const DISK_OPTIONS: &str = "cache=none,io=native,discard=unmap,error_policy=stop";

pub struct Domain<'a> {
    pub name: &'a str,
    pub hardware: &'a Hardware,
    /// The names of its files, the boot disk first.
    pub disks: &'a [String],
    /// One for each network of the VM, in the order of its adapters.
    pub bridges: &'a [String],
}

/// The bus of all disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bus {
    Ide,
    /// With libvirt's name of the controller.
    Scsi(&'static str),
    Sata,
}

impl Domain<'_> {
    /// Debian's OVMF boots from neither of VMware's SCSI controllers.
    fn bus(&self) -> Bus {
        match (self.hardware.firmware, self.hardware.boot_controller, self.disks.len()) {
            (Firmware::Bios, Controller::Ide, ..=4) => Bus::Ide,
            (Firmware::Bios, Controller::Paravirtual, ..=16) => Bus::Scsi("vmpvscsi"),
            (Firmware::Bios, Controller::LsiSas, ..=8) => Bus::Scsi("lsisas1068"),
            _ => Bus::Sata,
        }
    }

    pub fn summary(&self) -> String {
        let Hardware { processors, memory_mib, .. } = self.hardware;
        let firmware = match self.hardware.firmware {
            Firmware::Bios => "BIOS",
            Firmware::Uefi => "UEFI",
            Firmware::SecureBoot => "UEFI with Secure Boot",
        };
        let bus = match self.bus() {
            Bus::Ide => "IDE",
            Bus::Scsi(model) => model,
            Bus::Sata => "SATA",
        };
        let macs = self.hardware.adapters.iter().filter_map(|adapter| Some(format!(", {}", adapter.mac?)));
        format!(
            "processors: {processors}, memory: {memory_mib} MiB, {firmware}, disks on {bus}{}",
            macs.collect::<String>()
        )
    }

    /// The bridge of an adapter's network. One bridge must not join networks that were separate.
    fn bridge_of(&self, network: &str) -> Option<&String> {
        let mut networks: Vec<&str> = Vec::new();
        for adapter in &self.hardware.adapters {
            networks.extend((!networks.contains(&adapter.network.as_str())).then_some(adapter.network.as_str()));
        }
        self.bridges.get(networks.iter().position(|known| *known == network)?)
    }

    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.hardware.warnings.clone();
        for (number, adapter) in (1..).zip(&self.hardware.adapters) {
            if self.bridge_of(&adapter.network).is_none() {
                let network = &adapter.network;
                warnings.push(format!(
                    "the link of adapter {number} is down, because no --bridge is left for its network {network:?}"
                ));
            }
            if adapter.mac.is_none() {
                warnings.push(format!("adapter {number} gets a new MAC address, because the description has none"));
            }
        }
        warnings
    }

    fn options(&self) -> Vec<(&'static str, String)> {
        let Hardware { processors, cores_per_socket, memory_mib, firmware, .. } = *self.hardware;
        let (cores, bus) =
            (if processors.is_multiple_of(cores_per_socket) { cores_per_socket.max(1) } else { 1 }, self.bus());
        let mut options = vec![
            ("name", self.name.to_owned()),
            ("memory", memory_mib.to_string()),
            ("vcpus", format!("{processors},sockets={},cores={cores},threads=1", processors / cores)),
            ("machine", if bus == Bus::Ide { "pc" } else { "q35" }.to_owned()),
            ("osinfo", "generic".to_owned()),
            ("graphics", "vnc".to_owned()),
            ("video", "vga".to_owned()),
            ("channel", "unix,target.type=virtio,target.name=org.qemu.guest_agent.0".to_owned()),
            ("check", "all=off".to_owned()),
        ];
        if firmware != Firmware::Bios {
            let enabled = if firmware == Firmware::SecureBoot { "yes" } else { "no" };
            let features = ["secure-boot", "enrolled-keys"].iter().zip(0..).map(|(feature, number)| {
                format!(",firmware.feature{number}.name={feature},firmware.feature{number}.enabled={enabled}")
            });
            // `weft ha` needs the variables in the volume.
            options.push(("boot", format!("firmware=efi,nvram={DIRECTORY}/nvram.fd{}", features.collect::<String>())));
            options.extend((firmware == Firmware::SecureBoot).then(|| ("features", "smm.state=on".to_owned())));
        }
        if let Bus::Scsi(model) = bus {
            options.push(("controller", format!("scsi,model={model}")));
        }
        for (index, file) in self.disks.iter().enumerate() {
            let place = match bus {
                Bus::Ide => "bus=ide".to_owned(),
                Bus::Sata => "bus=sata".to_owned(),
                Bus::Scsi(_) => {
                    format!("bus=scsi,address.type=drive,address.controller=0,address.target={index},address.unit=0")
                }
            };
            let source = format!(
                "path=/dev/null,xpath1.set=./@type=file,xpath2.delete=./source,xpath3.set=./source/@file={DIRECTORY}/{file}"
            );
            options.push(("disk", format!("{source},driver.type=raw,{DISK_OPTIONS},{place},boot.order={}", index + 1)));
        }
        for adapter in &self.hardware.adapters {
            let model = match adapter.model {
                AdapterModel::Vmxnet3 => "vmxnet3",
                AdapterModel::E1000 => "e1000",
                AdapterModel::E1000e => "e1000e",
                AdapterModel::Pcnet => "pcnet",
                AdapterModel::Virtio => "virtio",
            };
            let own_bridge = self.bridge_of(&adapter.network);
            let bridge = own_bridge.or(self.bridges.last()).map_or("", String::as_str);
            let link = if own_bridge.is_some() && adapter.is_connected { "" } else { ",link.state=down" };
            let mac = adapter.mac.map(|mac| format!(",mac={mac}")).unwrap_or_default();
            options.push(("network", format!("bridge={bridge},model={model}{mac}{link}")));
        }
        options.extend(self.hardware.adapters.is_empty().then(|| ("network", "none".to_owned())));
        options
    }

    /// It changes nothing in libvirt. `directory` is where this host has the VM.
    pub fn xml(&self, directory: &Path) -> Outcome<String> {
        let mut command = Command::new("virt-install");
        command.args(["--connect", weft_ha::libvirt::URI, "--print-xml", "--dry-run", "--import"]);
        command.args(self.options().iter().map(|(name, value)| format!("--{name}={value}")));
        let output = command.stdin(Stdio::null()).output().map_err(|error| {
            Failure::failed(format!(
                "could not run virt-install ({error}): type this on a libvirt host, after `apt install virtinst`"
            ))
        })?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            let said = said.rsplit("ERROR").next().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
            return Err(Failure::failed(format!("virt-install could not describe the VM: {said}")));
        }
        Ok(String::from_utf8_lossy(&output.stdout)
            .replace(DIRECTORY, &weft_ha::xml::escaped(&directory.to_string_lossy())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_image::hardware::Adapter;

    fn values(firmware: Firmware, bridges: &[&str], option: &str) -> Vec<String> {
        let adapter = |network: &str| Adapter {
            model: AdapterModel::E1000,
            mac: None,
            network: network.into(),
            is_connected: true,
        };
        let hardware = Hardware {
            processors: 2,
            cores_per_socket: 0,
            memory_mib: 512,
            firmware,
            boot_controller: Controller::Paravirtual,
            adapters: vec![adapter("LAN"), adapter("DMZ"), adapter("LAN")],
            warnings: Vec::new(),
        };
        let bridges: Vec<String> = bridges.iter().map(|bridge| (*bridge).to_owned()).collect();
        let options =
            Domain { name: "web", hardware: &hardware, disks: &["disk.raw".into()], bridges: &bridges }.options();
        options.into_iter().filter(|(name, _)| *name == option).map(|(_, value)| value).collect()
    }

    #[test]
    fn networks_that_were_separate_are_not_joined() {
        let [lan, dmz, down] =
            ["bridge=br0,model=e1000", "bridge=dmz,model=e1000", "bridge=br0,model=e1000,link.state=down"];
        assert_eq!(values(Firmware::Bios, &["br0"], "network"), [lan, down, lan]);
        assert_eq!(values(Firmware::Bios, &["br0", "dmz"], "network"), [lan, dmz, lan]);
    }

    #[test]
    fn the_controller_stays_if_the_firmware_boots_from_it() {
        assert_eq!(values(Firmware::Bios, &["br0"], "controller"), ["scsi,model=vmpvscsi"]);
        assert!(values(Firmware::Uefi, &["br0"], "disk")[0].contains("bus=sata"));
    }
}
