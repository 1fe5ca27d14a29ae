//! The virtual hardware that a `.vmx` file or an OVF describes, as far as a libvirt definition needs it.

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hardware {
    pub processors: u32,
    pub cores_per_socket: u32,
    pub memory_mib: u64,
    pub firmware: Firmware,
    /// The guest has a driver for the controller of its boot disk.
    pub boot_controller: Controller,
    pub adapters: Vec<Adapter>,
    /// A sentence for each device or setting that the import does not carry over.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Firmware {
    Bios,
    Uefi,
    SecureBoot,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Controller {
    Ide,
    Paravirtual,
    LsiSas,
    /// SATA, NVMe, and the SCSI controllers that QEMU does not emulate.
    Other,
}

impl Controller {
    /// `model` is a `virtualDev` of a `.vmx` file, or a `ResourceSubType` of an OVF.
    pub(crate) fn of_scsi(model: &str) -> Self {
        match model.to_ascii_lowercase().as_str() {
            "pvscsi" | "virtualscsi" => Self::Paravirtual,
            "lsisas1068" | "lsilogicsas" => Self::LsiSas,
            _ => Self::Other,
        }
    }
}

/// A network adapter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adapter {
    pub model: AdapterModel,
    pub mac: Option<Mac>,
    /// The name of the port group or network.
    pub network: String,
    pub is_connected: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdapterModel {
    Vmxnet3,
    E1000,
    E1000e,
    Pcnet,
    Virtio,
}

impl AdapterModel {
    /// Nearly every guest has a driver for an E1000, so that replaces the models that QEMU lacks.
    pub(crate) fn named(model: &str) -> Self {
        match model.to_ascii_lowercase().as_str() {
            "vmxnet3" => Self::Vmxnet3,
            "e1000e" => Self::E1000e,
            "vlance" | "pcnet32" => Self::Pcnet,
            "virtio" | "virtio-net" => Self::Virtio,
            _ => Self::E1000,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mac([u8; 6]);

impl Mac {
    /// Twelve hexadecimal digits, with or without separators. Zeros are no address.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let digits = Some(text.trim().replace([':', '-'], "")).filter(|digits| digits.len() == 12)?;
        let number = u64::from_str_radix(&digits, 16).ok().filter(|number| *number > 0)?;
        number.to_be_bytes().last_chunk().copied().map(Self)
    }
}

impl std::fmt::Display for Mac {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}
