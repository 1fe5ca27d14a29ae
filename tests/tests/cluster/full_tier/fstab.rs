//! A line of fstab mounts a volume: mount(8) finds `mount.weft`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::program::{output, run, said, weft_binary};
use weft_tests::refusal::{fails, refused};

/// In a mount namespace of its own, for mount(8) looks for helpers in /sbin alone.
const SCRIPT: &str = r#"
set -e
cp -a /usr/sbin "$1/sbin"
ln -s "$2" "$1/sbin/mount.weft"
mount --bind "$1/sbin" /usr/sbin
mount -t tmpfs logs /var/log
mount --fstab "$1/fstab" "$1/mnt"
cat "$1/mnt/image" > "$1/read"
mount --fstab "$1/fstab" -o remount,ro "$1/mnt"
! touch "$1/mnt/more" || exit 1
mount --fstab "$1/fstab" -o remount,rw "$1/mnt"
echo more > "$1/mnt/more"
! mount -t weft -o cluster=/nowhere weft:vms "$1/other" || exit 1
umount "$1/mnt"
"#;

#[test]
fn a_line_of_fstab_mounts_a_volume() {
    let cluster = Cluster::start();
    fs::write(cluster.mount().join("image"), pattern(1, 0, 1 << 20)).unwrap();
    let files = cluster.files().join("fstab");
    for name in ["mnt", "other"] {
        fs::create_dir_all(files.join(name)).unwrap();
    }
    let options = "_netdev,nofail,noatime,x-systemd.automount";
    let (mount, identity) = (files.join("mnt"), cluster.data().display());
    let line = format!("weft:vms {} weft {options},cluster={identity} 0 0\n", mount.display());
    fs::write(files.join("fstab"), line).unwrap();
    let mut script = Command::new("unshare");
    script.args(["--mount", "--propagation", "private", "sh", "-c", SCRIPT, "sh"]).arg(&files).arg(weft_binary());
    eprintln!("{}", run(&mut script));
    assert!(fs::read(files.join("read")).unwrap() == pattern(1, 0, 1 << 20));
    assert_eq!(fs::read_to_string(cluster.mount().join("more")).unwrap(), "more\n");
    let unknown = output(cluster.weft(&["mount", "vms"]).arg(files.join("other")).args(["-o", "noexec"]));
    assert!(said(&unknown).contains("`noexec` is not known"), "{}", said(&unknown));
    other_users_are_told_to_be_root(&cluster);
}

fn other_users_are_told_to_be_root(cluster: &Cluster) {
    let program = cluster.files().join("weft");
    fs::copy(weft_binary(), &program).unwrap();
    for path in [cluster.files(), &program] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let as_nobody = |words: &[&str]| {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups"]).arg(&program).args(words);
        command
    };
    refused(as_nobody(&["mount", "vms", "none", "--cluster"]).arg(cluster.data()), &["may not read", "`sudo`"]);
    fails(as_nobody(&["unmount"]).arg(cluster.mount()), &["needs root"]);
}
