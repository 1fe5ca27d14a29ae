//! Every command and file operation keeps the class of cost that `cost_classes/table.txt` gives it.

mod counts;
mod site;

use counts::{Counts, take_peak_kib};
use site::{Cost, RegularScrub, Site};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use weft_tests::cluster::pattern;

const CHUNKS: u64 = 500;
/// What is compared, the counts that it sums over the nodes, and its noise. That is well below one request or page for each added chunk.
const MEASURES: [(&str, &[&str], u64); 5] = [
    ("requests", &["requests"], 1000),
    ("messages", &["peer_messages"], 2000),
    ("reads", &["reads_from_memory", "reads_from_disk", "loads"], 1000),
    ("index entries", &["index_visits"], 3000),
    ("bytes of files", &["rchar", "wchar"], 6 << 20),
];
/// Caches and buffers fill up to their budgets.
const NOISE_KIB: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Constant,
    Change,
    Index,
    Data,
    Setup,
    NotRun,
}

struct Row {
    class: Class,
    name: String,
    line: String,
}

fn text_of(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

fn table() -> Vec<Row> {
    let row = |line: &str| {
        let [class, name, line] = line.splitn(3, '|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("no row: {line}")
        };
        let class = match class {
            "constant" => Class::Constant,
            "change" => Class::Change,
            "index" => Class::Index,
            "data" => Class::Data,
            "setup" => Class::Setup,
            "none" => Class::NotRun,
            other => panic!("no class: {other}"),
        };
        Row { class, name: name.to_owned(), line: line.to_owned() }
    };
    text_of("tests/cluster/full_tier/cost_classes/table.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(row)
        .collect()
}

fn rows_to_run() -> Vec<Row> {
    table().into_iter().filter(|row| row.class != Class::NotRun).collect()
}

fn excesses(row: &Row, small: &Cost, large: &Cost) -> Vec<String> {
    let factor = |what: &str| {
        if row.class == Class::Data || row.class == Class::Index && what == "index entries" { 15 } else { 2 }
    };
    // An entry that arrives during a checkpoint is indexed once more after it. The small image may be written between two checkpoints.
    let repeats =
        |what: &str| if row.class == Class::Data && what == "index entries" { large.journal_entries } else { 0 };
    let counts = MEASURES.iter().enumerate().map(|(at, (what, _, noise))| {
        (*what, large.counts[at], factor(what) * small.counts[at] + repeats(what) + noise)
    });
    let memory = [
        ("KiB in a server", large.server_kib, small.server_kib + NOISE_KIB),
        ("KiB in the command", large.command_kib, small.command_kib + NOISE_KIB),
    ];
    let exceeded = counts.chain(memory).filter(|(_, count, most)| count > most && row.class != Class::Setup);
    exceeded.map(|(what, count, most)| format!("{}: {count} {what}, and {most} are allowed", row.name)).collect()
}

fn hold_classes(snapshots: u64) {
    let rows = &rows_to_run();
    let measure = |times: u64| {
        let site = Site::filled(times * CHUNKS, times * times * 4096, snapshots, RegularScrub::Off);
        site.settle();
        let measure = |row: &Row| {
            let cost = site.measure(row);
            eprintln!("{}, {} chunks: {cost:?}", row.name, times * CHUNKS);
            cost
        };
        rows.iter().map(measure).collect::<Vec<_>>()
    };
    let [small, large] = std::thread::scope(|scope| {
        [1, 10].map(|times| scope.spawn(move || measure(times))).map(|run| run.join().unwrap())
    });
    let mut faults = Vec::new();
    for (row, costs) in rows.iter().zip(small.into_iter().zip(large)) {
        match costs {
            (Ok(small), Ok(large)) => faults.extend(excesses(row, &small, &large)),
            (Err(why), _) | (_, Err(why)) => faults.push(why),
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn each_operation_keeps_its_class_on_a_plain_image() {
    hold_classes(0);
}

#[test]
fn each_operation_keeps_its_class_under_35_snapshots() {
    hold_classes(35);
}

#[test]
fn every_command_has_a_row() {
    let (reference, rows) = (text_of("../docs/REFERENCE.md"), table());
    let named: BTreeSet<&str> = rows.iter().flat_map(|row| row.name.split(", ")).collect();
    let commands: Vec<&str> =
        reference.lines().filter_map(|line| line.strip_prefix("###")?.split_once(" weft ")).map(|(_, it)| it).collect();
    let is_group = |command: &str| commands.iter().any(|other| other.starts_with(&format!("{command} ")));
    let missing: Vec<_> = commands.iter().filter(|command| !is_group(command) && !named.contains(**command)).collect();
    assert!(commands.len() > 100 && missing.is_empty(), "the table lacks {missing:?}");
}

/// Writes, syncs and reads back 20 times a second.
fn be_guest(image: &File, longest_ms: &AtomicU64, is_done: &AtomicBool) {
    const PLACES: u64 = 509;
    for round in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let (began, offset, mut read) = (Instant::now(), (round % PLACES) << 20, [0; 4096]);
        image.read_exact_at(&mut read, offset).unwrap();
        assert!(
            read[..] == round.checked_sub(PLACES).map_or_else(|| vec![0; 4096], |last| pattern(last, offset, 4096))
        );
        image.write_all_at(&pattern(round, offset, 4096), offset).and_then(|()| image.sync_data()).unwrap();
        longest_ms.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
#[ignore = "takes hours; run by cargo xtask test --long on_a_large_image"]
fn no_operation_on_a_large_image_delays_the_guest_of_another() {
    let chunks: u64 = std::env::var("WEFT_CHUNKS").map_or(250_000, |chunks| chunks.parse().unwrap());
    let (site, longest_ms, is_done) =
        (Site::filled(chunks, 8 * chunks, 0, RegularScrub::On), AtomicU64::new(0), AtomicBool::new(false));
    let (cluster, mut faults) = (&site.cluster, Vec::new());
    let image = File::create_new(cluster.mount().join("guest")).unwrap();
    image.set_len(1 << 30).and_then(|()| fs::write(cluster.files().join("guest-runs"), "yes")).unwrap();
    // The default `memory_mib`, and what LIMITS allows for each chunk of the image and of its two copies.
    let budget_kib = (256 << 10) + 3 * chunks * 95 / 1024;
    let live = || {
        for row in rows_to_run() {
            let began = Instant::now();
            faults.extend(site.run(&row).inspect_err(|why| eprintln!("{why}")).err());
            while site.is_reclaiming() {
                std::thread::sleep(Duration::from_secs(1));
            }
            let (waited_ms, peak_kib) = (longest_ms.swap(0, Ordering::Relaxed), take_peak_kib(cluster));
            let line = format!(
                "{}: {:.1?}; the guest waited {waited_ms} ms; {} MiB; {} index entries in one turn",
                row.name,
                began.elapsed(),
                peak_kib >> 10,
                Counts::of(cluster).most("turn_visits_most")
            );
            eprintln!("{line}");
            let is_failover = row.name.contains("dev kill");
            faults.extend((waited_ms > 2000 && !is_failover || peak_kib > budget_kib).then_some(line));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| be_guest(&image, &longest_ms, &is_done));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(live));
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
    let events = cluster.ok(&["events", "--max", "1000"]);
    let lapses: Vec<_> = events.lines().filter(|event| event.contains(" is dead")).collect();
    assert!(faults.is_empty() && lapses.len() <= 1, "{}\n{lapses:#?}", faults.join("\n"));
}
