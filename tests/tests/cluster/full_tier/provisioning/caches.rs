//! Hard disks behind lvmcache: the gain, what leaves the cache's contents alone, power cuts, and the death of the SSD (design 6.12).

use super::servers::{Guest, PATIENCE, Servers, write_noise};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::wait_until;
use weft_tests::guest::storage_server::{Drive, SLOW_MOTION};
use weft_tests::isolation::Isolation;
use weft_tests::program::{output, run, said};

/// Of a disk with 7,200 rpm, for scattered requests.
const REQUESTS_PER_SECOND: u32 = 100;
const CACHE_MIB: usize = 24;
const HOT_MIB: usize = 12;
const COLD_MIB: usize = 4 * CACHE_MIB;
const READS: u64 = 500;
/// Health judges a disk after 45 s.
const OBSERVATION: Duration = Duration::from_secs(50).saturating_mul(SLOW_MOTION);
const START: &str = "vgchange -qq -ay && mount /dev/weft/hdd /srv/disk \
    && { ! test -e /dev/weft/journals || mount /dev/weft/journals /srv/journals; } && systemctl start weft";

fn attach_cache(mode: &str) -> String {
    format!("lvcreate -qy --type cache --cachemode {mode} --name cache --size {CACHE_MIB}M weft/hdd /dev/vda")
}

fn id_on(servers: &Servers, node: &str) -> String {
    servers.disk_of(node)["id"].as_str().unwrap().to_owned()
}

fn wait_for_disk(servers: &Servers, node: &str, pointer: &str, wanted: &Value) {
    wait_until(&format!("{pointer} of the disk of {node} to be {wanted}"), PATIENCE, || {
        servers.disk_of(node).pointer(pointer) == Some(wanted)
    });
}

/// Reads blocks of the working set, past the node's page cache, and prints their latency by the servers' clocks.
/// Returns how many requests reached node1's hard disk.
fn read_hot(servers: &mut Servers, when: &str) -> u64 {
    let requests = |servers: &mut Servers| -> u64 {
        let line = "echo 1 > /proc/sys/vm/drop_caches && awk '{ print $1 }' /sys/block/sda/stat";
        servers.shells[0].run(line).trim().parse().unwrap()
    };
    let before = requests(servers);
    let job = format!("--name=hot --rw=randread --direct=1 --randrepeat=0 --number_ios={READS} --output-format=json");
    let report = run(Command::new("fio").current_dir(&servers.mount).arg("--filename=hot").args(job.split(' ')));
    let latency = &serde_json::from_str::<Value>(&report).unwrap()["jobs"][0]["read"]["clat_ns"];
    let [mean_ms, median_ms] = [&latency["mean"], &latency["percentile"]["50.000000"]]
        .map(|ns| ns.as_f64().unwrap() / 1e6 / f64::from(SLOW_MOTION));
    let requests = requests(servers) - before;
    eprintln!("{when}: mean {mean_ms:.2} ms, median {median_ms:.2} ms, {requests} of {READS} reads from the hard disk");
    requests
}

/// node1 has its journal on its SSD, and by its label serves all reads.
fn start(isolation: &Isolation) -> Servers {
    let mut servers = Servers::boot(isolation.files(), &[(Drive::HardDisk, 2048), (Drive::Ssd, 1024)]);
    servers.on_all(
        "vgcreate -q weft /dev/sda /dev/vda && lvcreate -qy --name hdd --extents 100%PVS weft /dev/sda \
         && mkfs.xfs -q /dev/weft/hdd && mkdir -p /srv/disk /srv/journals && mount /dev/weft/hdd /srv/disk",
    );
    // The regular scrub would be counted among the reads.
    servers.form_cluster("scrub_mib_per_second = 0");
    servers.shells[0].run(
        "lvcreate -qy --name journals --size 512M weft /dev/vda && mkfs.xfs -q /dev/weft/journals \
         && mount /dev/weft/journals /srv/journals && systemctl stop weft \
         && weft disk move-journal /srv/disk/weft --to /srv/journals && systemctl start weft",
    );
    servers.eventually(&format!("disk set {} --class ssd", id_on(&servers, "node1")));
    servers
}

fn write_files(servers: &mut Servers) {
    servers.create_and_mount("--replica 2 --class ssd,hdd");
    for (name, size_mib) in [("hot", HOT_MIB), ("cold", COLD_MIB)] {
        let mut file = File::create(servers.mount.join(name)).unwrap();
        write_noise(&mut file, name, 1 << 20, size_mib).and_then(|()| file.sync_all()).unwrap();
    }
    // The restart applies the journal, so that reads go to the data files.
    servers.shells[0].run("systemctl restart weft");
    servers.eventually("cluster health");
}

fn measure_gain(servers: &mut Servers) {
    wait_until("node1 to serve the reads", PATIENCE, || read_hot(servers, "a disk as quick as the SSD") >= READS);
    servers.servers[0].limit_hard_disk(Some(REQUESTS_PER_SECOND));
    assert!(read_hot(servers, "the slowed disk") >= READS);
    servers.shells[0].run(&attach_cache("writethrough"));
    wait_for_disk(servers, "node1", "/stack/layers", &json!(["cache"]));
    assert!((0..20).any(|_| read_hot(servers, "the cache warms up") < READS / 100));
    assert!(read_hot(servers, "the slowed disk behind the cache") < READS / 50);
}

