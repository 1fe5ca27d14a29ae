//! The deltas of ESXi's snapshots, which no tool here can write. QEMU's reading of them is the reference.

use super::{Bench, DISK_BYTES};
use crate::{Beside, Running, SourceOptions};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

const TERABYTE_SECTORS: u64 = 1 << 31;

fn put(file: &File, at: u64, each_bytes: usize, numbers: &[u64]) {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes().into_iter().take(each_bytes)).collect();
    file.write_all_at(&bytes, at).unwrap();
}

/// `base.vmdk`, and on it `cowd.vmdk` with the sectors 1 and 1001, and on that `se.vmdk`, which zeroes a block and writes one.
fn make_chain(bench: &Bench, sectors: u64) {
    let describe = |name: &str, parent: &str, extent: &str| {
        let parent_id = if parent.is_empty() { "ffffffff" } else { "1" };
        let text = format!(
            "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID={parent_id}\ncreateType=\"vmfsSparse\"\n{parent}\nRW {sectors} {extent}\n"
        );
        fs::write(bench.path(name), text).unwrap();
    };
    describe("base.vmdk", "", "VMFS \"disk.raw\"");
    describe("cowd.vmdk", "parentFileNameHint=\"base.vmdk\"", "VMFSSPARSE \"cowd-delta.vmdk\"");
    describe("se.vmdk", "parentFileNameHint=\"cowd.vmdk\"", "SESPARSE \"se-sesparse.vmdk\"");
    File::options().write(true).open(bench.path("disk.raw")).unwrap().set_len(sectors * 512).unwrap();

    let (cowd, table) = (File::create(bench.path("cowd-delta.vmdk")).unwrap(), 5000);
    put(&cowd, 0, 4, &[0x4457_4f43, 1, 3, sectors, 1, 4, sectors.div_ceil(4096), table + 34]);
    put(&cowd, 4 * 512, 4, &[table]);
    for (sector, at) in [(1, table + 32), (1001, table + 33)] {
        put(&cowd, table * 512 + 4 * sector, 4, &[at]);
        cowd.write_all_at(&[0xc0; 512], at * 512).unwrap();
    }

    let (se, tables, grains) = (File::create(bench.path("se-sesparse.vmdk")).unwrap(), 2000, 2200);
    put(&se, 0, 8, &[0xcafe_babe, 0x2_0000_0001, sectors, 8, 64]);
    put(&se, 80, 8, &[1, 1, 0, 0, 0, 0, 2, sectors.div_ceil(8 * 4096 * 64), tables, 128, 0, 0, 0, 0, grains]);
    put(&se, 512, 8, &[0xcafe_cafe]);
    put(&se, 2 * 512, 8, &[0x1000_0000_0000_0001]);
    put(&se, (tables + 64) * 512 + 8 * 3, 8, &[2 << 60, 0, 3 << 60 | 1 << 48]);
    se.write_all_at(&[0x5e; 4096], (grains + 8) * 512).unwrap();
}

#[test]
fn deltas_of_esxi_give_the_disk_that_qemu_reads_unless_they_are_truncated() {
    let Some(bench) = Bench::with(&[]) else { return };
    make_chain(&bench, DISK_BYTES as u64 / 512);
    bench.shell("qemu-img convert -f vmdk se.vmdk expected.raw");
    let expected = fs::read(bench.path("expected.raw")).unwrap();
    assert_eq!([512, 3 * 4096, 5 * 4096, 1001 * 512].map(|at| expected[at]), [0xc0, 0, 0x5e, 0xc0]);
    bench.imports("se.vmdk", &[&expected]);
    for delta in ["se-sesparse.vmdk", "cowd-delta.vmdk"] {
        bench.shell(&format!("cp {delta} whole; truncate -s -512 {delta}"));
        bench.refuses("se.vmdk", "truncated");
        bench.shell(&format!("mv whole {delta}"));
    }
}

/// With a step for each grain, this would take hours.
#[test]
fn the_changes_of_a_terabyte_are_found_from_its_tables() {
    let Some(bench) = Bench::with(&[]) else { return };
    make_chain(&bench, TERABYTE_SECTORS);
    let options = SourceOptions { format: None, beside: Beside::Allowed, running: Running::Refuse };
    let mut source = crate::open(&bench.path("se.vmdk"), options).unwrap().remove(0);
    source.leave_out_flat_base();
    assert_eq!(source.data, [0, 3, 5, 125].map(|block| block * 4096..(block + 1) * 4096));
}
