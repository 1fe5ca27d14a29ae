//! The page of the monitor in a real browser (docs/WEB-PAGE.md).

mod browser;
mod vms;

use super::monitor::Monitor;
use browser::Browser;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::locker::Locker;
use weft_tests::program::{output, run, weft_binary};
use weft_tests::records::while_working;

const PATIENCE: Duration = Duration::from_secs(120);
const IMAGES: u64 = 500;
const MIB: u64 = 1 << 20;
const ODD_NAME: &str = "<img src=x onerror=alert(1)> '$(id)' &amp;";
const SECTIONS: [&str; 9] =
    ["Overview", "Images", "Volumes", "Disks", "Nodes", "Hosts", "Backups", "History", "Events"];

fn create(path: &Path, size_bytes: u64) {
    File::create(path).unwrap().set_len(size_bytes).unwrap();
}

/// The texts of a table's cells, by row.
fn rows(browser: &mut Browser, table: &str) -> Vec<Vec<String>> {
    let cells = format!(
        "[...document.querySelectorAll('#{table}-table tbody tr')].map((row) => [...row.cells].map((cell) => cell.textContent))"
    );
    serde_json::from_value(browser.value(&cells)).unwrap()
}

fn names(browser: &mut Browser) -> Vec<String> {
    rows(browser, "images").into_iter().map(|mut row| row.remove(0)).collect()
}

fn row(browser: &mut Browser, table: &str, name: &str) -> Vec<String> {
    rows(browser, table).into_iter().find(|row| row[0] == name).unwrap_or_default()
}

fn wait_for_first(browser: &mut Browser, first: &str) {
    browser.wait_until(first, |browser| names(browser).first().is_some_and(|name| name == first));
}

fn go_to(browser: &mut Browser, section: &str) {
    browser.click("nav a", section);
    let visible = "[...document.querySelectorAll('[data-section]')].filter((one) => one.checkVisibility()).map((one) => one.dataset.section)";
    browser.wait_until(section, |browser| browser.value(visible) == json!([section.to_lowercase()]));
}

fn each_section_fits(browser: &mut Browser, prefix: &str) {
    for (width, height) in [(390, 800), (1024, 800), (1280, 800)] {
        browser.resize(width, height);
        for section in SECTIONS {
            go_to(browser, section);
            if section == "History" {
                browser.wait_for_text("#day-charts", "Throughput");
            }
            browser.screenshot(&format!("{prefix}-{width}-{section}"));
            let fits = browser.value("document.documentElement.scrollWidth <= document.documentElement.clientWidth");
            assert_eq!(fits, true, "{section} is wider than {width} pixels");
        }
    }
}

/// `db` is backed up, and then the volume gets a snapshot. Four of the images are not what these hold under their names.
fn fill(cluster: &Cluster) {
    let at = |path: &str| cluster.mount().join(path);
    for directory in ["db", "web"] {
        fs::create_dir(at(directory)).unwrap();
    }
    // Their sizes are in another order than their names, and than the texts of their sizes. Each has one chunk, so that a stat asks one group.
    let create_one = &|number: u64| create(&at(&format!("web/vm{number}.raw")), (number * 37 % 499 + 1) * 8192);
    std::thread::scope(|scope| {
        for first in 1..=16 {
            scope.spawn(move || (first..=IMAGES - 6).step_by(16).for_each(create_one));
        }
    });
    ["db/main.raw", "db/replaced.raw", "moved.raw"].into_iter().for_each(|path| create(&at(path), 8 * MIB));
    let bucket = cluster.files().join("bucket");
    Operator::init(cluster.data(), &cluster.files().join("repositories"), bucket.to_str().unwrap())
        .ok("run offsite vms/db");
    fs::rename(at("moved.raw"), at("db/moved.raw")).unwrap();
    create(&at(ODD_NAME), 4096);
    let _ = cluster.ok(&["snapshot", "create", "vms", "nightly"]);
    fs::remove_file(at("db/replaced.raw")).unwrap();
    create(&at("db/replaced.raw"), 8 * MIB);
    create(&at("db/new.raw"), 8 * MIB);
    create(&at("web/largest.raw"), 1 << 40);
}

