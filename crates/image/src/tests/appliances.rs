//! An appliance gives the disks of its description, or is refused.

use super::{Bench, description};
use std::fs;

/// With `data.img`, a second disk.
fn bench() -> Option<(Bench, Vec<u8>)> {
    let (bench, data) = (Bench::with(&["tar", "gzip"])?, vec![3; 4096]);
    fs::write(bench.path("data.img"), &data).unwrap();
    Some((bench, data))
}

#[test]
fn the_description_says_which_files_are_disks_and_in_which_order() {
    let Some((bench, data)) = bench() else { return };
    let text = description(&[r#"ovf:href="my%20system.vmdk.gz" ovf:compression="gzip""#, r#"ovf:href="data.img""#]);
    let empty = r#"<Disk ovf:diskId="e" ovf:capacity="8" ovf:capacityAllocationUnits="byte * 2^10"/></DiskSection>"#;
    fs::write(bench.path("box.ovf"), text.replace("</DiskSection>", empty)).unwrap();
    bench.shell(
        "qemu-img convert -O vmdk disk.raw 'my system.vmdk' && gzip my*
        mkdir vm && cp data.img disk.raw my* box.ovf vm && touch vm/._box.ovf
        tar --sort=name -cf box.ova ./vm
        tar -cf short.ova box.ovf my*",
    );
    for name in ["box.ova", "box.ovf"] {
        bench.imports(name, &[&bench.disk, &data, &[0; 8192]]);
    }
    bench.refuses("short.ova", "it lacks \"data.img\"");
}

#[test]
fn pieces_are_joined_and_none_may_be_missing() {
    let Some((bench, _)) = bench() else { return };
    fs::write(bench.path("box.ovf"), description(&[r#"ovf:href="d" ovf:chunkSize="262144" ovf:size="1048576""#]))
        .unwrap();
    bench.shell(
        "split -b 256K -d -a 9 disk.raw d.
        tar -cf all.ova box.ovf d.*3 d.*1 d.*0 d.*2
        tar -cf gap.ova box.ovf d.*[013]
        tar -cf end.ova box.ovf d.*[012]",
    );
    for name in ["all.ova", "box.ovf"] {
        bench.imports(name, &[&bench.disk]);
    }
    for name in ["gap.ova", "end.ova"] {
        bench.refuses(name, "a piece of \"d\" is missing");
    }
}

#[test]
fn the_checksums_of_a_manifest_are_verified_in_each_spelling() {
    let Some((bench, data)) = bench() else { return };
    fs::write(bench.path("box.ovf"), description(&[r#"ovf:href="data.img""#])).unwrap();
    bench.shell("mv data.img good && head -c 4096 /dev/zero > bad");
    for sum in
        ["sha1sum --tag data.img", r"sha256sum --tag data.img | sed 's/ //; s/ =/=/; s/$/\r/'", "sha512sum data.img"]
    {
        bench.shell(&format!(
            "cp good data.img && {sum} > box.mf && tar -cf good.ova box.ovf data.img box.mf
            cp bad data.img && tar -cf bad.ova box.ovf data.img box.mf"
        ));
        bench.imports("good.ova", &[&data]);
        for name in ["bad.ova", "box.ovf"] {
            bench.refuses(name, "\"data.img\" does not match the checksum");
        }
    }
}

#[test]
fn without_a_description_only_what_is_certainly_a_disk_is_imported() {
    let Some((bench, _)) = bench() else { return };
    bench.shell(
        "tar --format=v7 -cf old disk.raw data.img
        head -c 1M /dev/zero > database && tar -cf files.tar disk.raw database
        tar -cf twice.tar disk.raw && tar -rf twice.tar disk.raw
        tar -cf nested.tar files.tar
        tar -cf none.tar data.img",
    );
    bench.imports("old", &[&bench.disk]);
    bench.refuses("files.tar", "whether \"database\" is a disk");
    bench.refuses("twice.tar", "two files named");
    bench.refuses("nested.tar", "another archive");
    bench.refuses("none.tar", "tar archive without a disk");
}
