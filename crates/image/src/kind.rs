//! What an image is, told by its first and last bytes, before any tool opens it.
//!
//! An image may come from a stranger, and most formats can name other files, whose contents a tool would then read as if they
//! were the disk. So the formats that do that are recognised here, before a tool can follow a name.

use crate::foreign;
use crate::shell::{quoted, quoted_option};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use weft_command::{Failure, Outcome, While};

/// How the bytes of a disk are kept. The names are those that people know; QEMU's are in `qemu_name`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Raw,
    Qcow2,
    /// VMware
    Vmdk,
    /// VirtualBox
    Vdi,
    /// Hyper-V and Azure, older
    Vhd,
    /// Hyper-V
    Vhdx,
    /// An appliance with its disks
    Ova,
}

impl Format {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
            Self::Vmdk => "vmdk",
            Self::Vdi => "vdi",
            Self::Vhd => "vhd",
            Self::Vhdx => "vhdx",
            Self::Ova => "ova",
        }
    }

    /// As QEMU's tools call it.
    #[must_use]
    pub(crate) const fn qemu_name(self) -> &'static str {
        match self {
            Self::Vhd => "vpc",
            other => other.name(),
        }
    }
}

/// One disk: a whole file, or a part of one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disk {
    pub format: Format,
    /// Bytes of the file that belong to it.
    pub part: Range<u64>,
}

pub const SECTOR_BYTES: u64 = 512;
const HEAD_BYTES: usize = 512;
/// A fixed VHD is a raw disk with this behind it.
const VHD_FOOTER_BYTES: u64 = 512;
const VHD_COOKIE: &[u8] = b"conectix";
const VHD_SIZE_AT: usize = 48;
const VDI_SIGNATURE: [u8; 4] = [0x7f, 0x10, 0xda, 0xbe];
const VDI_SIGNATURE_AT: usize = 64;
const TAR_SIGNATURE: &[u8] = b"ustar";
const TAR_SIGNATURE_AT: usize = 257;

/// Of a block device too.
///
/// # Errors
/// When it has no end.
pub fn length_of(file: &File, path: &Path) -> Outcome<u64> {
    rustix::fs::seek(file, rustix::fs::SeekFrom::End(0)).doing(format!("find the end of {}", path.display()))
}

/// The first `bytes` of this part of a file, or all of a shorter part.
///
/// # Errors
/// When they cannot be read.
pub fn first_bytes(file: &File, part: &Range<u64>, bytes: u64, path: &Path) -> Outcome<Vec<u8>> {
    let mut head = vec![0; (part.end - part.start).min(bytes) as usize];
    file.read_exact_at(&mut head, part.start).doing(format!("read {}", path.display()))?;
    Ok(head)
}

/// What this part of a file is.
///
/// # Errors
/// One sentence when it is no disk image that can be read.
pub fn disk(file: &File, part: Range<u64>, path: &Path, wanted: Option<Format>) -> Outcome<Disk> {
    let head = head_of(file, part.start, part.end).doing(format!("read {}", path.display()))?;
    if wanted.is_none()
        && let Some(found) = foreign::recognise(&first_bytes(file, &part, foreign::HEAD_BYTES, path)?)
    {
        return Err(found.refuse(path));
    }
    let format = wanted.unwrap_or_else(|| told_by(&head));
    refuse_other_files(format, &head, path)?;
    let length = part.end - part.start;
    if matches!(format, Format::Raw | Format::Vhd) && length > VHD_FOOTER_BYTES {
        let footer = head_of(file, part.end - VHD_FOOTER_BYTES, part.end).doing(format!("read {}", path.display()))?;
        let (is_fixed, size_bytes) = (is_fixed_vhd(&footer), big_long(&footer, VHD_SIZE_AT));
        if is_fixed && size_bytes == length - VHD_FOOTER_BYTES {
            return Ok(Disk { format: Format::Vhd, part: part.start..part.end - VHD_FOOTER_BYTES });
        }
        let ends_like_vhd = footer.starts_with(VHD_COOKIE) || format == Format::Vhd;
        if ends_like_vhd && !head.starts_with(VHD_COOKIE) && wanted != Some(Format::Raw) {
            return Err(Failure::input(format!(
                "{} is a damaged or truncated vhd: get a whole copy and import that (or, if these bytes are the disk, add \
                 `--format raw`)",
                path.display()
            )));
        }
    }
    Ok(Disk { format, part })
}

