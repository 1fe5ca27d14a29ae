//! Fifty VMs live through five years of shortened time. Nothing fails, health is right, and nothing grows after the second year.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::cluster::{HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::run;
use weft_tests::records::while_working;
use weft_tests::shortened_time::{DAY, Site};

const VMS: usize = 50;
/// Each is backed up and replicated as a whole. Each VM has a snapshot schedule of its own.
const DEPARTMENTS: usize = 5;
const BLOCK: usize = 4096;
const BLOCKS: usize = 256;
/// The jobs run once in so many weeks.
const ROUND_WEEKS: usize = 4;
const YEAR_WEEKS: usize = 52;
/// Keys age at least as fast as the calendar: the test waits for them.
const HOUR_MS: u64 = 20;

/// A guest, which keeps its disk open and knows every byte of it.
struct Guest {
    path: String,
    disk: File,
    bytes: Vec<u8>,
}

impl Guest {
    fn start(mount: &Path, path: String, bytes: Vec<u8>) -> Self {
        Self { disk: File::options().read(true).write(true).open(mount.join(&path)).unwrap(), path, bytes }
    }

    fn write(&mut self, seed: usize) {
        let (offset, block) = (seed * 37 % BLOCKS * BLOCK, pattern(seed as u64, 0, BLOCK));
        self.disk.write_all_at(&block, offset as u64).and_then(|()| self.disk.sync_data()).unwrap();
        self.bytes[offset..offset + BLOCK].copy_from_slice(&block);
    }

    fn check(&self) {
        let mut found = vec![0; self.bytes.len()];
        self.disk.read_exact_at(&mut found, 0).unwrap();
        assert!(found == self.bytes, "{} has other bytes than its guest wrote", self.path);
    }
}

struct Shop {
    site: Site,
    mount: PathBuf,
    repository: PathBuf,
    template: Guest,
    guests: Vec<Guest>,
}

impl Shop {
    fn open() -> Self {
        let site = Site::start(HOUR_MS);
        let (mount, repository) = (site.cluster.files().join("shop"), site.add_repository());
        for volume in ["shop", "copy"] {
            site.ok(&format!("volume create {volume} --replica 3 --groups 3"));
        }
        site.ok("volume set shop --trash 7d");
        site.ok(&format!("mount shop {}", mount.display()));
        let bytes = pattern(0, 0, BLOCKS * BLOCK);
        fs::write(mount.join("template"), &bytes).unwrap();
        let template = Guest::start(&mount, "template".to_owned(), bytes);
        let mut shop = Self { site, mount, repository, template, guests: Vec::new() };
        for vm in 0..VMS {
            let directory = format!("d{}/vm{vm}", vm % DEPARTMENTS);
            fs::create_dir_all(shop.mount.join(&directory)).unwrap();
            let guest = shop.clone_template(format!("{directory}/disk"));
            shop.guests.push(guest);
            shop.site.ok(&format!("schedule set shop/{directory} --every 28d --keep 3"));
        }
        for department in 0..DEPARTMENTS {
            let (place, cluster) = (format!("shop/d{department}"), shop.site.cluster.data().display());
            shop.site.ok(&format!("backup schedule far {place} --every 28d --keep 4 --verify-every 336d"));
            shop.site.ok(&format!("replicate add {place} --to {cluster} --to-volume copy --every 28d --keep 3"));
        }
        shop
    }

    fn clone_template(&self, path: String) -> Guest {
        self.site.ok(&format!("image clone shop/template shop/{path}"));
        Guest::start(&self.mount, path, self.template.bytes.clone())
    }

    /// The template is patched, and the oldest VM goes into the trash and is made anew.
    fn live_week(&mut self, week: usize) {
        self.site.pass(7 * DAY);
        self.template.write(week);
        let Guest { path, .. } = self.guests.remove(0);
        fs::remove_file(self.mount.join(&path)).unwrap();
        self.guests.push(self.clone_template(path));
    }

    fn run_jobs(&mut self, week: usize) {
        self.guests.iter_mut().enumerate().for_each(|(vm, guest)| guest.write(week * VMS + vm));
        self.site.let_clocks_follow();
        for job in ["schedule run", "backup run", "replicate run"] {
            self.site.ok(job);
        }
        self.site.has_no_findings();
    }

    /// No timer has run for two intervals, and none has reported anything.
    fn expect_all_jobs_late(&self) {
        self.site.let_clocks_follow();
        let findings = self.site.findings();
        let late = |kind: &str| findings.iter().filter(|what| what.starts_with(&format!("the {kind} of"))).count();
        assert_eq!(
            ["schedule", "backup", "replication"].map(late),
            [VMS, DEPARTMENTS, 2 * DEPARTMENTS],
            "{findings:#?}"
        );
    }

