//! What real boxes might do, reckoned from the processor time per request. It is no measurement, and its text says so.

use super::cost::Cost;
use super::fio::Row;
use super::runs::ruled;
use serde::Serialize;
use std::fmt::Write;

const BOXES: [u32; 2] = [3, 12];
const DATA_THREADS: u32 = 4;
/// At a deep queue, as in a busy cluster, requests share their wake-ups.
const FROM_JOBS: [&str; 2] = ["r4k-qd32", "w4k-qd32"];

#[derive(Debug, PartialEq, Serialize)]
pub struct Projection {
    pub job: &'static str,
    boxes: u32,
    data_threads_us: f64,
    iops: f64,
    cores_per_box: f64,
    /// That it takes to ask for so much.
    mounts: f64,
}

/// For those of the jobs that were run.
pub fn of(rows: &[Row]) -> Vec<Projection> {
    let of_job = |job| BOXES.map(|boxes| project(job, &rows.iter().find(|row| row.name == job)?.cost?, boxes));
    FROM_JOBS.into_iter().flat_map(of_job).flatten().collect()
}

fn project(job: &'static str, cost: &Cost, boxes: u32) -> Option<Projection> {
    let data_threads_us = cost.data_threads_us.filter(|us| *us > 0.0)?;
    let iops = f64::from(boxes * DATA_THREADS) * 1e6 / data_threads_us;
    let cores_per_box = iops * cost.servers_us / 1e6 / f64::from(boxes);
    Some(Projection {
        job,
        boxes,
        data_threads_us,
        iops,
        cores_per_box,
        mounts: (iops * cost.mount_thread_us? / 1e6).ceil(),
    })
}

pub fn text(projections: &[Projection]) -> String {
    if projections.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "A PROJECTION, not a measurement: boxes with {DATA_THREADS} data threads each, three replicas, 4 KiB\n"
    );
    text += &ruled("| from job | boxes | data threads us | requests a second | busy cores a box | mounts at least |");
    for Projection { job, boxes, data_threads_us, iops, cores_per_box, mounts } in projections {
        let rounded = (iops / 1e3).round() * 1e3;
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "| {job:8} | {boxes:5} | {data_threads_us:15.1} | {rounded:17.0} | {cores_per_box:16.1} | {mounts:15.0} |"
        );
    }
    text + &format!(
        "requests a second = boxes x {DATA_THREADS} / the time of all data threads for one request, which for a write is that of three replicas\n\
         busy cores a box  = requests a second x the servers' time for one / boxes\n\
         mounts at least   = requests a second x the time of a mount's main thread for one\n\
         It assumes cores as fast as these, one for each data thread and enough for the other threads, load that spreads evenly, and a\n\
         time per request that does not change with the size of the cluster. It ignores the limits of the network and of the devices.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_threads_of_all_boxes_share_the_time_of_a_request() {
        let cost =
            Cost { servers_us: 300.0, data_threads_us: Some(200.0), mount_thread_us: Some(40.0), ..Cost::default() };
        let row = |name: &str| Row { name: name.to_owned(), read: None, write: None, cost: Some(cost) };
        let figures: Vec<_> =
            of(&[row("fill"), row("w4k-qd32")]).iter().map(|p| (p.boxes, p.iops, p.cores_per_box, p.mounts)).collect();
        assert_eq!(figures, [(3, 60_000.0, 6.0, 3.0), (12, 240_000.0, 6.0, 10.0)]);
        assert_eq!(text(&of(&[row("fill")])), "");
    }
}
