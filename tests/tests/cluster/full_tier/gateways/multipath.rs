//! A Linux guest with multipathd uses a LUN over two addresses, while a path fails and the service moves.

use std::fs;
use std::path::PathBuf;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::gateways::{BRIDGE, Gateway, Namespace, make_bridge, make_image, shell, wait_for_services};
use weft_tests::guest::shell::Shell;
use weft_tests::snapshots::Typist;

const INITIATOR: &str = "iqn.2026-12.test:guest";
/// The section of GATEWAYS.md, and what a guest without udev needs.
const MULTIPATH_CONF: &str = r#"
defaults {
    find_multipaths no
    polling_interval 1
    uid_attribute ""
}
blacklist_exceptions {
    property "DEVNAME"
}
devices {
    device {
        vendor "WEFT"
        product "IMAGE"
        path_grouping_policy multibus
        no_path_retry queue
    }
}
"#;

fn boot(cluster: &Cluster) -> Shell {
    let root = cluster.files().join("guest");
    for directory in ["etc/iscsi", "lib", "run/udev/data"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    for (path, text) in [
        (
            "etc/iscsi/iscsid.conf",
            "node.conn[0].timeo.noop_out_interval = 5\nnode.conn[0].timeo.noop_out_timeout = 5\n",
        ),
        ("etc/iscsi/initiatorname.iscsi", &format!("InitiatorName={INITIATOR}\n")),
        ("etc/multipath.conf", MULTIPATH_CONF),
        // multipathd ignores a device that udev has not seen.
        ("run/udev/data/b8:0", "I:1\n"),
        ("run/udev/data/b8:16", "I:1\n"),
    ] {
        fs::write(root.join(path), text).unwrap();
    }
    shell(&format!(
        "cp -r /lib/multipath {}/lib; ip tuntap add tap0 mode tap; ip link set tap0 master {BRIDGE} up",
        root.display()
    ));
    let programs = ["/usr/bin/fio", "/sbin/iscsid", "/sbin/iscsiadm", "/usr/bin/sg_persist", "/sbin/multipathd"];
    let modules = ["virtio_net", "crc32c_generic", "sd_mod", "iscsi_tcp", "dm_multipath", "dm_service_time"];
    let network =
        ["-netdev", "tap,id=net,ifname=tap0,script=no,downscript=no", "-device", "virtio-net-pci,netdev=net,romfile="];
    // The C library loads it to cancel a thread.
    shell(&format!("cp -L --parents /lib/x86_64-linux-gnu/libgcc_s.so.1 {}", root.display()));
    let mut guest = Shell::boot(&root, &programs.map(PathBuf::from), &modules, &network);
    // The kernel reports each request of a path that fails. fio judges those of the multipath device.
    guest.run("dmesg -n 1");
    guest.run("ip link set lo up && ip link set eth0 up && ip address add 10.9.0.50/24 dev eth0");
    guest.run("iscsid && iscsiadm -m discovery -t st -p 10.9.0.100 && iscsiadm -m node --login && until [ -b /dev/sdb -a -b /dev/sda ]; do sleep 0.2; done");
    guest.run("DM_DISABLE_UDEV=1 multipathd -d > /tmp/multipathd.log 2>&1 &");
    guest
}

fn wait_for_paths(guest: &mut Shell, count: usize) {
    guest.run(&format!(
        "for try in $(seq 120); do [ \"$(multipathd show paths | grep -c 'active *ready')\" = {count} ] && exit; sleep 1; done; cat /tmp/multipathd.log; multipathd show paths; exit 1"
    ));
}

#[test]
fn multipathd_joins_both_paths_and_a_guest_outlives_a_path_and_a_move() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_bridge();
    make_image(&cluster, "lun.raw", 8 << 20);
    let created = weft.json("gateway create iscsi san vms/lun.raw --address 10.9.0.100,10.9.0.101 --allow 10.9.0.0/24");
    let hosts = [11, 12].map(Namespace::on_the_bridge);
    let _gateways = [0, 1].map(|at| Gateway::start(&cluster, ["gw1", "gw2"][at], Some(&hosts[at])));
    wait_for_services(&cluster, 1);
    let mut guest = boot(&cluster);
    wait_for_paths(&mut guest, 2);
    let wwid = created["luns"][0]["id"].as_str().unwrap().replace("naa.", "3");
    assert_eq!(guest.run("cat /sys/block/dm-*/dm/name").trim(), wwid);

    let fio = |round: u8| {
        format!(
            "fio --name=lun --filename=/dev/dm-0 --minimal --thread --disk_util=0 --ioengine=libaio --direct=1 --iodepth=8 --rw=randwrite --bs=4k \
             --rate_iops=,100 --size=8m --verify=pattern --verify_pattern=0x0{round}%o --verify_fatal=1 --verify_state_save=0"
        )
    };
    let blocks_of = |round: u8| {
        fs::read(cluster.mount().join("lun.raw")).unwrap().chunks(4096).filter(|block| block[0] == round).count()
    };
    guest.begin(&fio(1));
    wait_until("the guest's load to be listed", HEAL_PATIENCE, || {
        let clients = weft.json("gateway clients san");
        (&clients[0]["initiator"], &clients[0]["connections"]) == (&INITIATOR.into(), &2.into())
            && clients[0]["requests_per_second"].as_u64() > Some(0)
    });
    guest.finish("fio");

    let lose_path = |how: &str| {
        for host in &hosts {
            host.shell(&format!("iptables -w {how} INPUT -d 10.9.0.101 -j DROP"));
        }
    };
    guest.begin(&fio(2));
    wait_until("fio to write", HEAL_PATIENCE, || blocks_of(2) >= 32);
    lose_path("-I");
    guest.finish("fio with one path");
    wait_for_paths(&mut guest, 1);
    lose_path("-D");
    wait_for_paths(&mut guest, 2);

    guest.begin(&fio(3));
    wait_until("fio to write", HEAL_PATIENCE, || blocks_of(3) >= 32);
    weft.ok("gateway move san");
    guest.finish("fio during a move");
    assert_eq!(blocks_of(3), 2048);
    wait_for_paths(&mut guest, 2);

    let twice = |line: &str| format!("{line} || {line}");
    guest.run(&twice("sg_persist -n --out --register --param-sark=0xabc /dev/sda"));
    guest.run("sg_persist -n --out --reserve --param-rk=0xabc --prout-type=1 /dev/sda");
    let listed = weft.json("gateway reservations san");
    assert_eq!((&listed[0]["key"], &listed[0]["holds"]), (&"0xabc".into(), &"write exclusive".into()));
    weft.refused("gateway reservations san --clear 0", "--yes");
    weft.ok(&format!("gateway reservations san --clear vms/lun.raw --initiator {INITIATOR} --yes"));
    assert!(guest.run(&twice("sg_persist -n --read-reservation /dev/sda")).contains("NO reservation"));
}
