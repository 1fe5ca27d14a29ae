//! Commands on a cluster with many nodes and images: each listing beside health, and a guest's longest write during a snapshot.

use super::Outcome;
use super::runs::{self, Summary};
use super::snapshots::{longest_write_ms, milliseconds_of};
use super::weft::DevCluster;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const NODES: u8 = 12;
const IMAGES: usize = 500;
const IMAGE_BYTES: u64 = 8 << 30;
const BUSY_IMAGE_BYTES: u64 = 16 << 20;
/// The first is what the others are compared with.
const LISTINGS: [&str; 4] = ["cluster health", "image list vms", "snapshot list vms", "volume info vms"];

pub fn measure(program: &Path, directory: &Path, runs: u32) -> Outcome {
    let cluster = DevCluster::of_nodes(NODES, program, &directory.join("weft"), None)?;
    let timed_ms = |line: &str| milliseconds_of(&mut cluster.weft(&line.split(' ').collect::<Vec<_>>()));
    let busy = File::create(cluster.mount_point().join("busy.raw"))?;
    busy.set_len(BUSY_IMAGE_BYTES)?;
    let pause_ms = |name: &str| {
        median(runs, |run| longest_write_ms(&busy, || timed_ms(&format!("snapshot create vms {name}-{run}"))))
    };

    let alone_ms = pause_ms("alone")?;
    (0..IMAGES).try_for_each(|number| make_image(&cluster.mount_point().join(format!("vm-{number}"))))?;
    let crowded_ms = pause_ms("crowded")?;
    println!("\n{}, {NODES} nodes, medians of {runs}", program.display());
    println!(
        "longest write during a snapshot of the volume: {alone_ms:.0} ms alone, {crowded_ms:.0} ms beside {IMAGES} idle images"
    );

    let mut figures = LISTINGS.map(|_| Vec::new());
    for listing in (0..runs as usize).flat_map(|run| runs::order(LISTINGS.len(), run)) {
        figures[listing].push(timed_ms(LISTINGS[listing])?);
    }
    let medians = figures.map(|all| Summary::of(all.into_iter()).median);
    print!("\n{}", runs::ruled("| command | milliseconds | ratio to health |"));
    for (line, milliseconds) in LISTINGS.into_iter().zip(medians) {
        println!("| {line} | {milliseconds:.0} | {:.2}x |", milliseconds / medians[0]);
    }
    drop(busy);
    Ok(cluster.stop()?)
}

/// Sparse, and large enough to lie in every placement group.
fn make_image(directory: &Path) -> Outcome {
    fs::create_dir(directory)?;
    let image = File::create(directory.join("disk.raw"))?;
    image.set_len(IMAGE_BYTES)?;
    Ok(image.write_all_at(&[7; 4096], 0)?)
}

fn median(runs: u32, measure: impl Fn(u32) -> Outcome<f64>) -> Outcome<f64> {
    Ok(Summary::of((0..runs).map(measure).collect::<Outcome<Vec<f64>>>()?.into_iter()).median)
}