/// Whether a VHD's disk is all that lies before its footer.
#[must_use]
pub fn is_fixed_vhd(footer: &[u8; HEAD_BYTES]) -> bool {
    const FIXED: u32 = 2;
    const CHECKSUM: Range<usize> = 64..68;
    let sum: u32 = footer.iter().enumerate().filter(|(at, _)| !CHECKSUM.contains(at)).map(|(_, b)| u32::from(*b)).sum();
    footer.starts_with(VHD_COOKIE) && big_word(footer, 60) == FIXED && big_word(footer, CHECKSUM.start) == !sum
}

/// Up to 512 bytes; what the file does not have reads as zeros.
fn head_of(file: &File, from: u64, end: u64) -> std::io::Result<[u8; HEAD_BYTES]> {
    let mut head = [0; HEAD_BYTES];
    let length = (end - from).min(HEAD_BYTES as u64) as usize;
    file.read_exact_at(&mut head[..length], from)?;
    Ok(head)
}

/// The format of a file that begins with these bytes. A fixed VHD begins like a raw disk.
#[must_use]
pub fn told_by(first: &[u8]) -> Format {
    let head = &std::array::from_fn::<u8, HEAD_BYTES, _>(|at| first.get(at).copied().unwrap_or(0));
    match head {
        _ if head.starts_with(b"QFI\xfb") => Format::Qcow2,
        _ if head.starts_with(b"KDMV") || looks_described(head) => Format::Vmdk,
        _ if head.starts_with(b"vhdxfile") => Format::Vhdx,
        _ if head.starts_with(VHD_COOKIE) => Format::Vhd,
        _ if head[VDI_SIGNATURE_AT..].starts_with(&VDI_SIGNATURE) => Format::Vdi,
        _ if head[TAR_SIGNATURE_AT..].starts_with(TAR_SIGNATURE) || is_old_tar(head) => Format::Ova,
        _ => Format::Raw,
    }
}

/// The oldest tar format has no signature, but each header has a checksum.
fn is_old_tar(head: &[u8; HEAD_BYTES]) -> bool {
    let stored = tar::Header::from_byte_slice(head);
    let mut computed = stored.clone();
    computed.set_cksum();
    stored.cksum().is_ok_and(|sum| computed.cksum().is_ok_and(|expected| expected == sum))
}

/// The first line of a descriptor is a comment, which editors put marks before and some tools leave out.
fn looks_described(head: &[u8; HEAD_BYTES]) -> bool {
    let text = String::from_utf8_lossy(head.split(|byte| *byte == 0).next().unwrap_or_default());
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    lines.any(|line| line.starts_with("# Disk De") || line.starts_with("createType"))
}

/// Whether it is a VMDK that only lists the files with its data.
///
/// # Errors
/// When it cannot be read, or is one of those files.
pub fn is_descriptor(file: &File, disk: &Disk, path: &Path) -> Outcome<bool> {
    if disk.format != Format::Vmdk {
        return Ok(false);
    }
    let read = |from| head_of(file, from, disk.part.end).doing(format!("read {}", path.display()));
    let head = read(disk.part.start)?;
    if !head.starts_with(b"KDMV") {
        return Ok(true);
    }
    // A whole disk has its descriptor within. QEMU would read an extent as if it were all of the disk.
    let sector = big_long(&head, 28).swap_bytes();
    let at = disk.part.start.saturating_add(sector.saturating_mul(SECTOR_BYTES));
    if sector == 0 || (at < disk.part.end && read(at)?[0] == 0) {
        return Err(Failure::input(format!(
            "{} is one piece of a split vmdk: import its descriptor, the small .vmdk without a number, with `--with-named-files`",
            path.display()
        )));
    }
    Ok(false)
}

