//! What polling costs a guest at a fixed rate, and what it brings a guest that waits for each request.

use super::BenchArguments;
use super::fio::{FILL, Job, Row};
use super::runs::{order, ruled};
use super::system::System;
use std::path::Path;

pub const SIZE: &str = "128M";
const IMAGE: &str = "rates";
const RATES: [u32; 4] = [50, 500, 1100, 3000];
const BURST: u32 = 10;
const MIXED: Job = Job::new("mixed", "randrw", "4k", 1).with(&["--rwmixread=70"]);

/// Returns the table. The last system is the one without polling.
pub fn measure(systems: &[System<'_>], arguments: &BenchArguments, directory: &Path) -> Result<String, String> {
    let (jobs, reads, writes) = (arguments.jobs(), Job::named("r4k-qd1")?, Job::named("w4k-qd1")?);
    let mut loads = Vec::new();
    for rate in RATES {
        let pace = format!("--rate_iops={rate}");
        // fio makes up for a pause at once.
        let pause = [format!("--thinktime_blocks={BURST}"), format!("--thinktime={}", BURST * 750_000 / rate)];
        loads.push((format!("{rate} reads, even"), reads, vec![pace.clone()]));
        loads.push((format!("{rate} reads, bursts"), reads, [&[pace][..], &pause].concat()));
    }
    loads.push((reads.name.to_owned(), reads, Vec::new()));
    loads.push(("1100, 70 % reads".to_owned(), &MIXED, vec!["--rate_iops=770,330".to_owned()]));
    loads.push((writes.name.to_owned(), writes, Vec::new()));
    for system in systems {
        jobs.on(&FILL, &system.empty_image(IMAGE, jobs.size_bytes()?)?, &[])?;
    }
    super::terabytes::wait_for_checkpoints(directory);
    systems.iter().filter_map(System::cluster).try_for_each(|cluster| cluster.read_all_replicas())?;
    let mut table = ruled(
        "| 4 KiB, depth 1     | system        |   IOPS | mean us | mount, % of a core |  ratio | nodes, % |  ratio |",
    );
    for (label, job, options) in loads.into_iter().filter(|(label, ..)| jobs.wants(label)) {
        let (options, mut rows) = ([options, jobs.length_of(job)].concat(), vec![Vec::new(); systems.len()]);
        for side in (0..arguments.runs() as usize).flat_map(|run| order(systems.len(), run)) {
            let image = systems[side].image(IMAGE);
            rows[side].push(systems[side].processes()?.measure(directory, || jobs.on(job, &image, &options))?);
        }
        let medians: Vec<Row> = rows.iter().map(|runs| Row::median(job.name, runs)).collect();
        let unpolled = medians.last().and_then(|row| row.cost).unwrap_or_default();
        for (system, row) in systems.iter().zip(medians) {
            let (iops, cost) = (row.sum(|figures| figures.iops), row.cost.unwrap_or_default());
            table += &format!(
                "| {label:18} | {:13} | {iops:6.0} | {:7.0} | {:18.1} | {:5.2}x | {:8.1} | {:5.2}x |\n",
                system.name,
                row.sum(|figures| figures.mean_us * figures.iops) / iops,
                cost.client_us * iops / 1e4,
                cost.client_us / unpolled.client_us,
                cost.servers_us * iops / 1e4,
                cost.servers_us / unpolled.servers_us,
            );
        }
    }
    Ok(table + "Ratios are of the processor time per request, to that without polling.\n")
}
