//! What snapshots cost: speed on layers, the pause of a writer, each command beside qcow2, many clones, and a nightly backup.

use super::fio::{JOBS, Jobs};
use super::runs::{self, Summary};
use super::weft::DevCluster;
use crate::command::capture;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const BLOCK_BYTES: u64 = 4096;
const BLOCK: [u8; BLOCK_BYTES as usize] = [7; BLOCK_BYTES as usize];
/// What a schedule keeps with 24 hours, 7 days and 4 weeks.
const LAYERS: u64 = 35;
const PAUSES: usize = 20;
const CLONES: usize = 100;
const FIRST_WRITES: u32 = 200;

pub struct Bench<'a> {
    pub cluster: &'a DevCluster,
    pub jobs: &'a Jobs,
    pub runs: usize,
}

impl Bench<'_> {
    pub fn run(&self) -> Outcome {
        self.jobs.fill(&[self.path("image")])?;
        let parts = [
            ("backup", Self::backup as fn(&Self) -> Outcome),
            ("pause", Self::pause),
            ("qcow2", Self::beside_qcow2),
            ("clones", Self::clones),
            ("jobs", Self::on_layers),
        ];
        parts.into_iter().filter(|(name, _)| self.jobs.wants(name)).try_for_each(|(_, part)| part(self))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.mount_point().join(name)
    }

    fn command(&self, line: &str) -> Command {
        self.cluster.weft(&line.split(' ').collect::<Vec<_>>())
    }

    /// Gives the milliseconds that it took.
    fn weft(&self, line: &str) -> Outcome<f64> {
        milliseconds_of(&mut self.command(line))
    }

    fn qemu_img(&self, line: &str) -> Command {
        let mut command = Command::new("qemu-img");
        command.args(line.split(' ')).current_dir(self.cluster.mount_point());
        command
    }

    /// Writes every hundredth block, so that no chunk is left out.
    fn change_a_percent(&self, name: &str, first_block: u64) -> Outcome {
        let file = File::options().write(true).open(self.path(name))?;
        let blocks = first_block..file.metadata()?.len() / BLOCK_BYTES;
        blocks.step_by(100).try_for_each(|block| file.write_all_at(&BLOCK, block * BLOCK_BYTES))?;
        Ok(file.sync_all()?)
    }

    fn backup(&self) -> Outcome {
        self.weft("snapshot create vms/image monday")?;
        self.change_a_percent("image", 0)?;
        self.weft("snapshot create vms/image tuesday")?;
        let (all, all_seconds) = self.export("monday")?;
        let (part, seconds) = self.export("tuesday --since monday")?;
        let percent = part as f64 / all as f64 * 100.0;
        println!(
            "\nfull backup: {all} bytes in {all_seconds:.2} s; after 1 % changed: {part} bytes ({percent:.3} %) in {seconds:.2} s"
        );
        Ok(())
    }

    /// Bytes and seconds.
    fn export(&self, what: &str) -> Outcome<(u64, f64)> {
        let began = Instant::now();
        let mut child = self.command(&format!("snapshot export vms {what} -")).stdout(Stdio::piped()).spawn()?;
        let bytes = io::copy(&mut child.stdout.take().ok_or("the export has no output")?, &mut io::sink())?;
        if child.wait()?.success() {
            Ok((bytes, began.elapsed().as_secs_f64()))
        } else {
            Err("the export failed".into())
        }
    }

    fn pause(&self) -> Outcome {
        self.weft("image clone vms/image vms/busy")?;
        let file = File::options().write(true).open(self.path("busy"))?;
        println!();
        for (what, line) in
            [("snapshot create", "snapshot create vms/busy pause-"), ("snapshot info", "snapshot info vms pause-")]
        {
            let longest = |number| longest_write_ms(&file, || self.weft(&format!("{line}{number}")));
            let all = (0..PAUSES).map(longest).collect::<Outcome<Vec<_>>>()?;
            let (most, median) = (all.iter().copied().fold(0.0, f64::max), Summary::of(all.into_iter()).median);
            println!("longest write during `{what}`: {median:.1} ms in the median of {PAUSES}, {most:.1} ms at most");
        }
        Ok(())
    }

    /// Milliseconds for one write of 4 KiB, each into another cluster of qcow2.
    fn first_write(&self, image: &str) -> Outcome<f64> {
        let output = capture(
            &mut self.qemu_img(&format!("bench -w -t none -d 1 -s 4k -S 256k -c {FIRST_WRITES} --pattern 7 {image}")),
        )?;
        let said = String::from_utf8(output.stdout)?;
        let seconds: f64 = said.split_whitespace().nth_back(1).ok_or("qemu-img bench said nothing")?.parse()?;
        Ok(seconds * 1e3 / f64::from(FIRST_WRITES))
    }

    fn beside_qcow2(&self) -> Outcome {
        let qemu_img = |line: &str| milliseconds_of(&mut self.qemu_img(line));
        qemu_img("convert -t none -f raw -O qcow2 image image.qcow2")?;
        let mut all = Vec::new();
        for run in 0..self.runs {
            all.push([
                [self.weft("snapshot create vms/image timed")?, qemu_img("snapshot -c timed image.qcow2")?],
                [self.first_write("-f raw image")?, self.first_write("-f qcow2 image.qcow2")?],
                [
                    self.weft(&format!("image clone vms/.snapshots/timed/image vms/timed-{run}"))?,
                    qemu_img(&format!("create -f qcow2 -F qcow2 -b image.qcow2 timed-{run}.qcow2"))?,
                ],
                [self.weft("snapshot delete vms timed --yes")?, qemu_img("snapshot -d timed image.qcow2")?],
            ]);
        }
        print!("\n{}", runs::ruled("| milliseconds         |   Weft | qcow2 on Weft |"));
        for (row, what) in ["snapshot", "first write after it", "clone", "delete"].into_iter().enumerate() {
            let [ours, theirs] = [0, 1].map(|side| Summary::of(all.iter().map(|run| run[row][side])).median);
            println!("| {what:20} | {ours:6.1} | {theirs:13.1} |");
        }
        Ok(())
    }

    fn clones(&self) -> Outcome {
        let began = Instant::now();
        for number in 0..CLONES {
            self.weft(&format!("image clone vms/image vms/clone-{number}"))?;
            let file = File::options().read(true).write(true).open(self.path(&format!("clone-{number}")))?;
            file.read_exact_at(&mut [0; BLOCK.len()], 0)?;
            file.write_all_at(&BLOCK, 0)?;
        }
        println!(
            "\n{CLONES} clones are made, read and written, one after the other, in {:.1} s",
            began.elapsed().as_secs_f64()
        );
        Ok(())
    }

    /// Each write of `fresh` goes to a layer that is seconds old, which is the worst case.
    fn on_layers(&self) -> Outcome {
        let names = ["plain", "fresh", "deep"];
        self.jobs.fill(&names.map(|name| self.path(name)))?;
        for layer in 0..LAYERS {
            self.change_a_percent("deep", layer)?;
            self.weft(&format!("snapshot create vms/deep deep-{layer}"))?;
        }
        self.weft("snapshot create vms/fresh fresh")?;
        let mut table = runs::ruled(&format!("| IOPS | without a snapshot | right after one | on {LAYERS} layers |"));
        // Reads come first, because writes cover the layers.
        let mut jobs: Vec<_> = JOBS.iter().collect();
        jobs.sort_by_key(|job| job.name);
        for job in jobs {
            let mut figures = names.map(|_| Vec::new());
            for run in 0..self.runs {
                fs::remove_file(self.path("fresh"))?;
                self.weft("image clone vms/.snapshots/fresh/fresh vms/fresh")?;
                for side in runs::order(names.len(), run) {
                    let row = self.jobs.run(names[side], job, &self.path(names[side]))?;
                    figures[side].push(row.read.iter().chain(&row.write).map(|figures| figures.iops).sum());
                }
            }
            let [plain, fresh, deep] = figures.map(|all| Summary::of(all.into_iter()).median);
            table += &format!("| {} | {plain:.0} | {:.2}x | {:.2}x |\n", job.name, fresh / plain, deep / plain);
        }
        print!("\n{table}");
        Ok(())
    }
}

fn milliseconds_of(command: &mut Command) -> Outcome<f64> {
    let began = Instant::now();
    capture(command)?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

/// Of one writer who never rests, while `meanwhile` runs.
fn longest_write_ms(file: &File, meanwhile: impl FnOnce() -> Outcome<f64> + Send) -> Outcome<f64> {
    let blocks = file.metadata()?.len() / BLOCK_BYTES;
    std::thread::scope(|scope| {
        let (other, mut longest) = (scope.spawn(meanwhile), Duration::ZERO);
        for block in (0..).step_by(257).take_while(|_| !other.is_finished()) {
            let began = Instant::now();
            file.write_all_at(&BLOCK, block % blocks * BLOCK_BYTES)?;
            longest = longest.max(began.elapsed());
        }
        other.join().map_err(|_| "a thread panicked")??;
        Ok(longest.as_secs_f64() * 1e3)
    })
}
