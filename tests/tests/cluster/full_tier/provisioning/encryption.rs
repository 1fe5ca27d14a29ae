//! The manual's recipe for LUKS, in a guest with Debian's kernel: one box with an encrypted disk and a plain one.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use weft_tests::guest::shell::Shell;
use weft_tests::isolation::Isolation;
use weft_tests::program::{output, run, weft_binary};

const SECRET: &str = "marker-of-the-secret-volume";
const PUBLIC: &str = "marker-of-the-public-volume";
const WEFT: &str = "weft --cluster /srv/node/admin";
/// As `cryptdisks_start` and systemd do from /etc/crypttab.
const UNLOCK: &str = "cryptsetup open --key-file /etc/luks.key";
const START: &str = "weft node run --dir /srv/node/weft >> /srv/node/log 2>&1 & echo $! > /tmp/node";
const FSTAB: &str = "/dev/mapper/node /srv/node ext4 defaults,nofail 0 2\n/dev/mapper/disk1 /srv/disk1 ext4 defaults,nofail 0 2\n\
    /dev/vdd /srv/plain ext4 defaults,nofail 0 2\n";

fn boot(files: &Path, name: &str) -> Shell {
    let root = files.join(name);
    for directory in ["etc", "srv/node", "srv/disk1", "srv/plain", "run/cryptsetup", "mnt/secret", "mnt/public"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    fs::write(root.join("etc/fstab"), FSTAB).unwrap();
    fs::write(root.join("etc/luks.key"), "the key of this test").unwrap();
    let drives = ["node", "disk1", "plain"]
        .map(|name| format!("file={},format=raw,if=virtio,cache=unsafe", files.join(name).display()));
    let devices: Vec<&str> = drives.iter().flat_map(|drive| ["-drive", drive]).collect();
    let programs = [files.join("weft"), PathBuf::from("/sbin/cryptsetup"), PathBuf::from("/sbin/mkfs.ext4")];
    let mut guest = Shell::boot(&root, &programs, &["dm_crypt", "xts", "ecb", "fuse", "algif_skcipher"], &devices);
    guest.run("ip link set lo up && ip address add 10.77.0.1/32 dev lo");
    guest
}

fn until(guest: &mut Shell, condition: &str) -> String {
    guest.run(&format!("until {condition}; do sleep 1; done"))
}

fn refused(guest: &mut Shell, line: &str, says: &str) {
    guest.begin(&format!("{line} 2>&1"));
    let (code, said) = guest.outcome(line);
    assert!(code != 0 && said.contains(says), "{line}: {said}");
    eprintln!("{said}");
}

fn mount(guest: &mut Shell, volume: &str) {
    guest.run(&format!("{WEFT} mount {volume} /mnt/{volume} --log /srv/node/{volume}.log"));
}

fn stop(guest: &mut Shell) {
    until(guest, "! kill $(cat /tmp/node) || grep -q ') Z' /proc/$(cat /tmp/node)/stat");
    guest.run("sync");
}

#[test]
#[ignore = "boots two guests: cargo xtask test --long provisioning::encryption"]
fn an_encrypted_volume_reaches_no_raw_device_and_a_locked_disk_is_not_formatted() {
    let isolation = Isolation::enter();
    let files = isolation.files();
    let _ = run(Command::new("strip").arg("-o").arg(files.join("weft")).arg(weft_binary()));
    for name in ["node", "disk1", "plain"] {
        File::create(files.join(name)).unwrap().set_len(2 << 30).unwrap();
    }
    let mut guest = boot(files, "first");
    for (device, name) in [("vdb", "node"), ("vdc", "disk1")] {
        // The key file is random in practice, and an emulated processor needs minutes for Argon2.
        guest.run(&format!(
            "cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000 /dev/{device} /etc/luks.key"
        ));
        guest.run(&format!(
            "{UNLOCK} /dev/{device} {name} && mkfs.ext4 -q -J size=8 /dev/mapper/{name} && mount /srv/{name}"
        ));
    }
    guest.run("mkfs.ext4 -q -J size=8 /dev/vdd && mount /srv/plain && mkdir /srv/node/weft /srv/node/journals /srv/plain/journals");
    guest.run(r#"printf 'name = "box"\nlisten = "10.77.0.1"\njournal_mib = 64\ndisks = ["/srv/plain/weft"]\n' > /srv/node/weft/node.toml"#);
    guest.run("weft cluster init --dir /srv/node/weft --admin /srv/node/admin");
    guest.run(START);
    until(&mut guest, &format!("{WEFT} volume create public --replica 1 --quota 1GiB"));
    refused(&mut guest, &format!("{WEFT} volume create secret --replica 1 --encrypted"), "encrypted");
    refused(
        &mut guest,
        &format!("{WEFT} disk add box /srv/disk1/weft --journal /srv/plain/journals"),
        "is not encrypted",
    );
    mount(&mut guest, "public");
    guest.run(&format!(
        "yes {PUBLIC} | head -c 10000 > /mnt/public/image && sync /mnt/public/image && weft unmount /mnt/public"
    ));
    guest.run(&format!("{WEFT} disk add box /srv/disk1/weft --journal /srv/node/journals"));
    until(&mut guest, &format!("{WEFT} volume create secret --replica 1 --encrypted"));
    let listed = guest.run(&format!("{WEFT} disk list"));
    eprintln!("{listed}");
    assert_eq!(listed.matches("+luks+journal").count(), 1);
    assert_eq!(listed.matches("+luks").count(), 1);
    mount(&mut guest, "secret");
    // /dev is in memory. The guest would need minutes for small writes.
    guest.run(&format!("yes {SECRET} | head -c 9000000 > /dev/image && dd if=/dev/image of=/mnt/secret/{SECRET} bs=1M && sync /mnt/secret/{SECRET}"));
    let sum = guest.run("md5sum < /dev/image");
    guest.run(&format!("{WEFT} snapshot create secret before && weft unmount /mnt/secret"));
    stop(&mut guest);
    drop(guest);

    let holds = |device: &str, marker: &str| {
        output(Command::new("grep").args(["-qaF", marker]).arg(files.join(device))).status.success()
    };
    assert!(holds("plain", PUBLIC), "the search finds nothing");
    assert_eq!(["node", "disk1", "plain", "first.raw"].map(|device| holds(device, SECRET)), [false; 4]);

    let mut guest = boot(files, "second");
    refused(&mut guest, "weft cluster init --dir /srv/node/weft --admin /tmp/admin", "not mounted");
    guest.run(&format!("{UNLOCK} /dev/vdb node && mount /srv/node && mount /srv/plain"));
    guest.run(START);
    eprintln!("{}", until(&mut guest, &format!("{WEFT} disk list 2> /dev/null | grep MISSING")));
    refused(&mut guest, &format!("{WEFT} disk add box /srv/disk1/new"), "not mounted");
    assert_eq!(guest.run("find /srv/disk1 -mindepth 1").trim(), "");
    stop(&mut guest);
    guest.run(&format!("{UNLOCK} /dev/vdc disk1 && mount /srv/disk1"));
    guest.run(START);
    until(&mut guest, &format!("{WEFT} disk list 2> /dev/null | grep -q 'active.*luks'"));
    mount(&mut guest, "secret");
    assert_eq!(guest.run(&format!("dd if=/mnt/secret/{SECRET} bs=1M 2> /dev/null | md5sum")), sum);
}
