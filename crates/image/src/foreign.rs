//! Files that are known by their first bytes and that import does not read: archives, backups, streams and encrypted disks. Each comes
//! with the way to get at the disk in it.
//!
//! Guarantees: none of them is taken for a raw disk. Must not know: the formats that are imported.

use crate::shell::{quoted, quoted_option};
use std::path::Path;
use weft_command::Failure;

/// Holds every signature, and the first record of a snapshot stream.
pub const HEAD_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Foreign {
    /// Completes "FILE is ...".
    pub what: &'static str,
    /// `{file}` stands for the file as an argument, `{option}` for the file within QEMU's options.
    advice: &'static str,
}

const fn kind(what: &'static str, advice: &'static str) -> Foreign {
    Foreign { what, advice }
}

pub const ENCRYPTED_QCOW2: Foreign = kind(
    "encrypted",
    "decrypt it with `qemu-img convert --object secret,id=key,file=PASSWORD_FILE --image-opts \
     driver=qcow2,encrypt.key-secret=key,file.filename={option} NEW.raw` (no newline after the password) and import NEW.raw",
);
const LUKS1: Foreign = kind(
    "encrypted with LUKS",
    "unless the guest unlocks it itself, decrypt it with `qemu-img convert --object secret,id=key,file=PASSWORD_FILE --image-opts \
     driver=luks,key-secret=key,file.filename={option} NEW.raw` (no newline after the password) and import NEW.raw",
);
/// QEMU reads only the first version.
const LUKS2: Foreign = kind(
    "encrypted with LUKS2",
    "unless the guest unlocks it itself, open it with `cryptsetup open --readonly {file} NAME` and import /dev/mapper/NAME",
);
const SNAPSHOT_STREAM: Foreign = kind("a Weft snapshot stream", "restore it with `weft snapshot import {file} VOLUME`");
const METADATA_BACKUP: Foreign = kind(
    "a backup of a Weft cluster's metadata, which holds no disk",
    "see `weft cluster recover --help` for how to restore from it",
);
const ZFS: Foreign =
    kind("a ZFS send stream", "receive it with `zfs receive POOL/NAME < {file}` and import /dev/zvol/POOL/NAME");
const VEEAM: Foreign = kind(
    "a Veeam backup",
    "restore its disks with Veeam's extract utility, `extract -restore {file} DIRECTORY`, and import those",
);
const ESXI_DELTA: Foreign = kind(
    "the delta file of a VMware snapshot",
    "import its descriptor, the small .vmdk without -delta or -sesparse in its name, with `--with-named-files`",
);
const MEMORY: Foreign = kind("the saved memory of a VM", "import the VM's disk image instead");
const WEB_PAGE: Foreign = kind("a web page", "download the image again, from its direct link");
const ZSTD: Foreign = kind("compressed by zstd", "unpack it with `zstd -dc < {file} > NEW` and import NEW");
const CONVERT: &str = "convert it with `qemu-img convert -O qcow2 {file} NEW.qcow2` and import NEW.qcow2";
const DECRYPT: &str = "decrypt it with the program that encrypted it, and import the result";

