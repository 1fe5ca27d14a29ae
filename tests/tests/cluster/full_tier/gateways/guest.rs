//! A Linux guest on the bridge that uses all three protocols: its kernel's NFS client, open-iscsi, and QEMU's NBD client for a virtio disk.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use weft_tests::cluster::Cluster;
use weft_tests::gateways::{BRIDGE, CHAP_SECRET, CHAP_USER, NETWORK, make_image, shell, write_chap_secrets};
use weft_tests::guest::shell::Shell;
use weft_tests::snapshots::Typist;

pub const IMAGE_BYTES: u64 = 4 << 20;
/// Each service, its image in the volume, and that image in the guest.
pub const DISKS: [(&str, &str, &str); 3] =
    [("nbd", "nbd.raw", "/dev/vdb"), ("iscsi", "iscsi.raw", "/dev/sda"), ("nfs", "nfs/nfs.raw", "/mnt/nfs.raw")];

/// NFS version 3 has no `posix_fallocate`.
const PJDFSTEST: &str = r#"
[features]
rename_ctime = {}
utime_now = {}
utimensat = {}

[settings]
naptime = 0.01
allow_remount = false
expected_failures = EXPECTED

[dummy_auth]
entries = [["daemon", "daemon"], ["bin", "bin"]]
"#;

/// The cases of pjdfstest that cannot pass over NFS version 3.
const DECLINED: &[&str] = &[
    // Times have 32 bits of seconds, and end in 2106.
    "utimensat::y2038",
    // The client renames an open file in place of deleting it, so the file keeps a link.
    "unlink::open_file_not_freed",
];

pub fn create_services(cluster: &Cluster, weft: &Typist) {
    let exported = cluster.mount().join("nfs");
    fs::create_dir(&exported).and_then(|()| fs::set_permissions(&exported, Permissions::from_mode(0o755))).unwrap();
    DISKS.iter().for_each(|(_, image, _)| make_image(cluster, image, IMAGE_BYTES));
    write_chap_secrets(cluster, "iscsi");
    for (service, number) in
        [("nbd nbd vms/nbd.raw", 101), ("iscsi iscsi vms/iscsi.raw --chap", 102), ("nfs nfs vms/nfs", 103)]
    {
        weft.ok(&format!("gateway create {service} --address {NETWORK}.{number} --allow {NETWORK}.0/24"));
    }
}

fn judge(variable: &str) -> PathBuf {
    std::env::var_os(variable)
        .unwrap_or_else(|| panic!("{variable} names no program; `cargo xtask test` installs it"))
        .into()
}

/// With the default timeouts of each client.
pub fn boot(cluster: &Cluster) -> Shell {
    let root = cluster.files().join("guest");
    fs::create_dir_all(root.join("etc/iscsi")).unwrap();
    let chap = [
        ("authmethod", "CHAP"),
        ("username", CHAP_USER),
        ("password", CHAP_SECRET),
        ("username_in", "san"),
        ("password_in", "the-target-secret"),
    ];
    let settings = chap.map(|(key, value)| format!("node.session.auth.{key} = {value}\n")).concat();
    fs::write(
        root.join("etc/iscsi/iscsid.conf"),
        settings + "node.conn[0].iscsi.HeaderDigest = CRC32C\n" + OPEN_ISCSI_DEFAULTS,
    )
    .unwrap();
    fs::write(root.join("etc/iscsi/initiatorname.iscsi"), "InitiatorName=iqn.2026-12.test:guest\n").unwrap();
    fs::write(root.join("etc/pjdfstest.toml"), PJDFSTEST.replace("EXPECTED", &format!("{DECLINED:?}"))).unwrap();
    shell(&format!("ip tuntap add tap0 mode tap; ip link set tap0 master {BRIDGE} up"));
    let mut programs =
        ["/usr/bin/fio", "/sbin/iscsid", "/sbin/iscsiadm", "/usr/bin/sg_persist"].map(PathBuf::from).to_vec();
    programs.extend(["WEFT_PJDFSTEST", "WEFT_FSX"].map(judge));
    let nbd = format!(
        "driver=nbd,server.type=inet,server.host={NETWORK}.101,server.port=10809,reconnect-delay=600,if=virtio,cache=none,werror=report"
    );
    let devices = [
        "-drive",
        &nbd,
        "-netdev",
        "tap,id=net,ifname=tap0,script=no,downscript=no",
        "-device",
        "virtio-net-pci,netdev=net,romfile=",
    ];
    let mut guest =
        Shell::boot(&root, &programs, &["virtio_net", "crc32c_generic", "sd_mod", "iscsi_tcp", "nfsv3"], &devices);
    guest.run(&format!("ip link set lo up && ip link set eth0 up && ip address add {NETWORK}.50/24 dev eth0"));
    guest.run(&format!(
        "mount -t nfs -o vers=3,proto=tcp,mountproto=tcp,hard,nolock,addr={NETWORK}.103 {NETWORK}.103:/nfs /mnt"
    ));
    guest.run(&format!("iscsid && iscsiadm -m discovery -t st -p {NETWORK}.102 && iscsiadm -m node --login && until [ -b /dev/sda ]; do sleep 0.2; done"));
    guest
}

/// Those of the configuration file that open-iscsi ships. Without a file it would send no pings.
const OPEN_ISCSI_DEFAULTS: &str = "node.conn[0].timeo.noop_out_interval = 5\nnode.conn[0].timeo.noop_out_timeout = 5\n";

/// `cases` are patterns of pjdfstest's names; none runs all.
pub fn judge_nfs(guest: &mut Shell, fsx_operations: u32, cases: &str) {
    let fsx = guest.run(&format!("fsx -N {fsx_operations} -S 1 -P /tmp /mnt/fsx"));
    assert!(fsx.contains("A-OK"), "{fsx}");
    let said = guest.run(&format!("mkdir /mnt/posix && pjdfstest -c /etc/pjdfstest.toml -p /mnt/posix -s /tmp {cases} > /tmp/said 2>&1; code=$?; grep -v ' ok$' /tmp/said; exit $code"));
    eprintln!(
        "fsx, {fsx_operations} operations: {}\npjdfstest: {}",
        fsx.trim(),
        said.lines().find(|line| line.contains("Summary")).unwrap()
    );
    assert_eq!(guest.run("mkdir /mnt/many && cd /mnt/many && touch $(seq 150) && echo 2 > /proc/sys/vm/drop_caches && ls -a | sort -u | wc -l").trim(), "152");
}
