//! Health names a gateway that could not take a service over, before the service needs it.

use std::fs;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::gateways::{Gateway, Namespace, make_bridge, make_image, wait_for_services, write_chap_secrets};
use weft_tests::program::{end, output, said};
use weft_tests::snapshots::Typist;

#[test]
fn a_standby_with_a_taken_port_other_secrets_or_no_address_is_a_finding() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let health = || said(&output(&mut weft.command("cluster health")));
    let health_says =
        |words: &str| wait_until(&format!("health to say `{words}`"), HEAL_PATIENCE, || health().contains(words));
    make_bridge();
    make_image(&cluster, "a.raw", 8 << 20);
    write_chap_secrets(&cluster, "san");
    let hosts = [11, 12].map(Namespace::on_the_bridge);
    weft.ok("gateway create iscsi san vms/a.raw --address 10.9.0.100 --allow 10.9.0.0/24 --chap");
    let first = Gateway::start(&cluster, "gw1", Some(&hosts[0]));
    wait_for_services(&cluster, 0);

    let mut other_target = hosts[1].command("busybox").args(["httpd", "-f", "-p", "3260"]).spawn().unwrap();
    let _second = Gateway::start(&cluster, "gw2", Some(&hosts[1]));
    health_says("gw2 cannot take over: could not listen on port 3260");
    wait_for_services(&cluster, 0);
    end(&mut other_target);
    wait_for_services(&cluster, 1);

    // Both gateways read the same file, and the owner serves with what it read at its start.
    let secrets = cluster.files().join("secrets/san/chap.toml");
    fs::write(&secrets, "user = 'host'\nsecret = 'another-secret'\n").unwrap();
    health_says("gw2 has other secrets than gw1");
    fs::remove_file(&secrets).unwrap();
    health_says("gw2 cannot take over: could not read");
    write_chap_secrets(&cluster, "san");

    wait_for_services(&cluster, 1);
    weft.refused("gateway set san --address 10.9.0.100,10.8.0.100", "unchanged, because gw1 could not serve it");
    weft.ok("gateway set san --address 10.9.0.100,10.8.0.100 --force");
    health_says("is not served");
    hosts[0].shell("ip address add 10.8.0.11/24 dev eth0");
    health_says("stops if gw1 fails: gw2 cannot take over: this host has no interface in the network of 10.8.0.100");
    hosts[1].shell("ip address add 10.8.0.12/24 dev eth0");
    wait_for_services(&cluster, 1);
    wait_until("the warnings to end", HEAL_PATIENCE, || !health().contains("gateway service"));

    first.signal(rustix::process::Signal::KILL);
    wait_until("the event of the failover", HEAL_PATIENCE, || weft.events("over from gw1, which failed") == 1);
}

#[test]
fn a_service_does_not_take_the_address_of_another_machine() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_bridge();
    let hosts = [11, 21].map(Namespace::on_the_bridge);
    hosts[0].shell("ip address add fd00::11/64 dev eth0 nodad");
    hosts[1].shell("ip address add fd00::21/64 dev eth0 nodad");
    let _gateway = Gateway::start(&cluster, "gw", Some(&hosts[0]));
    weft.ok("gateway create nbd tool vms --address 10.9.0.21 --allow 10.9.0.0/24");
    wait_until("health to name the conflict", HEAL_PATIENCE, || {
        said(&output(&mut weft.command("cluster health"))).contains("another machine has 10.9.0.21")
    });
    weft.ok("gateway set tool --address 10.9.0.100");
    wait_for_services(&cluster, 0);
    for (address, why) in
        [("10.9.0.21", "another machine"), ("fd00::21", "another machine"), ("10.9.0.255", "last address")]
    {
        weft.refused(&format!("gateway set tool --address {address}"), why);
    }
    weft.ok("gateway set tool --address 10.9.0.100,fd00::100");
    hosts[0].shell("ip address show dev eth0 | grep -q fd00::100");
}
