//! Single images that QEMU's tools alone would read wrongly, and files that are no images.

use super::{Bench, DISK_BYTES};
use std::fs;

#[test]
fn a_qcow2_that_ends_within_a_table_is_refused() {
    let Some(bench) = Bench::with(&["qemu-io"]) else { return };
    // The file ends with an L2 table, whose only entry is in its second half, and the cluster of that entry.
    bench.shell("qemu-img create -q -f qcow2 a 512M && qemu-io -c 'write 500M 64k' a && truncate -s -96K a");
    bench.refuses("a", "truncated");
}

#[test]
fn a_dynamic_vhd_has_the_size_in_its_footer_whatever_its_geometry() {
    let Some(bench) = Bench::with(&[]) else { return };
    bench.shell("qemu-img convert -O vpc -o force_size=on disk.raw a.vhd");
    let mut image = fs::read(bench.path("a.vhd")).unwrap();
    for creator in [b"vbox", b"vpc "] {
        for at in [0, image.len() - 512] {
            let footer = &mut image[at..at + 512];
            footer[28..32].copy_from_slice(creator);
            // 30 cylinders, 4 heads and 17 sectors: 8 sectors less than the disk.
            footer[56..60].copy_from_slice(&[0, 30, 4, 17]);
            footer[64..68].fill(0);
            let sum: u32 = footer.iter().map(|byte| u32::from(*byte)).sum();
            footer[64..68].copy_from_slice(&(!sum).to_be_bytes());
        }
        fs::write(bench.path("a.vhd"), &image).unwrap();
        bench.imports("a.vhd", &[&bench.disk]);
    }
}

#[test]
fn a_raw_disk_is_as_long_as_its_gpt_says() {
    let Some(bench) = Bench::with(&[]) else { return };
    let mut disk = bench.disk.clone();
    disk[450] = 0xee;
    disk[458..462].fill(0xff);
    disk[512..520].copy_from_slice(b"EFI PART");
    disk[544..552].copy_from_slice(&(DISK_BYTES as u64 / 512 - 1).to_le_bytes());
    // A partition table counts for more than a name.
    fs::write(bench.path("gpt.qcow2"), &disk).unwrap();
    bench.imports("gpt.qcow2", &[&disk]);
    bench.shell("truncate -s -512 gpt.qcow2");
    bench.refuses("gpt.qcow2", "its partition table describes 1048576");
}

/// The programs that write these are not to be had on Debian, or need a cluster of their own.
#[test]
fn backups_and_streams_of_other_systems_are_not_taken_for_disks() {
    let Some(bench) = Bench::with(&["zstd", "tar"]) else { return };
    let zfs = [&[0; 8][..], &0x2_f5ba_cbac_u64.to_le_bytes()].concat();
    let heads: [(&[u8], &str); 6] = [
        (b"VMA\0\0\0\0\x01", "`vma extract "),
        (&zfs, "`zfs receive "),
        (b"rbd diff v1\n", "`rbd import-diff "),
        (b"rbd image v2\n", "--export-format 2"),
        (b"\x0d\0\0\0\x01\0\0\0\x03\0\0\0md5", "Veeam"),
        (b"btrfs-stream\0", "`btrfs receive "),
    ];
    for (head, says) in heads {
        fs::write(bench.path("backup"), [head, &bench.disk[head.len()..]].concat()).unwrap();
        bench.refuses("backup", says);
        bench.shell("zstd -qf backup");
        assert!(bench.refuses("backup.zst", says).contains("> UNPACKED`"));
    }
    bench.shell("mkdir Ref:1 && cp disk.raw Ref:1/00000000 && echo '<value/>' > ova.xml && tar --format=v7 -cf export ova.xml ./Ref:1");
    bench.refuses("export", "XVA");
}
