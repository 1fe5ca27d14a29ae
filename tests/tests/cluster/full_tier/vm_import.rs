//! A VM with two disks and a snapshot goes from a VMware directory in the volume to running under libvirt, with a standby.

use std::fs;
use std::path::Path;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::libvirt::{Hypervisor, MIGRATION_URI, MOUNT, make_networks};
use weft_tests::program::{run, said};
use weft_tests::snapshots::tree;

const DISK_BYTES: usize = 4 << 20;
/// Writes itself to the first sector of the second disk through the BIOS, and halts.
const BOOT_CODE: &[u8] = b"\x31\xc0\x8e\xc0\xbb\x00\x7c\xb8\x01\x03\xb9\x01\x00\xba\x81\x00\xcd\x13\xf4\xeb\xfd";
const VMX: &str = r#".encoding = "UTF-8"
numvcpus = "2"
memSize = "128"
scsi0.present = "TRUE"
scsi0.virtualDev = "pvscsi"
scsi0:0.present = "TRUE"
scsi0:0.fileName = "wiki-000001.vmdk"
scsi0:1.present = "TRUE"
scsi0:1.fileName = "wiki_1.vmdk"
ethernet0.present = "TRUE"
ethernet0.virtualDev = "vmxnet3"
ethernet0.addressType = "vpx"
ethernet0.generatedAddress = "00:50:56:91:48:C7"
"#;

fn boot_sector() -> Vec<u8> {
    [BOOT_CODE, &[0; 510][BOOT_CODE.len()..], &[0x55, 0xaa]].concat()
}

/// Only the snapshot can boot. Returns the current contents of the first disk.
fn make_datastore(directory: &Path) -> Vec<u8> {
    fs::create_dir_all(directory).unwrap();
    for (seed, name) in [(1, "wiki"), (2, "wiki_1")] {
        let sectors = DISK_BYTES / 512;
        let descriptor = format!(
            "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=ffffffff\ncreateType=\"vmfs\"\nRW {sectors} VMFS \"{name}-flat.vmdk\"\n"
        );
        fs::write(directory.join(format!("{name}.vmdk")), descriptor).unwrap();
        fs::write(directory.join(format!("{name}-flat.vmdk")), pattern(seed, 0, DISK_BYTES)).unwrap();
    }
    fs::write(directory.join("wiki.vmx"), VMX).unwrap();
    fs::write(directory.join("boot"), boot_sector()).unwrap();
    let snapshot = "qemu-img create -q -f vmdk -F vmdk -b wiki.vmdk wiki-000001.vmdk
                    qemu-io -c 'write -s boot 0 512' -c 'write -P 0 1M 128k' wiki-000001.vmdk";
    let _ = run(Command::new("sh").args(["-ec", snapshot]).current_dir(directory));
    let mut current = pattern(1, 0, DISK_BYTES);
    current[..512].copy_from_slice(&boot_sector());
    current[1 << 20..][..128 << 10].fill(0);
    current
}

#[test]
fn a_vm_of_vmware_runs_with_a_standby_after_three_commands_and_its_clone_beside_it() {
    let cluster = Cluster::start();
    make_networks();
    let (mount, datastore) = (cluster.mount(), cluster.mount().join("esxi/wiki"));
    let current = make_datastore(&datastore);
    let [host, _standby] = [1, 2].map(|number| Hypervisor::install(&cluster, number));
    let refuses = |line: &str, says: &str| {
        let refusal = said(&host.try_shell(line));
        assert!(refusal.contains(says), "{refusal}");
    };
    let import = format!("weft vm import {MOUNT}/esxi/wiki/wiki.vmx vms/wiki");
    fs::write(datastore.join(".lck-01"), "").unwrap();
    refuses(&import, "seems to run");
    fs::remove_file(datastore.join(".lck-01")).unwrap();
    fs::write(datastore.join("twice.vmx"), VMX.replace("wiki_1.vmdk", "/vmfs/volumes/other/wiki/wiki.vmdk")).unwrap();
    refuses(&import.replace("wiki.vmx", "twice.vmx"), "would both be read from");
    let before = tree(&datastore);

    assert_eq!(host.shell(&import).matches("on a clone of").count(), 2);
    host.shell(&format!("weft ha add wiki --sync --uri '{MIGRATION_URI}'"));
    host.shell("weft ha start wiki");
    let has_booted = |vm: &str| fs::read(mount.join(vm).join("disk-2.raw")).unwrap()[..512] == boot_sector();
    wait_until("the guest to boot", HEAL_PATIENCE, || has_booted("wiki"));
    assert!(fs::read(mount.join("wiki/disk.raw")).unwrap() == current);
    assert_eq!(tree(&datastore), before);
    let info = || cluster.json(&["vm", "info", "vms/wiki"]);
    wait_until("the standby", HEAL_PATIENCE, || info()["ha"]["standbys"].as_array().unwrap().len() == 1);
    let runner = info()["hosts"][0].as_str().unwrap().to_owned();
    assert!(info()["space"]["own_bytes"].as_u64().unwrap() < 1 << 20);
    let xml = host.shell("virsh dumpxml wiki");
    for part in ["00:50:56:91:48:c7", "vmxnet3", "vmpvscsi", ">2</vcpu>", ">131072</memory>"] {
        assert!(xml.contains(part), "{part}: {xml}");
    }
    assert_eq!(host.shell("virsh pool-list --all --name").trim(), "");

    host.shell(&format!(
        "weft vm clone vms/wiki vms/test --links-down; dd if=/dev/zero of={MOUNT}/test/disk-2.raw count=1 conv=notrunc,fsync
         virsh define {MOUNT}/test/test.xml; virsh start test"
    ));
    wait_until("the clone to boot", HEAL_PATIENCE, || has_booted("test"));
    refuses("weft vm delete vms/wiki --yes", "in use by a running VM");
    host.shell(&format!("virsh -c qemu+tcp://{runner}/system destroy wiki; virsh destroy test"));
    wait_until("the deletion", HEAL_PATIENCE, || host.try_shell("weft vm delete vms/wiki --yes").status.success());
    assert_eq!(cluster.json(&["ha", "list"]), serde_json::json!([]));

    // Outside the volume the disks are copied.
    let outside = cluster.files().join("outside");
    make_datastore(&outside);
    for (name, from, to) in [("sas", "pvscsi", "lsisas1068"), ("sata", "pvscsi", "lsilogic"), ("ide", "scsi0", "ide0")]
    {
        fs::write(outside.join("wiki.vmx"), VMX.replace(from, to)).unwrap();
        host.shell(&format!("weft vm import {}/wiki.vmx vms/{name}; virsh start {name}", outside.display()));
        wait_until(name, HEAL_PATIENCE, || has_booted(name));
        host.shell(&format!("virsh destroy {name}"));
    }
}
