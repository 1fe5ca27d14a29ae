//! The other files that a disk image names in its header: backing files, and the files that hold its data.
//!
//! Knows qcow, qcow2, QED and VMDK. A header is untrusted input: whatever does not parse names no file.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Enough to recognise a format.
pub(crate) const MAGIC_BYTES: usize = 64;
/// The largest first cluster of a qcow2, and more than the longest descriptor of a VMDK.
pub(crate) const HEADER_BYTES: usize = 2 << 20;

const QCOW: &[u8] = b"QFI\xfb";
const QED: &[u8] = b"QED\0";
const SPARSE_VMDK: &[u8] = b"KDMV";
const VMDK_DESCRIPTOR: &[u8] = b"# Disk DescriptorFile";
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Named {
    /// A guest only reads it.
    BackingFile,
    /// A guest writes to it.
    DataFile,
}

pub(crate) fn is_image(head: &[u8]) -> bool {
    [QCOW, QED, SPARSE_VMDK, VMDK_DESCRIPTOR].iter().any(|magic| head.starts_with(magic))
}

pub(crate) fn named_files(head: &[u8]) -> Vec<(Named, PathBuf)> {
    let names = if head.starts_with(QCOW) {
        let backing = qcow_backing_file(head).map(|name| (Named::BackingFile, name));
        backing.into_iter().chain(qcow2_data_file(head).map(|name| (Named::DataFile, name))).collect()
    } else if head.starts_with(QED) {
        qed_backing_file(head).map(|name| (Named::BackingFile, name)).into_iter().collect()
    } else if head.starts_with(SPARSE_VMDK) {
        // The extent of an embedded descriptor is the file itself, under whatever name it once had.
        let names = vmdk_files(embedded_descriptor(head).unwrap_or_default());
        names.filter(|(named, _)| *named == Named::BackingFile).collect()
    } else if head.starts_with(VMDK_DESCRIPTOR) {
        vmdk_files(head).collect()
    } else {
        Vec::new()
    };
    let names = names.into_iter().filter(|(_, name)| !name.is_empty());
    names.map(|(named, name)| (named, OsStr::from_bytes(name).into())).collect()
}

fn part(head: &[u8], at: usize, length: usize) -> Option<&[u8]> {
    head.get(at..)?.get(..length)
}

fn big_endian(head: &[u8], at: usize, length: usize) -> Option<usize> {
    Some(part(head, at, length)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

fn little_endian(head: &[u8], at: usize, length: usize) -> Option<usize> {
    Some(part(head, at, length)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
}

fn qcow_backing_file(head: &[u8]) -> Option<&[u8]> {
    part(head, big_endian(head, 8, 8).filter(|at| *at != 0)?, big_endian(head, 16, 4)?)
}

fn qcow2_data_file(head: &[u8]) -> Option<&[u8]> {
    const EXTERNAL_DATA_FILE: usize = 1 << 2;
    if big_endian(head, 4, 4)? < 3 || big_endian(head, 72, 8)? & EXTERNAL_DATA_FILE == 0 {
        return None;
    }
    let mut at = big_endian(head, 100, 4)?;
    loop {
        let length = big_endian(head, at + 4, 4)?;
        match part(head, at, 4)? {
            b"DATA" => return part(head, at + 8, length),
            [0, 0, 0, 0] => return None,
            _ => at += 8 + length.next_multiple_of(8),
        }
    }
}

fn qed_backing_file(head: &[u8]) -> Option<&[u8]> {
    const HAS_BACKING_FILE: usize = 1;
    little_endian(head, 16, 8).filter(|features| features & HAS_BACKING_FILE != 0)?;
    part(head, little_endian(head, 56, 4)?, little_endian(head, 60, 4)?)
}

fn embedded_descriptor(head: &[u8]) -> Option<&[u8]> {
    head.get(little_endian(head, 28, 8).filter(|sector| *sector != 0)?.checked_mul(SECTOR_BYTES)?..)
}

fn vmdk_files(descriptor: &[u8]) -> impl Iterator<Item = (Named, &[u8])> {
    let text = descriptor.split(|byte| *byte == 0).next().unwrap_or_default();
    text.split(|byte| *byte == b'\n').filter_map(|line| {
        let named = match line.trim_ascii_start() {
            line if line.starts_with(b"parentFileNameHint") => Named::BackingFile,
            line if line.starts_with(b"RW ") || line.starts_with(b"RDONLY ") => Named::DataFile,
            _ => return None,
        };
        Some((named, line.split(|byte| *byte == b'"').nth(1)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descriptor_names_its_parent_and_its_extents() {
        let text = b"# Disk DescriptorFile\nparentFileNameHint=\"../a.vmdk\"\nRW 8 FLAT \"b c.vmdk\" 0\nRW 8 ZERO\n";
        assert_eq!(named_files(text), [(Named::BackingFile, "../a.vmdk".into()), (Named::DataFile, "b c.vmdk".into())]);
    }

    #[test]
    fn a_header_that_is_cut_or_points_beyond_itself_names_no_file() {
        for magic in [QCOW, QED, SPARSE_VMDK] {
            for filler in [0, 0xff] {
                let head = [magic, &[filler; 200]].concat();
                assert!((0..head.len()).all(|length| named_files(&head[..length]).is_empty()));
            }
        }
    }
}