#[test]
fn five_hundred_images_are_listed_sorted_and_searched_from_a_bookmark_with_a_password() {
    let cluster = Cluster::start();
    fill(&cluster);
    let mut guest = Locker::open(env!("CARGO_BIN_EXE_lock-client"), &cluster.mount().join("db/main.raw"));
    assert_eq!(guest.ask("ofd r 100 2 try"), "ok");
    let password = cluster.files().join("password");
    fs::write(&password, "let me:in@\n").unwrap();
    let monitor = Monitor::start(&cluster, &["--token-file", password.to_str().unwrap()]);
    let bookmark = format!("http://any:let%20me%3Ain%40@{}/", monitor.address);
    let browser = &mut Browser::start(cluster.files());

    browser.open(&bookmark);
    browser.wait_for_text("#tiles", "1 of 500");
    assert!(browser.text("#tiles").contains("1 with a guest"), "{}", browser.text("#tiles"));
    go_to(browser, "Images");
    assert_eq!(names(browser).len() as u64, IMAGES);
    each_image_has_its_own_host_snapshot_and_backup(browser);
    assert_eq!(row(browser, "images", &format!("vms/{ODD_NAME}"))[1], "4.0 KiB");
    assert_eq!(browser.value("document.images.length"), 0, "a name became a part of the page");

    let by_name = names(browser);
    assert_eq!(by_name[6..16], (1..=10).map(|number| format!("vms/web/vm{number}.raw")).collect::<Vec<_>>());
    browser.click("th a", "size");
    wait_for_first(browser, "vms/web/largest.raw");
    let size = |name: &String| fs::metadata(cluster.mount().join(&name["vms/".len()..])).unwrap().len();
    assert!(names(browser).iter().step_by(10).map(size).rev().is_sorted());
    browser.click("th a", "last backup");
    browser
        .wait_until("the one with a backup to be last", |browser| names(browser).last().unwrap() == "vms/db/main.raw");
    browser.click("th a", "size");
    wait_for_first(browser, "vms/web/largest.raw");
    browser.click("th a", "size");
    wait_for_first(browser, &format!("vms/{ODD_NAME}"));

    browser.click("#search", "");
    browser.types("VM4 web/");
    let is_found = |name: &String| name.starts_with("vms/web/vm4");
    let matching = by_name.iter().filter(|name| is_found(name)).count();
    browser.wait_for_text("#images-table", &format!("{matching} of 500 match"));
    let found = names(browser);
    assert!(found.len() == matching && found.iter().all(is_found), "{found:?}");

    // A refresh that brings a new image leaves the rest as it is.
    browser.value("scrollTo(0, 1500)");
    // Under its final name it must never be listed as empty.
    create(&cluster.mount().join("draft"), 2 << 40);
    fs::rename(cluster.mount().join("draft"), cluster.mount().join("web/vm4000.raw")).unwrap();
    browser.wait_for_text("#images-table", &format!("{} of 501 match", matching + 1));
    let found = [found, vec!["vms/web/vm4000.raw".to_owned()]].concat();
    assert_eq!(names(browser), found);
    let kept = browser.value("[scrollY, document.activeElement.id, document.activeElement.value]");
    assert_eq!(kept, json!([1500, "search", "VM4 web/"]));

    let view = browser.value("location.hash");
    go_to(browser, "Nodes");
    assert_eq!(rows(browser, "nodes").len(), 3, "the search is that of another section");
    browser.value("history.back()");
    browser.wait_for("document.getElementById('search').value === 'VM4 web/'");
    browser.open(&format!("{bookmark}{}", view.as_str().unwrap()));
    browser.wait_until("the same view", |browser| names(browser) == found);

    each_section_fits(browser, "images");
    browser.resize(390, 800);
    go_to(browser, "Images");
    browser.click("th a", "size");
    wait_for_first(browser, "vms/web/vm4000.raw");

    drop(monitor);
    browser.wait_for_text("#notices", "the monitor does not answer");
    assert_eq!(browser.text("#state"), "unknown");
}

fn each_image_has_its_own_host_snapshot_and_backup(browser: &mut Browser) {
    let host = rows(browser, "mounts").remove(0).remove(0);
    let without_age = |text: &str| match text.split_once(" ago").or_else(|| text.split_once("just now")) {
        Some((_, rest)) => format!("yes{rest}"),
        None => text.to_owned(),
    };
    let earlier = "yes of an earlier file with this name";
    for (name, expected) in [
        ("db/main.raw", [host.as_str(), "yes", "yes"]),
        ("db/moved.raw", ["no guest", "yes", "no backup"]),
        ("db/replaced.raw", ["no guest", earlier, earlier]),
        ("db/new.raw", ["no guest", "no snapshot", "no backup"]),
        ("web/vm7.raw", ["no guest", "yes", "no backup"]),
    ] {
        let row = row(browser, "images", &format!("vms/{name}"));
        assert_eq!([2, 3, 4].map(|cell| without_age(&row[cell])), expected, "{name}");
    }
}

