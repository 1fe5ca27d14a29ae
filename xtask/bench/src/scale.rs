//! What grows with what: throughput, memory and the time to start, by images, mounts, nodes, the size of an image and of a directory.

use super::fio::Jobs;
use super::runs::{Summary, ruled};
use super::weft::DevCluster;
use serde::Serialize;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use xtask::command::{CHECKED, capture, cargo, run, target_directory};
use xtask::test_runner::ALL_FEATURES;

const NODES: [u8; 2] = [3, 6];
const IMAGES: [usize; 3] = [1, 4, 16];
const MOUNTS: [usize; 3] = [1, 2, 4];
const MOST_IMAGES: usize = IMAGES[IMAGES.len() - 1];
const MOST_MOUNTS: usize = MOUNTS[MOUNTS.len() - 1];
/// Small, because all are filled first.
const IMAGE_SIZE: &str = "16M";
const SPARSE_GIGABYTES: [u64; 2] = [10, 10_000];
/// The kernel lets one thread of a mount create in a directory; others close their files meanwhile.
const CREATORS: usize = 2 * MOST_MOUNTS;
/// The last files of each size of the directory come through mounts. [`FILLER`] makes the others several times as fast.
const TIMED_CREATES: u64 = 5000;
const FILLER: &str = "many_files";
const WRITES: &str = "4 KiB writes a second";

/// One thing that grows.
#[derive(Serialize)]
pub struct Series {
    pub grows: &'static str,
    /// What `Point::a_second` counts.
    pub counts: &'static str,
    pub points: Vec<Point>,
}

#[derive(Serialize)]
pub struct Point {
    pub nodes: u8,
    pub at: u64,
    pub a_second: f64,
    /// Resident, of the node and of the mount that take most.
    pub node_mib: u64,
    pub mount_mib: u64,
    /// From starting the stopped cluster until a file is read.
    pub start_seconds: Option<f64>,
    pub listing_seconds: Option<f64>,
}

impl Point {
    fn of(cluster: &DevCluster, at: u64, a_second: f64) -> Result<Self, String> {
        let memory = cluster.memory()?;
        let most =
            |kind| memory.iter().filter(|p| p.who.starts_with(kind)).map(|p| p.resident_bytes >> 20).max().unwrap_or(0);
        let (nodes, node_mib, mount_mib) = (cluster.nodes(), most("node"), most("mount"));
        println!("  {at:8}: {a_second:.0} a second");
        Ok(Self { nodes, at, a_second, node_mib, mount_mib, start_seconds: None, listing_seconds: None })
    }
}

pub struct Scale<'a> {
    pub program: &'a Path,
    pub directory: &'a Path,
    pub seconds: u32,
    pub runs: u32,
    pub files: u64,
}

