//! A benchmark: the three protocols beside the mount with `O_SYNC`, and beside tgt and NFS-Ganesha on the mount, in one run.
//!
//! All servers write through. `qemu-img bench` is the client of each, and fio that of the mount. Jobs alternate, and medians are shown.

use std::fs;
use std::process::{Child, Command, Stdio};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::gateways::{Gateway, Namespace, shell, wait_for_services};
use weft_tests::program::{end, output, run};
use weft_tests::snapshots::Typist;

const IMAGE_BYTES: usize = 128 << 20;
const RUNS: usize = 3;
const SYSTEMS: [&str; 6] = ["mount", "nbd", "iscsi", "tgt", "nfs", "ganesha"];

struct Job {
    name: &'static str,
    writes: bool,
    block_bytes: usize,
    depth: usize,
    count: usize,
}

const JOBS: [Job; 6] = [
    Job { name: "write 4 KiB, depth 1", writes: true, block_bytes: 4096, depth: 1, count: 1000 },
    Job { name: "write 4 KiB, depth 32", writes: true, block_bytes: 4096, depth: 32, count: 6000 },
    Job { name: "write 1 MiB, depth 8", writes: true, block_bytes: 1 << 20, depth: 8, count: 128 },
    Job { name: "read 4 KiB, depth 1", writes: false, block_bytes: 4096, depth: 1, count: 4000 },
    Job { name: "read 4 KiB, depth 32", writes: false, block_bytes: 4096, depth: 32, count: 20_000 },
    Job { name: "read 1 MiB, depth 8", writes: false, block_bytes: 1 << 20, depth: 8, count: 384 },
];

/// tgt and Ganesha, in a namespace of their own because rpcbind takes port 111 of every address.
struct Peers {
    servers: Vec<Child>,
    host: Namespace,
}

impl Peers {
    fn start(cluster: &Cluster) -> Self {
        let (host, files, mount) = (Namespace::create(), cluster.files().display(), cluster.mount().display());
        host.shell("ip link set lo up; ip address add 10.9.9.1/32 dev lo");
        let configuration = format!(
            "NFS_CORE_PARAM {{ Protocols = 3; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }}
             NFSV4 {{ Graceless = true; RecoveryRoot = {files}/recovery; }}
             EXPORT {{ Export_Id = 1; Path = {mount}/ganesha; Protocols = 3; Access_Type = RW; Squash = None; SecType = sys; NFS_Commit = true;
                       FSAL {{ Name = VFS; }} }}"
        );
        fs::write(cluster.files().join("ganesha.conf"), configuration).unwrap();
        // With a /run and processes of their own, they meet no server of this machine and end together.
        let servers = format!(
            "mount -t tmpfs run /run; mkdir /run/rpcbind; rpcbind; tgtd --iscsi portal=127.0.0.1:3260; admin='tgtadm --lld iscsi --tid 1'
             until $admin --mode target --op new -T iqn.2026-12.test:tgt; do sleep 0.2; done
             $admin --mode logicalunit --op new --lun 1 --bsoflags direct:sync -b {mount}/tgt/disk.raw; $admin --mode target --op bind -I 127.0.0.1
             exec ganesha.nfsd -F -f {files}/ganesha.conf -L {files}/ganesha.log -p /run/ganesha.pid"
        );
        let mut command = host.command("unshare");
        let servers = vec![
            command
                .args(["--mount", "--pid", "--kill-child", "sh", "-ec", &servers])
                .stdin(Stdio::null())
                .spawn()
                .unwrap(),
        ];
        Self { servers, host }
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        self.servers.iter_mut().for_each(end);
    }
}

/// `qemu-img`, where it reaches this system, and the image's URL.
fn client(cluster: &Cluster, peers: &Peers, system: &str) -> (Command, String) {
    let here = Command::new("qemu-img");
    match system {
        "nbd" => (here, "nbd://127.0.0.1/disk.raw".to_owned()),
        "iscsi" => (here, "iscsi://127.0.0.1/iqn.2026-12.weft.gateway:iscsi/0".to_owned()),
        "nfs" => (here, "nfs://127.0.0.1/nfs/disk.raw".to_owned()),
        "tgt" => (peers.host.command("qemu-img"), "iscsi://127.0.0.1/iqn.2026-12.test:tgt/1".to_owned()),
        _ => (peers.host.command("qemu-img"), format!("nfs://127.0.0.1{}/ganesha/disk.raw", cluster.mount().display())),
    }
}

/// Requests a second.
fn measure(cluster: &Cluster, peers: &Peers, system: &str, job: &Job) -> f64 {
    let Job { writes, block_bytes, depth, count, .. } = *job;
    if system == "mount" {
        let (kind, field) = if writes { ("write", 48) } else { ("read", 7) };
        let (order, image) = (if block_bytes == 4096 { "rand" } else { "" }, cluster.mount().join("mount/disk.raw"));
        let options =
            format!("--rw={order}{kind} --bs={block_bytes} --iodepth={depth} --io_size={}", count * block_bytes);
        let said = shell(&format!(
            "fio --minimal --name=mount --ioengine=libaio --direct=1 --sync=1 {options} --filename={}",
            image.display()
        ));
        return said.split(';').nth(field).unwrap().parse().unwrap();
    }
    // A large prime number of blocks, so that small requests are scattered over all chunks.
    let step_bytes = if block_bytes == 4096 { 4096 * 7919 } else { block_bytes };
    let (mut command, url) = client(cluster, peers, system);
    let options = format!("bench -f raw -t none -c {count} -d {depth} -s {block_bytes} -S {step_bytes}");
    let said =
        run(command.args(options.split(' ')).args(if writes { &["-w", "--pattern", "90"][..] } else { &[] }).arg(url));
    let seconds: f64 =
        said.split_once("completed in ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok()).unwrap();
    count as f64 / seconds
}

#[test]
#[ignore = "a benchmark"]
fn speed_beside_the_mount_and_other_servers() {
    let cluster = Cluster::start();
    let (weft, contents) = (Typist::when_ready(cluster.data()), pattern(1, 0, IMAGE_BYTES));
    for system in SYSTEMS {
        let directory = cluster.mount().join(system);
        fs::create_dir(&directory).and_then(|()| fs::write(directory.join("disk.raw"), &contents)).unwrap();
    }
    for service in ["nbd nbd vms/nbd", "iscsi iscsi vms/iscsi/disk.raw", "nfs nfs vms/nfs"] {
        weft.ok(&format!("gateway create {service} --listen 127.0.0.1 --allow 127.0.0.1"));
    }
    let (_gateway, peers) = (Gateway::start(&cluster, "gw", None), Peers::start(&cluster));
    wait_for_services(&cluster, 0);
    for system in &SYSTEMS[1..] {
        wait_until(system, HEAL_PATIENCE / 6, || {
            let (mut command, url) = client(&cluster, &peers, system);
            output(command.args(["info", &url])).status.success()
        });
    }
    shell("sync");
    eprintln!("| requests/s | {} |", SYSTEMS.join(" | "));
    for job in &JOBS {
        let runs = [(); RUNS].map(|()| SYSTEMS.map(|system| measure(&cluster, &peers, system, job)));
        let medians: [f64; 6] = std::array::from_fn(|system| {
            let mut rates = runs.map(|run| run[system]);
            rates.sort_by(f64::total_cmp);
            rates[RUNS / 2]
        });
        eprintln!(
            "| {} | {} |",
            job.name,
            medians.map(|rate| format!("{rate:.0} ({:.2}x)", rate / medians[0])).join(" | ")
        );
    }
}