fn json_of(monitor: &Monitor, route: &str) -> Value {
    serde_json::from_str(&monitor.body(route)).unwrap()
}

#[test]
fn the_page_says_what_fits_and_which_disk_to_replace_and_keeps_its_history() {
    let cluster = Cluster::start();
    let state = cluster.files().join("state");
    let start = || Monitor::start(&cluster, &["--state-dir", state.to_str().unwrap()]);
    let browser = &mut Browser::start(cluster.files());
    let monitor = start();
    browser.open(&format!("http://{}/#volumes", monitor.address));
    what_fits_is_what_df_shows(&cluster, &monitor, browser);

    let has_writes = |slots: &Value| slots.as_array().unwrap().iter().any(|slot| slot["writes"].as_f64() > Some(0.0));
    let saved =
        |name: &str| fs::read(state.join(name)).ok().map(|text| serde_json::from_slice::<Value>(&text).unwrap());
    let ((), _) = while_working(&cluster.mount().join("busy.raw"), || {
        wait_until("the load to be saved", PATIENCE, || {
            saved("history-load.json").is_some_and(|file| has_writes(&file["history"]))
        });
    });
    drop(monitor);

    // 130 minutes ago the quota was unused. Now a quarter of it is, so the rest lasts for some six hours.
    let mut space = saved("history-space.json").unwrap();
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let gauges = space["history"].as_object_mut().unwrap();
    let fits = gauges.keys().find(|key| key.starts_with("fits ")).unwrap();
    gauges.insert(fits.replace("fits", "quota"), json!([[now - 7800, 0]]));
    fs::write(state.join("history-space.json"), space.to_string()).unwrap();
    fs::remove_file(cluster.mount().join("busy.raw")).unwrap();
    let monitor = start();
    assert!(has_writes(&json_of(&monitor, "/history.json")["load"]), "the restart has lost the history");
    browser.open(&format!("http://{}/#history", monitor.address));
    browser.wait_for("!!document.querySelector('#day-charts path.writes')?.getAttribute('d')");
    go_to(browser, "Volumes");
    browser.wait_for_text("#volumes-table", "in about 6 hours");
    let told = cluster.ok(&["volume", "space", "--state-dir", state.to_str().unwrap()]);
    assert!(told.contains("768 MiB") && told.contains("within 7 h"), "{told}");

    the_shown_command_replaces_a_missing_disk(&cluster, browser);
}

fn what_fits_is_what_df_shows(cluster: &Cluster, monitor: &Monitor, browser: &mut Browser) {
    // Other programs write to the file system that the disks are on.
    wait_until("the figure of df", PATIENCE, || {
        let df = rustix::fs::statvfs(cluster.mount()).unwrap();
        let fits = json_of(monitor, "/status.json")["volumes"][0]["capacity"]["fits_bytes"].as_u64();
        fits.is_some_and(|fits| fits.abs_diff(df.f_bavail * df.f_frsize) < fits / 100)
    });
    browser.wait_for_text("#volumes-table", "too little history");
    assert!(row(browser, "volumes", "vms")[3].starts_with("disk "));

    let _ = cluster.ok(&["volume", "set", "vms", "--quota", "1GiB"]);
    let _ = cluster.ok(&["image", "create", "vms/a.raw", "--size", "256MiB"]);
    browser.wait_until("the quota to limit it", |browser| row(browser, "volumes", "vms")[2] == "768 MiB");
    assert!(row(browser, "volumes", "vms")[3].starts_with("its quota"));
}

