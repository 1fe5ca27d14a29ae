//! The NBD server, judged by libnbd's tools, qemu-img and fio.

use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::gateways::{Gateway, make_image, shell, wait_for_services};
use weft_tests::program::{end, output, said};
use weft_tests::snapshots::{Typist, overwrite};

const MIB: u64 = 1 << 20;
const DISK: &str = "nbd://127.0.0.1/disk.raw";

#[test]
fn backup_tools_get_bytes_holes_and_changed_blocks() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let files = cluster.files().display().to_string();
    make_certificates(&files);
    make_image(&cluster, "disk.raw", 64 * MIB);
    weft.ok("gateway create nbd plain vms --listen 127.0.0.1 --allow 127.0.0.1");
    weft.ok("gateway create nbd secure vms --listen 127.0.0.1 --port 10810 --allow 127.0.0.1 --tls --read-only");
    weft.ok("gateway create nbd local vms/disk.raw --socket");
    let _gateway = Gateway::start(&cluster, "gw", None);
    wait_for_services(&cluster, 0);

    let source = cluster.files().join("source");
    File::create(&source).unwrap().set_len(64 * MIB).unwrap();
    for (offset, length) in [(0, 5 << 20), (20 * MIB, 8192), (60 * MIB, 1 << 20)] {
        overwrite(&source, offset, &pattern(1, offset, length));
    }
    shell(&format!(
        "cd {files}; nbdcopy source {DISK}; nbdcopy --sparse=0 {DISK} back; cmp source back; qemu-img compare -f raw -F raw source {DISK}"
    ));
    assert_eq!(runs("base:allocation", DISK, 0), [(0, 5 * MIB), (20 * MIB, 8192), (60 * MIB, MIB)]);
    assert!(cluster.mount().join("disk.raw").metadata().unwrap().blocks() * 512 < 8 * MIB);
    assert!(shell("nbdinfo --list --no-content nbd://127.0.0.1").contains("export=\"disk.raw\""));

    changed_blocks(&cluster, &weft);
    let secure =
        |certificates: &str| {
            output(Command::new("nbdinfo").args([
                "--size",
                &format!("nbds://localhost:10810/disk.raw@a?tls-certificates={files}/{certificates}"),
            ]))
        };
    assert_eq!(said(&secure("client")).trim(), (64 * MIB).to_string());
    assert!(!secure("secrets/secure").status.success(), "a client without a certificate gets in");
    assert!(!output(Command::new("nbdinfo").args(["--size", "nbd://127.0.0.1:10810/disk.raw@a"])).status.success());

    let socket = format!("nbd+unix:///?socket={files}/sockets/local.socket");
    shell(&format!(
        "cd {files}; fio --name=nbd --ioengine=nbd --uri='{socket}' --rw=randwrite --bsrange=512-256k --size=16M --iodepth=16 --verify=crc32c"
    ));
    // It keeps the image open while it waits for its input.
    let mut holder =
        Command::new("qemu-io").args(["-f", "raw", &socket]).stdin(std::process::Stdio::piped()).spawn().unwrap();
    let inode = cluster.mount().join("disk.raw").metadata().unwrap().ino();
    wait_until("the lock", HEAL_PATIENCE, || {
        weft.json("lock list").as_array().unwrap().iter().any(|lock| lock["inode"] == inode)
    });
    for (target, says) in
        [(DISK.to_owned(), "another service"), (cluster.mount().join("disk.raw").display().to_string(), "lock")]
    {
        let second = output(Command::new("qemu-io").args(["-f", "raw", "-c", "write 0 512", &target]));
        assert!(!second.status.success() && said(&second).contains(says), "{}", said(&second));
    }
    end(&mut holder);
}

/// The offsets and lengths that have this type.
fn runs(context: &str, url: &str, kind: u64) -> Vec<(u64, u64)> {
    let map: Vec<Value> = serde_json::from_str(&shell(&format!("nbdinfo --json --map={context} {url}"))).unwrap();
    map.iter()
        .filter(|run| run["type"] == kind)
        .map(|run| (run["offset"].as_u64().unwrap(), run["length"].as_u64().unwrap()))
        .collect()
}

fn changed_blocks(cluster: &Cluster, weft: &Typist) {
    let files = cluster.files().display();
    weft.ok("snapshot create vms a");
    shell(&format!(
        "qemu-io -f raw -d unmap -c 'write -P 7 1000 100' -c 'discard 1M 64k' -c 'write -z 2M 8k' -c 'write -P 8 30M 4k' {DISK}"
    ));
    weft.ok("snapshot create vms b");
    assert_eq!(
        runs("qemu:dirty-bitmap:a", &format!("{DISK}@b"), 1),
        [(0, 4096), (MIB, 64 << 10), (2 * MIB, 8192), (30 * MIB, 4096)]
    );
    let image = File::options().write(true).open(cluster.mount().join("disk.raw")).unwrap();
    image.set_len(50 * MIB).and_then(|()| image.set_len(64 * MIB)).unwrap();
    drop(image);
    weft.ok("snapshot create vms c");
    shell(&format!("cd {files}; nbdcopy {DISK}@a copy; nbdcopy {DISK}@c later"));
    let (copy, later) =
        (cluster.files().join("copy"), fs::read(cluster.mount().join(".snapshots/c/disk.raw")).unwrap());
    assert!(fs::read(&copy).unwrap() != later);
    for (offset, length) in runs("qemu:dirty-bitmap:a", &format!("{DISK}@c"), 1) {
        overwrite(&copy, offset, &later[offset as usize..][..length as usize]);
    }
    shell(&format!("cd {files}; cmp copy later"));
}

fn make_certificates(files: &str) {
    shell(&format!(
        "cd {files}; umask 077; mkdir -p secrets/secure client; new='openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -x509'
         $new -subj /CN=authority -keyout ca-key.pem -out ca-cert.pem
         for pair in secrets/secure/server client/client; do
           cp ca-cert.pem $(dirname $pair)
           $new -subj /CN=localhost -CA ca-cert.pem -CAkey ca-key.pem -keyout $pair-key.pem -out $pair-cert.pem \
             -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE
         done"
    ));
}