/// Offset, signature, and what has it. The first match counts.
const SIGNATURES: &[(usize, &[u8], Foreign)] = &[
    // Import unpacks one layer of compression. These are for a second layer, and for backing files.
    (0, b"\x1f\x8b", kind("compressed by gzip", "unpack it with `gzip -dc < {file} > NEW` and import NEW")),
    (0, b"\xfd7zXZ\0", kind("compressed by xz", "unpack it with `xz -dc < {file} > NEW` and import NEW")),
    (0, b"\x28\xb5\x2f\xfd", ZSTD),
    (0, b"\x50\x2a\x4d\x18", ZSTD),
    (0, b"BZh", kind("compressed by bzip2", "unpack it with `bzip2 -dc < {file} > NEW` and import NEW")),
    (0, b"\x04\x22\x4d\x18", kind("compressed by lz4", "unpack it with `lz4 -dc < {file} > NEW` and import NEW")),
    (0, b"\x89LZO\0", kind("compressed by lzop", "unpack it with `lzop -dc < {file} > NEW` and import NEW")),
    (0, b"PK\x03\x04", kind("a zip archive", "unpack it with `unzip {file}` and import the image in it")),
    (0, b"7z\xbc\xaf\x27\x1c", kind("a 7-Zip archive", "unpack it with `7z x {file}` and import the image in it")),
    (0, b"Rar!\x1a\x07", kind("a RAR archive", "unpack it with `unar {file}` and import the image in it")),
    (
        0,
        b"07070",
        kind("a cpio archive", "unpack it with `cpio -id --no-absolute-filenames < {file}` and import the image in it"),
    ),
    (0, b"QFI\xfb\0\0\0\x01", kind("an image in the old qcow format", CONVERT)),
    (0, b"QED\0", kind("a QED image", CONVERT)),
    (0, b"WithoutFreeSpace", kind("a Parallels image", CONVERT)),
    (0, b"WithouFreSpacExt", kind("a Parallels image", CONVERT)),
    (0, b"Bochs Virtual HD Image", kind("a Bochs image", CONVERT)),
    (0, b"COWD", ESXI_DELTA),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0", ESXI_DELTA),
    (0, b"LUKS\xba\xbe\0\x01", LUKS1),
    (0, b"LUKS\xba\xbe", LUKS2),
    (0, b"Salted__", kind("encrypted with OpenSSL", DECRYPT)),
    (0, b"age-encryption.org/", kind("encrypted with age", DECRYPT)),
    (0, b"-----BEGIN PGP MESSAGE", kind("encrypted with OpenPGP", DECRYPT)),
    (
        0,
        b"VMA\0",
        kind(
            "a Proxmox backup (VMA)",
            "unpack it on a Proxmox host with `vma extract {file} DIRECTORY` and import the .raw files",
        ),
    ),
    (
        0,
        b"\x2f\x7f\x41\xed\x91\xfd\x0f\xcd",
        kind(
            "the index of a disk on a Proxmox Backup Server",
            "restore the disk with `proxmox-backup-client restore SNAPSHOT NAME.img NEW.raw` and import NEW.raw",
        ),
    ),
    // A tar archive, whose first member has this name.
    (
        0,
        b"ova.xml\0",
        kind(
            "a XenServer or XCP-ng export (XVA)",
            "on such a host, run `xe vm-import filename={file}`, then `xe vdi-export uuid=UUID format=vhd filename=NEW.vhd` for each \
             disk, and import NEW.vhd",
        ),
    ),
    // The length and the name of the digest that the backup uses.
    (8, b"\x03\0\0\0md5", VEEAM),
    (8, b"\x06\0\0\0sha256", VEEAM),
    // In the byte order of the sender.
    (8, b"\xac\xcb\xba\xf5\x02\0\0\0", ZFS),
    (8, b"\0\0\0\x02\xf5\xba\xcb\xac", ZFS),
    (
        0,
        b"rbd diff v",
        kind(
            "a Ceph RBD diff",
            "apply it with `rbd import-diff {file} POOL/NAME`, run `rbd export POOL/NAME NEW.raw` and import NEW.raw",
        ),
    ),
    (
        0,
        b"rbd image v",
        kind(
            "a Ceph RBD export with snapshots",
            "run `rbd import --export-format 2 {file} POOL/NAME` and `rbd export POOL/NAME NEW.raw`, and import NEW.raw",
        ),
    ),
    (
        0,
        b"btrfs-stream\0",
        kind("a btrfs send stream", "receive it with `btrfs receive -f {file} DIRECTORY` and import the image in it"),
    ),
    (
        0,
        b"xFSdump0",
        kind("an XFS dump", "restore it with `xfsrestore -f {file} DIRECTORY` and import the image in it"),
    ),
    (
        0,
        b"partclone-image",
        kind(
            "a Clonezilla or Partclone image of one partition",
            "restore it with Clonezilla to a disk, and import that disk",
        ),
    ),
    (
        0,
        b"\0ntfsclone-image",
        kind(
            "an ntfsclone image",
            "unpack it with `ntfsclone --restore-image --output NEW.raw {file}` and import NEW.raw",
        ),
    ),
    (
        0,
        b"\x3a\xff\x26\xed",
        kind("an Android sparse image", "unpack it with `simg2img {file} NEW.raw` and import NEW.raw"),
    ),
    (
        0,
        b"EVF\t\r\n\xff\0",
        kind("an EnCase image (EWF)", "unpack it with `ewfexport -u -f raw -t NEW {file}` and import NEW.raw"),
    ),
    (0, b"MSWIM\0\0\0", kind("a Windows archive of files (WIM)", "install from it in a VM")),
    (0, b"QEVM\0\0\0", MEMORY),
    (0, b"LibvirtQemud", MEMORY),
    (0, b"Xen saved domain", MEMORY),
    (0, b"WEFTMAP1", kind("a copy of a Weft cluster map, which holds no disk", "see `weft cluster recover --help`")),
    (
        0,
        b".encoding = ",
        kind("the configuration of a VMware VM", "import the .vmdk files that it lists, with `--with-named-files`"),
    ),
    (0, b"<!DOCTYPE html", WEB_PAGE),
    (0, b"<!doctype html", WEB_PAGE),
    (0, b"<html", WEB_PAGE),
];

/// Whether a file that begins so is from `weft cluster backup`. `head` has its first [`HEAD_BYTES`].
#[must_use]
pub fn is_metadata_backup(head: &[u8]) -> bool {
    recognise(head) == Some(METADATA_BACKUP)
}

/// `head`: the first [`HEAD_BYTES`] of the file, or all of a shorter one.
#[must_use]
pub fn recognise(head: &[u8]) -> Option<Foreign> {
    if head.starts_with(b"WEFTSNAP") {
        // Both have the same signature. Only in a stream does a record with its checksum follow.
        let first = weft_backup::stream::Reader::new(head).and_then(|mut stream| stream.read());
        return Some(if first.is_ok() { SNAPSHOT_STREAM } else { METADATA_BACKUP });
    }
    let has = |at: usize, signature: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(signature));
    let listed = SIGNATURES.iter().find(|(at, signature, _)| has(*at, signature)).map(|(_, _, foreign)| *foreign);
    let is_encrypted_qcow2 = has(0, b"QFI\xfb") && head.get(32..36).is_some_and(|method| method != [0; 4]);
    listed.or(is_encrypted_qcow2.then_some(ENCRYPTED_QCOW2))
}

impl Foreign {
    #[must_use]
    pub fn refuse(self, path: &Path) -> Failure {
        Failure::input(format!(
            "{} is {}: {} (or, if these bytes are the disk, add `--format raw`)",
            path.display(),
            self.what,
            self.advice_for(path)
        ))
    }

    /// When it was found in a file that `program` compressed.
    #[must_use]
    pub fn refuse_compressed(self, path: &Path, program: &str) -> Failure {
        Failure::input(format!(
            "{} is compressed by {program}, and its content is {}: run `{program} -dc < {} > UNPACKED`, then {}",
            path.display(),
            self.what,
            quoted(path),
            self.advice_for(Path::new("UNPACKED"))
        ))
    }

    fn advice_for(self, path: &Path) -> String {
        if self.advice.contains("{option}") {
            self.advice.replace("{option}", &quoted_option(path))
        } else {
            self.advice.replace("{file}", &quoted(path))
        }
    }
}