fn the_shown_command_replaces_a_missing_disk(cluster: &Cluster, browser: &mut Browser) {
    let (old, new) = (cluster.files().join(ODD_NAME), cluster.files().join("new-disk"));
    [&old, &new].into_iter().for_each(|directory| fs::create_dir(directory).unwrap());
    // No replica moves to it, so the test waits for no rebuild.
    let _ = cluster.ok(&["volume", "rebalance", "--automatic", "off"]);
    let _ = run(cluster.weft(&["disk", "add", "node-2"]).arg(&old));
    go_to(browser, "Disks");
    browser.wait_for_text("#disks-table", ODD_NAME);

    cluster.kill_node(2);
    browser.wait_for_text("#disks-table", "node down");
    fs::remove_dir_all(&old).unwrap();
    cluster.start_node(2);
    browser.wait_for_text("#replacements", &format!("{ODD_NAME}) of node-2 is missing"));
    each_section_fits(browser, "missing-disk");
    go_to(browser, "Disks");

    let command = browser.value(
        "[...document.querySelectorAll('#replacements div')].find((one) => one.innerText.includes('is missing')).lastChild.innerText",
    );
    let command = command.as_str().unwrap();
    let words = |filled: &str| {
        let words: Vec<&str> = command.split(' ').map(|word| if word == "PATH" { filled } else { word }).collect();
        assert_eq!(words[0], "weft");
        cluster.weft(&words[1..])
    };
    assert!(!output(&mut words("PATH")).status.success(), "`{command}` took its placeholder for a directory");
    let _ = run(&mut words(new.to_str().unwrap()));
    browser.wait_for_text("#disks-table", "new-disk");
    browser.wait_until("the advice to end", |browser| !browser.text("#replacements").contains("is missing"));
}

#[test]
fn the_page_says_unknown_with_a_clients_identity_and_without_a_leader() {
    let cluster = Cluster::start();
    let _ = cluster.ok(&["image", "create", "vms/a.raw", "--size", "8MiB"]);
    let _ = cluster.ok(&["schedule", "set", "vms", "--every", "1h", "--keep", "3"]);
    let (token, identity) =
        (cluster.ok(&["token", "create", "--role", "client", "--name", "hv"]), cluster.files().join("hv"));
    let _ = run(Command::new(weft_binary()).args(["client", "join", token.trim(), "--dir"]).arg(&identity));
    let mut as_client = Command::new(weft_binary());
    as_client.arg("--cluster").arg(&identity).args(["monitor", "--listen", "127.0.0.1:0"]);
    let browser = &mut Browser::start(cluster.files());

    let monitor = Monitor::run(as_client);
    browser.open(&format!("http://{}/#images", monitor.address));
    wait_for_first(browser, "vms/a.raw");
    assert_eq!(row(browser, "images", "vms/a.raw")[1..3], ["8.0 MiB", "unknown"]);
    assert!(browser.text("#notices").contains("a client's identity"));
    assert_ne!(browser.text("#state"), "healthy");
    assert_eq!(row(browser, "volumes", "vms")[2], "unknown", "it may have a quota");
    assert_eq!(row(browser, "nodes", "node-1")[3], "unknown");
    assert_eq!(browser.text("#mounts-table"), "unknown");
    assert_ne!(browser.text("#schedules-table"), "no schedules");
    assert_eq!(json_of(&monitor, "/status.json")["points"], json!([]), "the load is unknown, not zero");
    drop(monitor);

    let monitor = Monitor::start(&cluster, &["--dir", cluster.data().join("node-1").to_str().unwrap()]);
    browser.open(&format!("http://{}/#images", monitor.address));
    browser.wait_for_text("#images-table", "no guest");
    assert_eq!(browser.text("#images-notices"), "");
    // A path of more than 4096 bytes is the limit that takes the fewest files to reach.
    let deep = |top: &str| cluster.mount().join(top).join(vec!["d".repeat(255); 9].join("/"));
    ["upper", "lower"].into_iter().for_each(|top| fs::create_dir_all(deep(top)).unwrap());
    fs::rename(cluster.mount().join("lower"), deep("upper").join("lower")).unwrap();
    browser.wait_for_text("#images-notices", "Volume vms has more files or directories than are listed");

    [2, 3].into_iter().for_each(|node| cluster.kill_node(node));
    browser.wait_for_text("#images-notices", "It cannot be read again");
    browser.wait_until("the volume to be unknown", |browser| {
        row(browser, "volumes", "vms")[1..5] == ["unknown", "unknown", "", "unknown"]
    });
    assert_eq!(row(browser, "images", "vms/a.raw")[1..3], ["8.0 MiB", "unknown"]);
    each_section_fits(browser, "no-leader");

    cluster.start_node(2);
    go_to(browser, "Images");
    browser.wait_for_text("#images-table", "no guest");
    assert!(!browser.text("#images-notices").contains("This list is from"));
}
