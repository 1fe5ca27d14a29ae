//! `weft backup` against a real S3 server, in this test's network namespace, and the bytes that it sends beside restic.
//!
//! Run by `cargo xtask test --long backups_to_s3`, which needs `weed` of SeaweedFS on the path.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use weft_tests::backups::{self, Image, Objects, Operator};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::guest::{Aio, Machine, Workload, database, field};
use weft_tests::program::{end, output, run};
use weft_tests::random::Random;
use weft_tests::snapshots::{Typist, second_cluster};

const ENDPOINT: &str = "http://127.0.0.1:8333";
/// The same objects without signatures.
const FILER: &str = "http://127.0.0.1:8888/buckets/shop";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "tester"), ("AWS_SECRET_ACCESS_KEY", "only-for-this-test")];
const PATIENCE: Duration = Duration::from_secs(600);

struct Seaweed {
    server: Child,
    files: PathBuf,
    /// Its sockets have fixed names in /tmp, so two servers would answer each other's requests.
    _only_one: File,
}

fn curl(words: &[&str]) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--noproxy", "*", "--header", "Accept: application/json"]).args(words);
    curl
}

impl Seaweed {
    fn start(files: &Path) -> Self {
        let only_one = File::create("/tmp/weft-tests-seaweedfs.lock").unwrap();
        only_one.lock().unwrap();
        let (data, identities) = (files.join("seaweed"), files.join("identities.json"));
        fs::create_dir(&data).unwrap();
        let credentials = serde_json::json!([{ "accessKey": KEYS[0].1, "secretKey": KEYS[1].1 }]);
        let identity = serde_json::json!({ "name": "tester", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"] });
        fs::write(&identities, serde_json::json!({ "identities": [identity] }).to_string()).unwrap();
        fs::write(files.join("keys"), KEYS.map(|(name, value)| format!("{name}={value}\n")).concat()).unwrap();
        let mut server = Command::new("weed");
        server.args([
            "server",
            "-s3",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
            "-volume.max=100",
        ]);
        server.arg(format!("-dir={}", data.display())).arg(format!("-s3.config={}", identities.display()));
        let log = File::create(files.join("seaweed.log")).unwrap();
        let server = server
            .current_dir(&data)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("`weed` of SeaweedFS is on the path");
        let (user, bucket) = (format!("{}:{}", KEYS[0].1, KEYS[1].1), format!("{ENDPOINT}/shop"));
        let create = [
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "--user",
            &user,
            "--header",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "-X",
            "PUT",
            &bucket,
        ];
        wait_until("the S3 server", HEAL_PATIENCE, || output(&mut curl(&create)).status.success());
        Self { server, files: files.to_owned(), _only_one: only_one }
    }

    fn location(&self) -> String {
        format!("s3://shop/weft --endpoint {ENDPOINT} --keys-file {}", self.files.join("keys").display())
    }

    /// All objects below a prefix, with their lengths.
    fn list(prefix: &str) -> Vec<(String, u64)> {
        let listing = output(&mut curl(&[&format!("{FILER}/{prefix}/?limit=100000")])).stdout;
        let listing: serde_json::Value = serde_json::from_slice(&listing).unwrap_or_default();
        let entries = listing["Entries"].as_array().into_iter().flatten().flat_map(|entry| {
            let name = entry["FullPath"].as_str().unwrap().trim_start_matches("/buckets/shop/");
            let is_directory = entry["Mode"].as_u64().unwrap() >> 31 == 1;
            if is_directory { Self::list(name) } else { vec![(name.to_owned(), entry["FileSize"].as_u64().unwrap())] }
        });
        entries.collect()
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.server.kill().and_then(|()| self.server.wait());
    }
}

impl Objects for Seaweed {
    fn packs(&self) -> Vec<(String, u64)> {
        Self::list("weft/packs").into_iter().map(|(name, bytes)| (name["weft/".len()..].to_owned(), bytes)).collect()
    }

    fn change(&self, name: &str, change: &dyn Fn(&mut Vec<u8>)) {
        let (url, file) = (format!("{FILER}/weft/{name}"), self.files.join("object"));
        let mut bytes = output(&mut curl(&[&url])).stdout;
        change(&mut bytes);
        fs::write(&file, bytes).unwrap();
        let _ = run(curl(&[&url, "--upload-file"]).arg(file));
    }
}

fn begin(cluster: &Cluster) -> (Typist, Seaweed, Operator) {
    let (typist, s3) = (Typist::when_ready(cluster.data()), Seaweed::start(cluster.files()));
    let operator = Operator::init(cluster.data(), &cluster.files().join("repositories"), &s3.location());
    (typist, s3, operator)
}

#[test]
#[ignore = "needs SeaweedFS; run by cargo xtask test --long backups_to_s3"]
fn backups_in_a_bucket_survive_kills_prunes_and_a_flipped_bit() {
    let cluster = Cluster::start();
    let (_, s3, operator) = begin(&cluster);
    let passphrase = operator.repositories.with_extension("passphrase");
    let init = |location: String| format!("init other {location} --passphrase-file {}", passphrase.display());
    operator.fails(&init(s3.location().replace("shop", "nothing")), "the bucket does not exist");
    fs::write(cluster.files().join("keys"), "AWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY=wrong").unwrap();
    operator.fails(&init(s3.location()), "check the keys");
    let image = Image { place: "vms/disk.raw", file: &cluster.mount().join("disk.raw") };
    backups::a_killed_backup_resumes(&operator, &s3, &image, 8);
    backups::prunes_beside_backups_lose_nothing(&operator, &image, 10);
    backups::a_flipped_bit_is_found_and_healed(&operator, &s3, &image);
}

#[test]
#[ignore = "needs SeaweedFS; run by cargo xtask test --long backups_to_s3"]
fn a_database_that_is_restored_into_a_new_cluster_has_every_transaction_from_before_its_snapshot() {
    let programs = PathBuf::from(std::env::var_os("WEFT_POSTGRES").expect("WEFT_POSTGRES names PostgreSQL's programs"));
    let mut cluster = Cluster::start();
    let (typist, s3, operator) = begin(&cluster);
    let source = cluster.files().join("database.raw");
    database::build(&source, &programs);
    typist.ok(&format!("image import {} vms/disk.raw", source.display()));
    let guest = Machine::boot(&cluster.mount().join("disk.raw"), Aio::IoUring, Workload::Transactions);
    let mut committed = 0;
    for _ in 0..3 {
        guest.console().wait_rounds(6, PATIENCE);
        committed = guest.console().round();
        operator.ok("run offsite vms/disk.raw");
    }
    guest.console().assert_no_trouble();
    drop(guest);
    cluster.stop();

    let (mut node, far) = second_cluster(cluster.files());
    Operator::init(&far.0, &cluster.files().join("other-repositories"), &s3.location())
        .ok("restore offsite vms/disk.raw");
    let mount = cluster.files().join("far-mnt");
    far.mount("vms", &mount);
    let summary = Machine::boot(&mount.join("disk.raw"), Aio::Native, Workload::Recovery).finish(PATIENCE);
    eprintln!("{committed} transactions were committed before the last snapshot; {summary}");
    assert!(committed > 0 && field(&summary, "transactions") >= committed && field(&summary, "imbalance") == 0);
    far.ok(&format!("unmount {}", mount.display()));
    end(&mut node);
}

#[test]
#[ignore = "needs SeaweedFS, restic and 45 GB; run by cargo xtask test --long backups_to_s3"]
fn bytes_sent_for_a_percent_of_10_gb_beside_restic() {
    const BLOCK: u64 = 4096;
    const BLOCKS: u64 = 10_000_000_000 / BLOCK;
    let cluster = Cluster::start();
    let (typist, _s3, operator) = begin(&cluster);
    typist.ok("volume create big --replica 1");
    let mount = cluster.files().join("big");
    typist.mount("big", &mount);
    let (image, mut noise) = (File::create(mount.join("disk.raw")).unwrap(), File::open("/dev/urandom").unwrap());
    // Half of each block is zeros, as much as usual disks compress.
    let mut write = |first: u64, blocks: u64| {
        let mut bytes = vec![0; (blocks * BLOCK) as usize];
        bytes.chunks_mut(BLOCK as usize).for_each(|block| noise.read_exact(&mut block[..2048]).unwrap());
        image.write_all_at(&bytes, first * BLOCK).unwrap();
    };
    let restic = |words: &[&str]| {
        let mut restic = Command::new("restic");
        restic.args(["--no-cache", "--quiet", "--repo", &format!("s3:{ENDPOINT}/shop/restic")]).args(words);
        run(restic.envs(KEYS).env("RESTIC_PASSWORD", "correct horse").current_dir(&mount))
    };
    let _ = restic(&["init"]);
    let measure = |what: &str| {
        image.sync_all().unwrap();
        let sides: [(&str, &dyn Fn() -> String); 2] = [
            ("weft", &|| operator.ok("run offsite big/disk.raw")),
            ("restic", &|| restic(&["backup", "--force", "disk.raw"])),
        ];
        sides.map(|(prefix, back_up)| {
            let stored = || Seaweed::list(prefix).iter().map(|(_, bytes)| bytes).sum::<u64>();
            let (before, began) = (stored(), Instant::now());
            let _ = back_up();
            let (seconds, sent) = (began.elapsed().as_secs_f64(), stored() - before);
            eprintln!("RESULT {what}: {prefix} sent {sent} bytes in {seconds:.1} s");
            sent
        })
    };
    (0..BLOCKS).step_by(256).for_each(|first| write(first, 256.min(BLOCKS - first)));
    let [full, _] = measure("full");
    write(BLOCKS / 3, BLOCKS / 100);
    let [contiguous, _] = measure("contiguous 1 %");
    let mut random = Random::new(1);
    (0..BLOCKS / 100).for_each(|_| write(random.index(BLOCKS as usize) as u64, 1));
    let [scattered, _] = measure("scattered 1 %");
    assert!(contiguous < full / 90 && scattered < full / 6);
    drop(image);
    typist.ok(&format!("unmount {}", mount.display()));
}