impl Scale<'_> {
    pub fn measure(&self) -> Result<[Series; 4], String> {
        let (mut images, mut mounts) = (Vec::new(), Vec::new());
        for nodes in NODES {
            self.images_and_mounts(nodes, &mut images, &mut mounts)?;
        }
        let sparse = SPARSE_GIGABYTES.into_iter().map(|size| self.sparse(size)).collect::<Result<_, _>>()?;
        Ok([
            Series { grows: "images on one mount", counts: WRITES, points: images },
            Series { grows: "mounts for 16 images", counts: WRITES, points: mounts },
            Series { grows: "GB of a sparse image", counts: WRITES, points: sparse },
            Series { grows: "files in a directory", counts: "creates a second", points: self.large_directory()? },
        ])
    }

    /// A fresh one, so that no memory is left from another series.
    fn cluster(&self, nodes: u8, subject: &str) -> Result<DevCluster, String> {
        println!("{subject}, {nodes} nodes");
        DevCluster::of_nodes(nodes, self.program, self.directory, None)
    }

    fn jobs(&self, size: &str) -> Jobs {
        Jobs { seconds: self.seconds, size: size.to_owned(), only: None }
    }

    fn images_and_mounts(
        &self,
        nodes: u8,
        by_images: &mut Vec<Point>,
        by_mounts: &mut Vec<Point>,
    ) -> Result<(), String> {
        let mut cluster = self.cluster(nodes, "images, then mounts")?;
        let jobs = self.jobs(IMAGE_SIZE);
        let images = |count: usize, mounts: &[PathBuf]| -> Vec<PathBuf> {
            (0..count).map(|number| mounts[number % mounts.len()].join(format!("image-{number}"))).collect()
        };
        let writes = |images: &[PathBuf]| {
            let runs = (0..self.runs).map(|_| jobs.guests(images)).collect::<Result<Vec<_>, _>>()?;
            Ok::<_, String>(Summary::of(runs.into_iter()).median)
        };
        let all = images(MOST_IMAGES, &[cluster.mount_point()]);
        jobs.fill(&all)?;
        // This also takes the fill out of the memory that is measured.
        let start = time_to_start(&mut cluster, &all[0])?;
        for count in IMAGES {
            let point = Point::of(&cluster, count as u64, writes(&all[..count])?)?;
            by_images.push(Point { start_seconds: (count == MOST_IMAGES).then_some(start), ..point });
        }
        for count in MOUNTS {
            let images = images(MOST_IMAGES, &cluster.mounts(count)?);
            by_mounts.push(Point::of(&cluster, count as u64, writes(&images)?)?);
        }
        cluster.stop()
    }

    /// One run: a second one would find the chunks that the first has made.
    fn sparse(&self, gigabytes: u64) -> Result<Point, String> {
        let mut cluster = self.cluster(NODES[0], "a sparse image")?;
        let (image, bytes) = (cluster.mount_point().join("sparse"), gigabytes * 1_000_000_000);
        File::create(&image).and_then(|file| file.set_len(bytes)).map_err(failed(&image))?;
        let point =
            Point::of(&cluster, gigabytes, self.jobs(&bytes.to_string()).guests(std::slice::from_ref(&image))?)?;
        let start_seconds = Some(time_to_start(&mut cluster, &image)?);
        cluster.stop()?;
        Ok(Point { start_seconds, ..point })
    }

    fn large_directory(&self) -> Result<Vec<Point>, String> {
        let filler = build_filler()?;
        let mut cluster = self.cluster(NODES[0], "a large directory")?;
        let (room, probe) = (cluster.mount_point().join("many"), cluster.mount_point().join("probe"));
        fs::create_dir(&room).and_then(|()| fs::write(&probe, "data")).map_err(failed(&room))?;
        let (mut made, mut points) = (0, Vec::new());
        for files in [self.files / 100, self.files / 10, self.files] {
            let first_timed = files.saturating_sub(TIMED_CREATES).max(made);
            let mut fill = Command::new(&filler);
            capture(fill.arg(cluster.identity()).args(["vms", "many", &made.to_string(), &first_timed.to_string()]))?;
            let mounts = cluster.mounts(MOST_MOUNTS)?;
            let began = Instant::now();
            create(&mounts, first_timed, files).map_err(failed(&room))?;
            let a_second = (files - first_timed) as f64 / began.elapsed().as_secs_f64();
            made = files;
            let began = Instant::now();
            let listed = fs::read_dir(&room).and_then(|mut names| names.try_fold(0, |n, name| name.map(|_| n + 1)));
            let (listed, listing_seconds) = (listed.map_err(failed(&room))?, Some(began.elapsed().as_secs_f64()));
            if files != listed {
                return Err(format!("{files} files were made, and {listed} are listed"));
            }
            let point = Point::of(&cluster, files, a_second)?;
            points.push(Point { start_seconds: Some(time_to_start(&mut cluster, &probe)?), listing_seconds, ..point });
        }
        cluster.stop()?;
        Ok(points)
    }
}

/// With the profile and the features of the tests, so that nothing that they need is built once more.
fn build_filler() -> Result<PathBuf, String> {
    run(cargo()
        .args(["build", "--quiet", "--profile", CHECKED, "--workspace", "--example", FILLER])
        .args(["--features", ALL_FEATURES]))?;
    Ok(target_directory().join(CHECKED).join("examples").join(FILLER))
}

fn create(mounts: &[PathBuf], from: u64, to: u64) -> io::Result<()> {
    let share = |creator: usize| {
        let mount = &mounts[creator % mounts.len()];
        let mut numbers = (from..to).skip(creator).step_by(CREATORS);
        numbers.try_for_each(|number| File::create_new(mount.join(format!("many/file-{number}"))).map(drop))
    };
    std::thread::scope(|scope| {
        let creators: Vec<_> = (0..CREATORS).map(|creator| scope.spawn(move || share(creator))).collect();
        creators
            .into_iter()
            .try_for_each(|creator| creator.join().map_err(|_| io::Error::other("a thread panicked"))?)
    })
}

fn time_to_start(cluster: &mut DevCluster, file: &Path) -> Result<f64, String> {
    cluster.halt()?;
    let began = Instant::now();
    cluster.run()?;
    File::open(file).and_then(|file| file.read_exact_at(&mut [0], 0)).map_err(failed(file))?;
    Ok(began.elapsed().as_secs_f64())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

pub fn table(all: &[Series]) -> String {
    let mut text = ruled(&format!("| {:28} | nodes | a second | node MiB | mount MiB | start s | listing s |", "case"));
    for Series { grows, points, .. } in all {
        for Point { nodes, at, a_second, node_mib, mount_mib, start_seconds, listing_seconds } in points {
            let [start, listing] =
                [start_seconds, listing_seconds].map(|s| s.map_or_else(String::new, |s| format!("{s:.2}")));
            text += &format!("| {at:7} {grows:20} | {nodes:5} | {a_second:8.0} ");
            text += &format!("| {node_mib:8} | {mount_mib:9} | {start:>7} | {listing:>9} |\n");
        }
    }
    text
}