fn scans_leave_the_working_set(servers: &mut Servers) {
    // The limit would count each piece of a sequential read as a seek.
    servers.servers[0].limit_hard_disk(None);
    fs::write(servers.files.join("passphrase"), "a long enough passphrase\n").unwrap();
    let repository = servers.files.join("repository");
    servers.weft(&format!("backup init offsite {} --passphrase-file passphrase", repository.display()));
    let read_mib = |servers: &mut Servers| -> usize {
        servers.shells[0].run("awk '{ print int($3 / 2048) }' /sys/block/sda/stat").trim().parse().unwrap()
    };
    for scan in [
        "volume scrub vms --wait",
        "backup run offsite vms/cold",
        "volume set vms --replica 3 --class ssd,hdd,hdd --yes",
    ] {
        let before_mib = read_mib(servers);
        servers.weft(scan);
        servers.eventually("cluster health");
        assert!(read_mib(servers) - before_mib > 2 * CACHE_MIB, "{scan}");
        assert!(read_hot(servers, &format!("after `weft {scan}`")) < READS / 20);
    }
    fs::remove_file(servers.mount.join("cold")).unwrap();
}

fn no_disk_is_taken_for_sick(servers: &Servers, guest: &Guest) {
    servers.servers.iter().for_each(|server| server.limit_hard_disk(Some(REQUESTS_PER_SECOND)));
    let round = guest.console.round();
    std::thread::sleep(OBSERVATION);
    assert!(guest.console.round() > round);
    servers.show("beside plain hard disks");
    let told = said(&output(&mut servers.command("cluster health"))) + &servers.weft("events");
    let cached = id_on(servers, "node1");
    let blames = |line: &&str| line.contains(&cached[..8]) && (line.contains("slow") || line.contains("quarantine"));
    assert_eq!(told.lines().find(blames), None);
    servers.servers.iter().for_each(|server| server.limit_hard_disk(None));
}

fn cut_all_power(servers: &mut Servers, guest: &mut Guest) {
    // Its kernel would complain of the long wait.
    guest.vm.ask("stop", json!({}));
    servers.power_cycle_all();
    servers.on_all(START);
    guest.resume();
    servers.eventually("cluster health");
}

/// The server loses power under the guest, and comes back without its SSD.
fn lose_ssd_with_the_power(servers: &mut Servers, at: usize) {
    drop(servers.shells.remove(at));
    servers.servers[at].drives.retain(|drive| *drive != Drive::Ssd);
    servers.shells.insert(at, servers.servers[at].boot());
}

fn replace_disk(servers: &mut Servers, at: usize) {
    let disk = id_on(servers, &format!("node{}", at + 1));
    servers.shells[at]
        .run("truncate -s 2G /spare && mkfs.xfs -q /spare && mkdir /srv/spare && mount -o loop /spare /srv/spare");
    servers.eventually(&format!(
        "disk replace {disk} --with /srv/spare --class {} --yes",
        if at == 0 { "ssd" } else { "hdd" }
    ));
    servers.eventually("cluster health");
}

#[test]
#[ignore = "installs Debian and boots four guests: cargo xtask test --long provisioning::caches"]
fn a_write_through_cache_speeds_up_a_hard_disk_and_loses_nothing() {
    let isolation = Isolation::enter();
    let mut servers = start(&isolation);
    write_files(&mut servers);
    measure_gain(&mut servers);
    scans_leave_the_working_set(&mut servers);
    let mut guest = servers.boot_guest();
    no_disk_is_taken_for_sick(&servers, &guest);

    servers.shells[1].run(&attach_cache("writethrough"));
    servers.shells[2].run(&attach_cache("writeback"));
    wait_for_disk(&servers, "node3", "/stack/layers", &json!(["writeback-cache"]));
    guest.resume();
    cut_all_power(&mut servers, &mut guest);

    lose_ssd_with_the_power(&mut servers, 1);
    servers.shells[1].run("lvconvert --yes --force --uncache weft/hdd && vgreduce --removemissing weft");
    servers.shells[1].run(START);
    servers.finish(guest);
}

#[test]
#[ignore = "installs Debian and boots four guests: cargo xtask test --long provisioning::caches"]
fn a_dead_ssd_with_a_write_back_cache_or_a_journal_costs_its_disk_and_no_data() {
    let isolation = Isolation::enter();
    let mut servers = start(&isolation);
    servers.shells[0].run(&attach_cache("writethrough"));
    servers.shells[2].run(&attach_cache("writeback"));
    servers.create_and_mount("--replica 3");
    let mut guest = servers.boot_guest();
    wait_for_disk(&servers, "node3", "/stack/layers", &json!(["writeback-cache"]));
    let table = servers.shells[2].run("dmsetup table weft-hdd_corig");

    lose_ssd_with_the_power(&mut servers, 2);
    // LVM refuses to drop such a cache, so an administrator maps the hard disk by hand. Its file system may be beyond repair.
    servers.shells[2].run(&format!("dmsetup create rescued --table '{}'", table.trim()));
    let mounted = servers.shells[2]
        .run("mount /dev/mapper/rescued /srv/disk 2> /dev/null && ls /srv/disk/weft; systemctl start weft");
    wait_for_disk(&servers, "node3", "/state", &json!("MISSING"));
    if mounted.contains("superblock") {
        wait_until("the reason", PATIENCE, || {
            servers.eventually("events --max 500").contains("had a write-back cache")
        });
    }
    servers.show("node3 without its write-back cache");
    replace_disk(&mut servers, 2);

    servers.shells[0].run("echo 1 > /sys/block/vda/device/../remove");
    wait_for_disk(&servers, "node1", "/state", &json!("FAILED"));
    guest.resume();
    servers.show("node1 without its cache and its journal");
    replace_disk(&mut servers, 0);
    servers.finish(guest);
}
