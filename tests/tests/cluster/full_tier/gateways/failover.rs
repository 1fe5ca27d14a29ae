//! A guest runs fio with verification over NBD, iSCSI and NFS at once, while the owner of all three fails.

use super::guest::{self, DISKS, IMAGE_BYTES};
use rustix::process::Signal;
use std::fs;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::gateways::{Gateway, Namespace, make_bridge, shell, wait_for_services};
use weft_tests::guest::shell::Shell;
use weft_tests::power::{Boxes, NODES};
use weft_tests::snapshots::Typist;

const PAUSE: Duration = Duration::from_secs(20);
/// ESXi gives up on a VMFS heartbeat after 16 s.
const STALL_LIMIT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Killed,
    CutOff,
    Paused,
    Stopped,
    KilledWithLeader,
    /// Of all nodes and the owner, so nothing is left that could write again what the disks have lost.
    PowerCut,
}

struct Site {
    guest: Shell,
    gateways: [Gateway; 2],
    hosts: [Namespace; 2],
    boxes: Option<Boxes>,
    weft: Typist,
    round: u8,
    cluster: Cluster,
}

impl Site {
    fn new(cluster: Cluster, boxes: Option<Boxes>) -> Self {
        let weft = Typist::when_ready(cluster.data());
        make_bridge();
        guest::create_services(&cluster, &weft);
        let hosts = [11, 12].map(Namespace::on_the_bridge);
        let first = Gateway::start(&cluster, "gw1", Some(&hosts[0]));
        wait_for_services(&cluster, 0);
        let gateways = [first, Gateway::start(&cluster, "gw2", Some(&hosts[1]))];
        let mut guest = guest::boot(&cluster);
        guest.run("sg_persist -n --out --register --param-sark=0xabc /dev/sda && sg_persist -n --out --reserve --param-rk=0xabc --prout-type=3 /dev/sda");
        Self { guest, gateways, hosts, boxes, weft, round: 0, cluster }
    }

    /// Every block begins with the round, and has its own offset.
    fn fio(&self, options: &str) -> String {
        let jobs = DISKS.map(|(name, _, device)| format!("--name={name} --filename={device}")).join(" ");
        let verify =
            format!("--verify=pattern --verify_pattern=0x{:02x}%o --verify_fatal=1 --verify_state_save=0", self.round);
        format!(
            "fio --minimal --thread --disk_util=0 --ioengine=libaio --direct=1 --iodepth=8 --rw=randwrite --size={IMAGE_BYTES} {verify} {options} {jobs}"
        )
    }

    /// For each image, how many blocks have this round, as the mount reads them.
    fn blocks_of_round(&self, block_bytes: usize) -> [usize; 3] {
        let count = |image| {
            fs::read(self.cluster.mount().join(image))
                .unwrap()
                .chunks(block_bytes)
                .filter(|block| block[0] == self.round)
                .count()
        };
        DISKS.map(|(_, image, _)| count(image))
    }

    /// Returns the longest write of each protocol.
    fn survive(&mut self, fault: Fault) -> [Duration; 3] {
        let services = wait_for_services(&self.cluster, 1);
        let at = self.gateways.iter().position(|gateway| services[0]["owner"] == gateway.name).unwrap();
        for (service, ..) in DISKS {
            self.weft.ok(&format!("gateway move {service} --to {}", self.gateways[at].name));
        }
        wait_for_services(&self.cluster, 1);
        let leader = self.cluster.leader();
        self.round += 1;
        self.guest.begin(&self.fio("--bs=4k --rate_iops=,120"));
        wait_until("fio to write", HEAL_PATIENCE, || self.blocks_of_round(4096).iter().all(|blocks| *blocks >= 32));
        let began = Instant::now();
        self.inject(fault, at, leader);
        let said = self.guest.finish("fio");
        let stalls = DISKS.map(|(name, ..)| {
            let fields: Vec<&str> = said
                .lines()
                .map(|line| line.split(';').collect::<Vec<_>>())
                .find(|fields| fields.get(2) == Some(&name))
                .unwrap();
            assert_eq!(
                [fields[4], fields[5], fields[46]],
                ["0", "4096", "4096"],
                "the error, and the KiB that {name} verified and wrote"
            );
            Duration::from_micros(fields[79].parse().unwrap())
        });
        eprintln!(
            "{fault:?}: the longest write took {:.1?} over NBD, {:.1?} over iSCSI, {:.1?} over NFS",
            stalls[0], stalls[1], stalls[2]
        );
        assert!(wait_for_services_elsewhere(&self.cluster, &self.gateways[at].name));

        // What the former owner still holds is of the round before, and would show.
        self.round += 1;
        self.guest.run(&self.fio("--bs=64k --do_verify=0"));
        self.mend(fault, at, leader, began);
        wait_for_services(&self.cluster, 1);
        // An NFS client keeps its port, so what is left of its connection would get its packets when the service returns.
        let left = self.hosts[at].shell("ss -Htan sport = :2049 or sport = :3260 or sport = :10809");
        assert!(left.is_empty(), "after {fault:?} the former owner still has {left}");
        self.guest.run(&self.fio("--bs=64k --verify_only"));
        assert_eq!(self.blocks_of_round(64 << 10), [(IMAGE_BYTES >> 16) as usize; 3]);
        let reservation =
            self.guest.run("sg_persist -n --read-reservation /dev/sda || sg_persist -n --read-reservation /dev/sda");
        assert!(reservation.contains("Key=0xabc"), "{reservation}");
        stalls
    }

