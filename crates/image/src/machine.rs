//! A whole VM of another hypervisor, from its `.vmx` file, OVF or OVA: its hardware, and its disks in their current state.

use crate::hardware::Hardware;
use crate::in_use::Running;
use crate::naming::has_ending;
use crate::source::{self, Source, SourceOptions};
use crate::vmx::{Vmx, VmxDisk};
use crate::{Format, ovf_hardware};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While};

/// Real `.vmx` files have a few KiB.
const VMX_READ_BYTES: u64 = 4 << 20;

pub struct Machine {
    pub hardware: Hardware,
    /// The boot disk comes first.
    pub disks: Vec<Source>,
}

fn no_vm(path: &Path, why: &str) -> Failure {
    Failure::input(format!(
        "{} cannot be imported as a VM, because {why}: name a .vmx, .ovf or .ova file, or import single disks with `weft image import`",
        path.display()
    ))
}

impl Machine {
    /// # Errors
    /// One sentence when the description or a disk is missing, damaged or in use.
    pub fn open(path: &Path, options: SourceOptions) -> Outcome<Self> {
        if path.is_dir() {
            return Err(no_vm(path, "it is a directory"));
        }
        // The `.vmtx` of a template has the same contents.
        if has_ending(path, "vmx") || has_ending(path, "vmtx") {
            return Self::of_vmx(path, options);
        }
        if crate::format_named_by(path).is_some_and(|format| format != Format::Ova) {
            return Err(no_vm(path, "it is named like a single disk"));
        }
        let source::Opened { disks, description } = source::open_described(path, options)?;
        let description = description.ok_or_else(|| no_vm(path, "it does not describe one"))?;
        Ok(Self { hardware: ovf_hardware::hardware(&description).map_err(|why| no_vm(path, &why))?, disks })
    }

    fn of_vmx(path: &Path, options: SourceOptions) -> Outcome<Self> {
        let (shown, mut text) = (path.display(), Vec::new());
        File::open(path)
            .and_then(|file| file.take(VMX_READ_BYTES).read_to_end(&mut text))
            .map_err(|error| Failure::input(format!("could not read {shown}: {error}")))?;
        let vmx = Vmx::parse(&text);
        if vmx.is_encrypted() {
            return Err(Failure::input(format!("{shown} is encrypted: remove the VM's TPM and decrypt it in VMware")));
        }
        let hardware = vmx.hardware().map_err(|why| no_vm(path, &why))?;
        if options.running == Running::Refuse {
            refuse_running(path, &vmx)?;
        }
        let (mut disks, mut devices_by_file) = (Vec::new(), BTreeMap::new());
        for disk in vmx.disks() {
            let top = place_of(path, &disk, options)?;
            let mut source = source::open(&top, SourceOptions { format: Some(Format::Vmdk), ..options })?.remove(0);
            // Disks on different datastores often have the same name.
            for file in source.named_files.iter().chain([&top]) {
                let other = devices_by_file.insert(file.clone(), disk.device.clone());
                if let Some(other) = other.filter(|other| *other != disk.device) {
                    return Err(Failure::input(format!(
                        "the disks {other} and {0} of {shown} would both be read from {file:?}: put the files of {0} into a \
                         subdirectory, and give its fileName that relative path",
                        disk.device
                    )));
                }
            }
            source.member = Some(disk.file);
            disks.push(source);
        }
        Ok(Self { hardware, disks })
    }
}

/// ESXi locks files on NFS with `.lck-*`, and Workstation with `*.lck`. Neither takes QEMU's locks.
fn refuse_running(path: &Path, vmx: &Vmx) -> Outcome {
    let refuse = |state: String| {
        Err(Failure::input(format!(
            "the VM of {} {state}: shut its guest down in VMware first, or add --even-if-running for a copy whose file systems may be damaged",
            path.display()
        )))
    };
    if vmx.is_suspended() {
        return refuse("is suspended".to_owned());
    }
    let directory = path.with_file_name(".");
    let entries = fs::read_dir(&directory).doing(format!("list {}", directory.display()))?;
    let mut names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    match names.find(|name| name.starts_with(".lck-") || name.ends_with(".lck")) {
        Some(lock) => refuse(format!("seems to run, because {lock:?} lies beside it")),
        None => Ok(()),
    }
}

/// A disk is read from the directory of the `.vmx` file, or from a subdirectory that its name leads to without a link.
fn place_of(vmx: &Path, disk: &VmxDisk, options: SourceOptions) -> Outcome<PathBuf> {
    let steps: Vec<&str> = disk.file.split(['/', '\\']).filter(|step| *step != ".").collect();
    let mut neighbour = vmx.to_owned();
    for step in &steps[..steps.len().saturating_sub(1)] {
        let directory = neighbour.with_file_name(step);
        if ["", ".."].contains(step) || !fs::symlink_metadata(&directory).is_ok_and(|found| found.is_dir()) {
            neighbour = vmx.to_owned();
            break;
        }
        neighbour = directory.join(vmx.file_name().unwrap_or_default());
    }
    let needs = format!("has its disk {} in another file", disk.device);
    Ok(options.beside.find(&neighbour, &needs, &[disk.file.as_bytes()])?.remove(0))
}
