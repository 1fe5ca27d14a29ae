//! `weft gateway` as an administrator uses it, and what its ports do to clients that are not allowed or are too many.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::gateways::{Gateway, Namespace, make_bridge, make_image, shell, wait_for_services, write_chap_secrets};
use weft_tests::program::{end, output, said};
use weft_tests::snapshots::Typist;

#[test]
fn services_are_created_watched_changed_moved_and_deleted() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_image(&cluster, "a.raw", 1 << 20);
    make_image(&cluster, "b.raw", 1 << 20);
    fs::write(cluster.mount().join("c.qcow2"), [&b"QFI\xfb"[..], &[0; 1020]].concat()).unwrap();
    weft.ok("gateway create nbd tool vms --listen 127.0.0.1 --allow 127.0.0.9");
    refusals(&weft);
    weft.fails("gateway list", "tool is not served");
    assert!(said(&output(&mut weft.command("cluster health"))).contains("systemctl enable --now weft-gateway@vms"));
    let mut local = Gateway::start(&cluster, "local", None);
    wait_for_services(&cluster, 0);
    only_allowed_clients_get_in(&cluster, &weft);
    fs::create_dir(cluster.mount().join("export")).unwrap();
    weft.ok("gateway create nfs files vms/export --listen 127.0.0.1 --allow 127.0.0.9");
    wait_for_services(&cluster, 0);
    weft.ok("gateway delete files --yes");
    fs::remove_dir(cluster.mount().join("export")).unwrap();
    local.stop();
    weft.ok("gateway delete tool --yes");
    floating_service(&cluster, &weft);
}

fn refusals(weft: &Typist) {
    let at = "--address 10.9.0.100 --allow 10.9.0.0/24";
    for (line, says) in [
        ("create nfs x vms --address 10.9.0.100".to_owned(), "--allow 10.0.0.0/24"),
        ("create nfs x vms --address 127.0.0.2 --allow 127.0.0.1".to_owned(), "use --listen"),
        ("create nfs x vms --socket".to_owned(), "only NBD"),
        ("create nbd x vms --listen 127.0.0.1 --allow 127.0.0.1".to_owned(), "an address of its own"),
        (format!("create nbd Tool vms {at}"), "exists already"),
        (format!("create nfs ../x vms {at}"), "contains `/`"),
        (format!("create nfs x vms/a.raw {at}"), "not a directory"),
        (format!("create nfs x vms/.weft-gateways {at}"), "Weft's own"),
        (format!("create nfs x other {at}"), "does not exist"),
        (format!("create nfs x vms --chap {at}"), "for iSCSI only"),
        (format!("create iscsi x vms/c.qcow2 {at}"), "has to be raw"),
        (format!("create iscsi x vms/a.raw vms//a.raw {at}"), "already"),
        (format!("create iscsi x vms/a.raw other/b.raw {at}"), "not in volume vms"),
        ("set tool --add vms/a.raw".to_owned(), "for iSCSI only"),
        ("status other".to_owned(), "weft gateway list"),
        ("delete tool".to_owned(), "--yes"),
    ] {
        weft.refused(&format!("gateway {line}"), says);
    }
}

fn only_allowed_clients_get_in(cluster: &Cluster, weft: &Typist) {
    let greeted = || {
        TcpStream::connect("127.0.0.1:10809").and_then(|mut stream| stream.read_exact(&mut [0; 18]).map(|()| stream))
    };
    assert!(greeted().is_err());
    weft.ok("snapshot create vms before");
    assert!(!cluster.mount().join(".snapshots/before/.weft-gateways").exists());
    weft.ok("gateway set tool --allow 127.0.0.0/8");
    weft.ok("snapshot roll-back vms before --yes");
    assert_eq!(weft.json("gateway status tool")["allow"][0], "127.0.0.0/8");
    let mut open = Vec::new();
    wait_until("the new list to count", HEAL_PATIENCE, || greeted().map(|stream| open.push(stream)).is_ok());
    open.extend((0..40).filter_map(|_| greeted().ok()));
    assert_eq!(open.len(), 32);
}