    fn inject(&mut self, fault: Fault, at: usize, leader: u64) {
        match fault {
            Fault::Killed => self.gateways[at].signal(Signal::KILL),
            Fault::CutOff => drop(shell(&format!("ip link set cable{} nomaster", 11 + at))),
            Fault::Paused => self.gateways[at].signal(Signal::STOP),
            Fault::Stopped => self.gateways[at].stop(),
            Fault::KilledWithLeader => {
                let processes = self.cluster.processes_of_node(leader);
                shell(&format!("ip link set cable{} nomaster", 11 + at));
                self.gateways[at].signal(Signal::KILL);
                processes.into_iter().for_each(|process| rustix::process::kill_process(process, Signal::KILL).unwrap());
            }
            Fault::PowerCut => {
                self.gateways[at].signal(Signal::KILL);
                self.boxes.as_mut().unwrap().lose_power(&self.cluster);
                (1..=NODES).for_each(|number| self.cluster.start_node(number));
            }
        }
    }

    fn mend(&mut self, fault: Fault, at: usize, leader: u64, began: Instant) {
        shell(&format!("ip link set cable{} master br0", 11 + at));
        match fault {
            Fault::CutOff => return,
            Fault::Paused => {
                std::thread::sleep(PAUSE.saturating_sub(began.elapsed()));
                return self.gateways[at].signal(Signal::CONT);
            }
            Fault::KilledWithLeader => self.cluster.start_node(leader),
            Fault::Killed | Fault::Stopped | Fault::PowerCut => {}
        }
        self.gateways[at] = Gateway::start(&self.cluster, &self.gateways[at].name, Some(&self.hosts[at]));
        self.cluster.wait_healthy();
    }
}

fn wait_for_services_elsewhere(cluster: &Cluster, former: &str) -> bool {
    wait_for_services(cluster, 0).iter().all(|service| service["owner"] != former)
}

/// Stalls are only reported here, because the test command shares its processors.
#[test]
fn a_guest_loses_nothing_when_the_owner_hangs_and_its_nfs_client_agrees() {
    let mut site = Site::new(Cluster::start(), None);
    site.survive(Fault::Paused);
    guest::judge_nfs(
        &mut site.guest,
        300,
        "rename::preserve unlink::remove chmod::change_perm link::changed symlink::create truncate::extend eacces y2038 open_file_not_freed",
    );
}

#[test]
#[ignore = "takes minutes"]
fn a_guest_survives_every_fault_of_the_owner_and_a_power_cut() {
    let mut cluster = Cluster::start();
    cluster.stop();
    let boxes = Boxes::take_in(&cluster);
    cluster.run_dev();
    let mut site = Site::new(cluster, Some(boxes));
    let stalls = [Fault::Killed, Fault::CutOff, Fault::Paused, Fault::Stopped, Fault::KilledWithLeader]
        .map(|fault| site.survive(fault));
    site.survive(Fault::PowerCut);
    site.cluster.assert_replicas_identical();
    assert!(stalls.as_flattened().iter().all(|stall| *stall < STALL_LIMIT), "{stalls:.1?}");
}

#[test]
#[ignore = "takes minutes"]
fn the_nfs_client_of_linux_passes_fsx_and_pjdfstest() {
    guest::judge_nfs(&mut Site::new(Cluster::start(), None).guest, 5000, "");
}
