//! The commands in a refusal are typed into a shell as they are printed, and lead to the disk.

use super::Bench;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;

/// Names that a shell, tar or QEMU's options would misread.
const NAMES: [&[u8]; 2] = [b"it's a $disk: 1,2", b"b\xfcro `x`"];

/// `make` writes the file `made`. After the advice, `result` is the disk.
fn follow(bench: &Bench, make: &str, says: &str, result: &str) {
    bench.shell(make);
    for name in NAMES.map(OsStr::from_bytes) {
        fs::copy(bench.path("made"), bench.path(name)).unwrap();
        let why = bench.refuses(name, says);
        let advice = &why[why.find(says).unwrap()..];
        for command in advice.split('`').skip(1).step_by(2).filter(|quoted| !quoted.starts_with("--")) {
            bench.shell(command);
        }
        bench.imports(result, &[&bench.disk]);
        fs::remove_file(bench.path(result)).unwrap();
    }
    fs::remove_file(bench.path("made")).unwrap();
}

#[test]
fn the_advice_for_other_image_formats_works() {
    let Some(bench) = Bench::with(&["gzip"]) else { return };
    for (format, says) in [("qed", "QED"), ("parallels", "Parallels"), ("qcow", "old qcow")] {
        follow(&bench, &format!("qemu-img convert -O {format} disk.raw made"), says, "NEW.qcow2");
    }
    follow(&bench, "qemu-img convert -O qed disk.raw qed && gzip < qed > made", "its content is a QED", "NEW.qcow2");
}

#[test]
fn the_advice_for_encrypted_images_works() {
    let Some(bench) = Bench::with(&["cryptsetup"]) else { return };
    bench.shell("printf secret > PASSWORD_FILE");
    let convert = "qemu-img convert --object secret,id=k,file=PASSWORD_FILE";
    let qcow2 = format!("{convert} -O qcow2 -o encrypt.format=aes,encrypt.key-secret=k disk.raw made");
    follow(&bench, &qcow2, "is encrypted", "NEW.raw");
    // QEMU would spend seconds on choosing a number of iterations.
    let luks = format!(
        "truncate -s 3M made
        cryptsetup luksFormat -q --type luks1 --pbkdf-force-iterations 1000 --offset 4096 made PASSWORD_FILE
        {convert} -n disk.raw --target-image-opts driver=luks,key-secret=k,file.filename=made"
    );
    follow(&bench, &luks, "encrypted with LUKS", "NEW.raw");
}

#[test]
fn the_advice_for_archives_works() {
    let Some(bench) = Bench::with(&["tar", "zip", "unzip", "cpio", "gzip", "xz"]) else { return };
    for (pack, says) in [
        ("tar --format=gnu -Scf made inner.raw", "sparse file"),
        ("tar --format=pax -Scf made inner.raw", "sparse file"),
        ("tar --format=pax --sparse-version=0.0 -Sczf made inner.raw", "sparse file"),
        ("zip -q - inner.raw > made", "zip archive"),
        ("echo inner.raw | cpio -o -H newc > made", "cpio archive"),
    ] {
        follow(&bench, &format!("cp --sparse=always disk.raw inner.raw && {pack} && rm inner.raw"), says, "inner.raw");
    }
    follow(&bench, "xz -0 < disk.raw | gzip > made", "its content is compressed by xz", "NEW");
}