fn floating_service(cluster: &Cluster, weft: &Typist) {
    make_bridge();
    let hosts = [11, 12].map(Namespace::on_the_bridge);
    shell("ip address add fd00:9::1/64 dev br0 nodad");
    for (host, number) in hosts.iter().zip(11..) {
        host.shell(&format!("ip address add fd00:9::{number}/64 dev eth0 nodad"));
    }
    let mut gateways = [0, 1].map(|at| Gateway::start(cluster, ["gw1", "gw2"][at], Some(&hosts[at])));
    weft.ok("gateway create iscsi san vms/a.raw --address 10.9.0.100/24,fd00:9::100 --allow 10.9.0.1,fd00:9::1 --chap");
    wait_until("the gateway to miss the secret", HEAL_PATIENCE, || gateways[0].log().contains("chap.toml"));
    write_chap_secrets(cluster, "san");
    let first = wait_for_services(cluster, 1).remove(0);
    let capacity = |portal: &str, secret: &str, lun: u8| {
        let url = format!(
            "iscsi://host%{secret}@{portal}/iqn.2026-12.weft.gateway:san/{lun}?target_user=san&target_password=the-target-secret"
        );
        let answer = output(Command::new("iscsi-readcapacity16").args(["-s", &url]));
        String::from_utf8_lossy(&answer.stdout).trim().parse::<u64>().ok()
    };
    let on_both_paths = || ["10.9.0.100", "[fd00:9::100]"].map(|portal| capacity(portal, "the-host-secret", 0));
    assert_eq!(on_both_paths(), [Some(1 << 20); 2]);
    assert_eq!(capacity("10.9.0.100", "a-wrong-secret", 0), None);
    weft.refused("gateway create iscsi second vms/a.raw --address 10.9.0.101 --allow 10.9.0.1", "is in use");
    weft.refused("image delete vms/a.raw --yes", "in use");

    weft.ok("image resize vms/a.raw --size 2MiB");
    wait_until("the LUN to grow", HEAL_PATIENCE, || capacity("10.9.0.100", "the-host-secret", 0) == Some(2 << 20));
    assert_eq!(weft.json("gateway set san --add vms/b.raw")["luns"][0], first["luns"][0]);
    wait_until("the second LUN", HEAL_PATIENCE, || capacity("10.9.0.100", "the-host-secret", 1) == Some(1 << 20));

    weft.refused("gateway move san --to gw3", "choose among");
    assert_eq!(weft.json("gateway move san")["owner"], first["standbys"][0]);
    assert_eq!(on_both_paths(), [Some(2 << 20); 2]);
    wait_for_services(cluster, 1);
    monitor_shows_it(cluster);
    gateways[usize::from(first["standbys"][0] == "gw2")].stop();
    assert_eq!(wait_for_services(cluster, 0)[0]["owner"], first["owner"]);
    assert!(said(&output(&mut weft.command("cluster health"))).contains("san stops if"));
    weft.ok("gateway delete san --yes");
    assert!(hosts.iter().all(|host| !host.shell("ip address").contains("10.9.0.100")));
    weft.ok("image delete vms/a.raw --yes");
}

fn monitor_shows_it(cluster: &Cluster) {
    let mut monitor = cluster.weft(&["monitor", "--listen", "127.0.0.1:7499"]).spawn().unwrap();
    wait_until("the metrics of the service", HEAL_PATIENCE, || {
        let metrics = said(&output(Command::new("busybox").args(["wget", "-qO-", "http://127.0.0.1:7499/metrics"])));
        let is_one = |name: &str| {
            metrics
                .lines()
                .any(|line| line.starts_with(name) && line.contains("service=\"san\"") && line.ends_with(" 1.0"))
        };
        is_one("weft_gateway_service_up") && is_one("weft_gateway_service_standbys")
    });
    end(&mut monitor);
}
