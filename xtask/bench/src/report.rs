//! The figures as a table: ours, the peer's, the ratio, and what design 10 asks for; and what a request costs.

use super::cache::Cache;
use super::cost::Cost;
use super::fio::{Figures, JOBS, Row};
use super::neighbour::Neighbours;
use super::runs::{Summary, cells, heads, ruled};
use super::weft::ProcessMemory;
use serde::Serialize;
use std::fmt::Write;

/// What a node or a mount may take (docs/internals/TESTING.md).
const MEMORY_LIMIT_BYTES: u64 = 256 << 20;

#[derive(Serialize)]
pub struct Document<'a> {
    pub weft: &'a [Row],
    pub peer: Option<&'a Vec<Row>>,
    pub peer_tls: Option<&'a Vec<Row>>,
    pub other_build: Option<&'a Vec<Row>>,
    pub remote: Option<&'a Vec<Row>>,
    pub ceph: Option<&'a Vec<Row>>,
    pub cache: Cache,
    pub size: &'a str,
    pub journal_mib: u32,
    pub neighbour: &'a [Neighbours],
    pub machine: &'a str,
    pub runs: u32,
    pub memory: &'a [ProcessMemory],
}

/// `sides` have the same jobs in the same order; ours is the first.
pub fn table(names: &[&str], sides: &[Vec<Row>]) -> String {
    let mut text =
        ruled(&format!("| {:25} {}| first | goal | mean us | {:24} |", "job", heads(names), "p99 us, each side"));
    for (at, row) in sides[0].iter().enumerate() {
        let job = JOBS.iter().find(|job| job.name == row.name);
        let [first, goal] =
            job.map(|job| [job.first, job.goal].map(|times| format!("{times:.1}x"))).unwrap_or_default();
        let is_sequential = row.name.contains("1m") || row.name == "fill";
        let summary = |f: &Figures| Summary {
            median: if is_sequential { f.megabytes_per_second } else { f.iops },
            spread: f.spread,
        };
        for direction in ["read", "write"] {
            let of = |rows: &Vec<Row>| if direction == "read" { rows[at].read } else { rows[at].write };
            let Some(figures) = sides.iter().map(of).collect::<Option<Vec<_>>>() else { continue };
            let name = format!("{}, {direction} {}", row.name, if is_sequential { "MB/s" } else { "IOPS" });
            let cells = cells(&figures.iter().map(summary).collect::<Vec<_>>());
            let p99 = figures.iter().map(|f| format!("{:.0}", f.p99_us)).collect::<Vec<_>>().join(" / ");
            text += &format!("| {name:25} {cells}| {first:>5} | {goal:>4} | {:7.0} | {p99:24} |\n", figures[0].mean_us);
        }
    }
    text
}

/// What a request costs each side, and behind the others how many times ours that is.
pub fn costs(names: &[&str], sides: &[Vec<Row>]) -> String {
    let mut text = ruled(&format!(
        "| {:13} | {:13} | client us |  ratio | servers us |  ratio | busiest data thread us | mount's thread us | device reads |",
        "job", "system"
    ));
    for (at, ours) in sides[0].iter().enumerate() {
        for (side, (name, rows)) in names.iter().zip(sides).enumerate() {
            let (Some(cost), Some(our_cost)) = (rows[at].cost, ours.cost) else { continue };
            let ratio = |of: fn(&Cost) -> f64| {
                let has_one = side > 0 && of(&our_cost) > 0.0;
                if has_one { format!("{:.2}x", of(&cost) / of(&our_cost)) } else { String::new() }
            };
            let shown =
                |figure: Option<f64>, digits: usize| figure.map(|f| format!("{f:.digits$}")).unwrap_or_default();
            let _ = writeln!(
                text,
                "| {:13} | {name:13} | {:9.1} | {:>6} | {:10.1} | {:>6} | {:>22} | {:>17} | {:>12} |",
                ours.name,
                cost.client_us,
                ratio(|cost| cost.client_us),
                cost.servers_us,
                ratio(|cost| cost.servers_us),
                shown(cost.busiest_data_thread_us, 1),
                shown(cost.mount_thread_us, 1),
                shown(cost.device_reads_per_read, 2),
            );
        }
    }
    text + "Processor time per request; the servers' is of all three together. A ratio above 1 means that Weft needs less.\n\
            It includes the time for which Weft polls, unless WEFT_NO_POLLING is set.\n\
            Device reads are per read of the guest, and count all that the machine read from that device meanwhile.\n"
}

/// Which thread holds each rate where all threads have cores of their own.
pub fn threads(names: &[&str], sides: &[Vec<Row>]) -> String {
    let mut text = ruled(&format!(
        "| {:13} | {:13} |    IOPS | {:24} | its us | IOPS with a core for it | mount's thread us | all us |",
        "job", "system", "busiest thread"
    ));
    for at in 0..sides[0].len() {
        for (name, row) in names.iter().zip(sides).map(|(name, rows)| (name, &rows[at])) {
            let Some((cost, busiest)) = row.cost.and_then(|cost| Some((cost, cost.busiest_thread?))) else { continue };
            let _ = writeln!(
                text,
                "| {:13} | {name:13} | {:7.0} | {:24} | {:6.1} | {:23.0} | {:17.1} | {:6.0} |",
                row.name,
                row.sum(|figures| figures.iops),
                busiest.to_string(),
                busiest.us,
                1e6 / busiest.us,
                cost.mount_thread_us.unwrap_or(f64::NAN),
                cost.client_us + cost.servers_us,
            );
        }
    }
    text + "Times are per request. They include polling, except with --no-polling and --large-server.\n"
}

pub fn memory(processes: &[ProcessMemory]) -> String {
    let mut text = String::from("memory, resident (peak):");
    for process in processes {
        let _ = write!(text, "  {} {} ({}) MiB", process.who, process.resident_bytes >> 20, process.peak_bytes >> 20);
    }
    text.push('\n');
    text
}

/// Every process has to stay within its limit.
pub fn check_memory(processes: &[ProcessMemory]) -> Result<(), String> {
    match processes.iter().find(|p| p.peak_bytes > MEMORY_LIMIT_BYTES) {
        None => Ok(()),
        Some(over) => Err(format!(
            "{} took {} MiB at its peak, and {} MiB are allowed",
            over.who,
            over.peak_bytes >> 20,
            MEMORY_LIMIT_BYTES >> 20
        )),
    }
}
