//! Each format is truncated, padded and damaged: the result is the original disk or a refusal.
//!
//! The seeds are fixed. `IMAGE_DAMAGE_ROUNDS=100` tries more of them.

use super::{Bench, description, noise};
use std::fs;

/// Which damage a file is able to show, beyond truncation.
#[derive(Clone, Copy, PartialEq)]
enum Shows {
    /// Any padding or damage gives another valid raw disk.
    Nothing,
    /// Without checksums, a changed byte of data or of a table gives another valid image.
    LostHeader,
    LostFooter,
    AnyDamage,
}

/// `source` is imported after `victim`, which is it or a file that it names, was changed.
fn holds(bench: &Bench, source: &str, victim: &str, shows: Shows) {
    let original = bench.import(source).unwrap();
    assert!(original.iter().all(|disk| disk.starts_with(&bench.disk)), "{source} is wrong before any damage");
    let whole = fs::read(bench.path(victim)).unwrap();
    let length = whole.len();
    let mut refusals = 0;
    let mut check = |what: String, bytes: &[u8]| {
        fs::write(bench.path(victim), bytes).unwrap();
        match bench.import(source) {
            Ok(disks) => {
                assert!(disks == original, "{source} gives a wrong disk when {victim} of {length} bytes is {what}")
            }
            Err(_) => refusals += 1,
        }
    };
    let mut random = noise(victim);
    let mut below = |bound: usize| {
        let mut bytes = [0; 8];
        random.fill(&mut bytes);
        usize::from_le_bytes(bytes) % bound
    };
    // Cuts just before the last data are those that QEMU's own checks miss.
    let data_end = whole.iter().rposition(|byte| *byte != 0).unwrap();
    for _ in 0..std::env::var("IMAGE_DAMAGE_ROUNDS").map_or(2, |rounds| rounds.parse().unwrap()) {
        let near_end = data_end - below(data_end.min(4096));
        for keep in [below(length), below(length) / 512 * 512, near_end, near_end / 512 * 512] {
            check(format!("cut to {keep}"), &whole[..keep]);
        }
        if shows != Shows::Nothing {
            let (byte, count) = ([0, 0xa5][below(2)], [1 + below(5000), 512 << below(8)][below(2)]);
            check(format!("padded with {count} times {byte}"), &[whole.clone(), vec![byte; count]].concat());
        }
        if shows == Shows::AnyDamage {
            for at in [below(length), below(length.min(2048)), length - 1 - below(64)] {
                let mut bytes = whole.clone();
                bytes[at] ^= 1 << below(8);
                check(format!("changed at {at}"), &bytes);
            }
        }
    }
    if shows != Shows::Nothing {
        let (mut bytes, at) = (whole.clone(), if shows == Shows::LostFooter { length - 512 } else { 0 });
        bytes[at..at + 512].fill(0);
        check(format!("without its sector at {at}"), &bytes);
    }
    assert!(refusals > 0, "no change to {victim} mattered");
    fs::write(bench.path(victim), whole).unwrap();
}

#[test]
fn a_damaged_image_is_the_original_disk_or_is_refused() {
    let Some(bench) = Bench::with(&[]) else { return };
    holds(&bench, "disk.raw", "disk.raw", Shows::Nothing);
    for (name, options, shows) in [
        ("plain.qcow2", "qcow2", Shows::LostHeader),
        ("tables.qcow2", "qcow2 -o cluster_size=1024,compat=0.10", Shows::LostHeader),
        ("compressed.qcow2", "qcow2 -c", Shows::LostHeader),
        ("sparse.vmdk", "vmdk", Shows::LostHeader),
        ("stream.vmdk", "vmdk -o subformat=streamOptimized", Shows::LostHeader),
        ("a.vdi", "vdi", Shows::LostHeader),
        ("a.vhdx", "vhdx -o block_size=1M", Shows::LostHeader),
        ("dynamic.vhd", "vpc -o force_size=on", Shows::LostHeader),
        ("fixed.vhd", "vpc -o subformat=fixed,force_size=on", Shows::LostFooter),
    ] {
        bench.shell(&format!("qemu-img convert -f raw -O {options} disk.raw {name}"));
        holds(&bench, name, name, shows);
    }
}

#[test]
fn an_image_with_a_damaged_extent_or_base_is_the_original_disk_or_is_refused() {
    let Some(bench) = Bench::with(&[]) else { return };
    bench.shell(
        "qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse disk.raw split.vmdk
        qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw esx.vmdk
        qemu-img convert -O qcow2 disk.raw base
        qemu-img create -q -f qcow2 -b base -F qcow2 top.qcow2",
    );
    holds(&bench, "split.vmdk", "split-s001.vmdk", Shows::LostHeader);
    holds(&bench, "esx.vmdk", "esx-flat.vmdk", Shows::Nothing);
    holds(&bench, "top.qcow2", "base", Shows::LostHeader);
}

#[test]
fn a_damaged_archive_is_the_original_disks_or_is_refused() {
    let Some(bench) = Bench::with(&["tar", "gzip", "xz", "zstd", "bzip2", "lz4", "lzop"]) else { return };
    for (program, ending) in
        [("gzip", "gz"), ("xz", "xz"), ("zstd", "zst"), ("bzip2", "bz2"), ("lz4", "lz4"), ("lzop", "lzo")]
    {
        let name = format!("disk.raw.{ending}");
        bench.shell(&format!("{program} -1 -c < disk.raw > {name}"));
        holds(&bench, &name, &name, Shows::AnyDamage);
    }
    let files = [r#"ovf:href="a.vmdk""#, r#"ovf:href="b" ovf:chunkSize="262144""#];
    fs::write(bench.path("box.ovf"), description(&files)).unwrap();
    bench.shell(
        "qemu-img convert -O vmdk -o subformat=streamOptimized disk.raw a.vmdk
        split -b 256K -d -a 9 disk.raw b.
        sha256sum --tag box.ovf a.vmdk b.0* > box.mf
        tar --format=ustar -cf box.ova box.ovf box.mf a.vmdk b.0*
        cp disk.raw second.raw && tar -cf bare.tar disk.raw second.raw",
    );
    holds(&bench, "box.ova", "box.ova", Shows::AnyDamage);
    holds(&bench, "bare.tar", "bare.tar", Shows::LostHeader);
}