/// The name of the file in which a qcow2 keeps its data, if it does. Some releases of QEMU open that file when they are asked for it.
///
/// # Errors
/// When it has such a file and does not name it.
pub fn data_file(file: &File, disk: &Disk, path: &Path) -> Outcome<Option<Vec<u8>>> {
    /// Incompatible feature: "external data file".
    const DATA_FILE: u64 = 1 << 2;
    /// Extensions of the header lie in the first cluster.
    const LARGEST_CLUSTER_BYTES: u64 = 2 << 20;
    let (option, path) = (quoted_option(path), path.display());
    let read = |from| head_of(file, from, disk.part.end).doing(format!("read {path}"));
    let head = read(disk.part.start)?;
    let has_features = disk.format == Format::Qcow2 && head.starts_with(b"QFI\xfb") && big_word(&head, 4) >= 3;
    if !has_features || big_long(&head, 72) & DATA_FILE == 0 {
        return Ok(None);
    }
    let mut at = disk.part.start + u64::from(big_word(&head, 100));
    while at < disk.part.end.min(disk.part.start + LARGEST_CLUSTER_BYTES) {
        let extension = read(at)?;
        let length = big_word(&extension, 4);
        match (&extension[..4], extension[8..].get(..length as usize)) {
            (b"DATA", Some(name)) => return Ok(Some(name.to_vec())),
            ([0, 0, 0, 0], _) => break,
            _ => at += 8 + u64::from(length).next_multiple_of(8),
        }
    }
    Err(Failure::input(format!(
        "{path} keeps its data in another file and does not name it: make one image of both with `qemu-img convert --image-opts \
         driver=qcow2,file.filename={option},data-file.filename=DATA NEW.raw`"
    )))
}

/// Names that a tool would follow by itself, or would pass over.
fn refuse_other_files(format: Format, head: &[u8; HEAD_BYTES], path: &Path) -> Outcome {
    let (argument, path) = (quoted(path), path.display());
    match format {
        // Without a capacity of its own, the descriptor within the image counts.
        Format::Vmdk if head.starts_with(b"KDMV") && head[12..20] == [0; 8] => {
            return Err(Failure::input(format!(
                "{path} is a vmdk whose data are in other files: make one image of them with `qemu-img convert -O qcow2 \
                 {argument} NEW.qcow2`, if you trust what it names"
            )));
        }
        Format::Vhd if head.starts_with(VHD_COOKIE) && big_word(head, 60) == 4 => {
            return Err(Failure::input(format!(
                "{path} builds on another image, which is not in it: merge it into that one first, where it was made"
            )));
        }
        _ => {}
    }
    Ok(())
}

fn big_word(bytes: &[u8; HEAD_BYTES], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn big_long(bytes: &[u8; HEAD_BYTES], at: usize) -> u64 {
    (u64::from(big_word(bytes, at)) << 32) | u64::from(big_word(bytes, at + 4))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(head: &[u8], wanted: Option<Format>) -> Result<Disk, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("image");
        let mut bytes = head.to_vec();
        bytes.resize(4096, 0);
        std::fs::write(&path, bytes).unwrap();
        disk(&File::open(&path).unwrap(), 0..4096, &path, wanted).map_err(|failure| failure.to_string())
    }

    fn whole(format: Format) -> Result<Disk, String> {
        Ok(Disk { format, part: 0..4096 })
    }

    #[test]
    fn a_disk_is_known_by_its_bytes_and_not_by_its_name() {
        assert_eq!(found(b"\xeb\x63\x90", None), whole(Format::Raw));
        assert_eq!(found(b"QFI\xfb\0\0\0\x02", None), whole(Format::Qcow2));
        assert_eq!(found(b"KDMV\x01\0\0\0\x03\0\0\0\x08", None), whole(Format::Vmdk));
        assert_eq!(found(b"vhdxfile", None), whole(Format::Vhdx));
        assert_eq!(found(b"conectix", None), whole(Format::Vhd));
    }

    #[test]
    fn names_that_only_a_tool_would_find_are_refused_before_it_opens_the_image() {
        for wanted in [None, Some(Format::Vmdk)] {
            assert!(found(b"KDMV\x01\0\0\0\x03\0\0\0", wanted).unwrap_err().contains("data are in other files"));
        }
        let mut child = b"conectix".to_vec();
        child.resize(64, 0);
        child[63] = 4;
        assert!(found(&child, None).unwrap_err().contains("builds on another image"));
    }
}