    fn check_contents(&self) {
        self.guests.iter().chain([&self.template]).for_each(Guest::check);
        let (guest, restored) = (&self.guests[0], self.site.cluster.files().join("restored"));
        self.site.ok(&format!("backup restore far shop/{} --output {}", guest.path, restored.display()));
        assert!(fs::read(&restored).unwrap() == guest.bytes, "the backup of {} differs", guest.path);
        fs::remove_file(restored).unwrap();
    }

    /// Of node 1, which is never rebooted.
    fn of_node(&self, file: &str, field: &str) -> u64 {
        let value = |pid: rustix::process::Pid| {
            let text = fs::read_to_string(format!("/proc/{}/{file}", pid.as_raw_nonzero())).unwrap();
            let line = text.lines().find_map(|line| line.strip_prefix(field)).unwrap();
            line.split_whitespace().next().unwrap().parse::<u64>().unwrap()
        };
        self.site.cluster.processes_of_node(1).into_iter().map(value).sum()
    }

    /// Metadata without the events, which have a bound of their own; repository; memory; bytes written so far.
    fn measure(&self) -> [u64; 4] {
        let saved = self.site.cluster.files().join("metadata");
        self.site.ok(&format!("cluster backup {}", saved.display()));
        let metadata_bytes = fs::metadata(&saved).unwrap().len();
        fs::remove_file(saved).unwrap();
        let events = self.site.json("events --max 10000");
        let event_bytes = events.as_array().unwrap().iter().map(|event| event["what"].as_str().unwrap().len() as u64);
        let du = run(Command::new("du").arg("-sb").arg(&self.repository));
        [
            metadata_bytes - event_bytes.sum::<u64>(),
            du.split_whitespace().next().unwrap().parse().unwrap(),
            self.of_node("status", "RssAnon:") << 10,
            // `write_bytes` counts a whole folio of the page cache for each entry of the Raft log, and folios vary in size.
            self.of_node("io", "wchar:"),
        ]
    }
}

fn renewals(site: &Site) -> usize {
    let events = site.json("events --max 10000");
    let is_renewal = |event: &&serde_json::Value| event["what"] == "node-1 has another key";
    events.as_array().unwrap().iter().filter(is_renewal).count()
}

#[test]
fn fifty_vms_live_for_five_years_and_nothing_grows_after_the_second() {
    let (mut shop, began, mut years) = (Shop::open(), Instant::now(), Vec::new());
    for week in 1..=5 * YEAR_WEEKS {
        shop.live_week(week);
        match week % YEAR_WEEKS {
            // The timers are off.
            20 => {}
            24 => {
                shop.expect_all_jobs_late();
                shop.run_jobs(week);
            }
            _ if week % ROUND_WEEKS == 0 => shop.run_jobs(week),
            10 | 34 => {
                shop.site.ok("image flatten shop/template");
                shop.site.ok(&format!("image flatten shop/{}", shop.guests[VMS / 2].path));
            }
            other if other % 8 == 1 => {
                let node = 2 + (week as u64 / 8) % 2;
                shop.site.cluster.kill_node(node);
                shop.guests[1].write(week);
                shop.site.cluster.start_node(node);
            }
            _ => {}
        }
        std::thread::sleep(Duration::from_millis(HOUR_MS * 7 * 24 * week as u64).saturating_sub(began.elapsed()));
        if week % YEAR_WEEKS == 0 {
            shop.check_contents();
            years.push(shop.measure());
            eprintln!("year {} after {:.0?}: {:?}", years.len(), began.elapsed(), years.last());
        }
    }
    assert!(renewals(&shop.site) >= 9, "{} renewals", renewals(&shop.site));
    let of_year = |year: usize| {
        let [metadata, repository, memory, written] = years[year - 1];
        [metadata, repository, memory, written - years[year - 2][3]]
    };
    for (what, (second, fifth)) in
        ["metadata", "repository", "memory", "writes"].iter().zip(of_year(2).into_iter().zip(of_year(5)))
    {
        // Growth in proportion to the age would be by 150 %.
        assert!(fifth <= second + second / 4, "{what}: {second} bytes in the second year, and {fifth} in the fifth");
    }
    let Shop { site, mount, template, guests, .. } = shop;
    drop((template, guests));
    site.ok(&format!("unmount {}", mount.display()));
}

#[test]
fn nodes_renew_their_keys_under_writes_and_no_replica_leaves_its_set() {
    let site = Site::start(5);
    site.has_no_findings();
    let sets = || {
        let status = site.json("cluster status");
        let groups = status["status"]["map"]["pgs"].as_array().unwrap().iter();
        groups.map(|group| group["set_version"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    let before = sets();
    while_working(&site.cluster.mount().join("records"), || {
        wait_until("the first two keys to be replaced and ended", HEAL_PATIENCE, || renewals(&site) >= 4);
    });
    assert_eq!(sets(), before, "{}", site.ok("events"));
}
