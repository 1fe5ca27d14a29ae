//! The command line of the lifetime test. Starts each life in network, mount and PID namespaces of its own.
//!
//! Guarantees: a life ends when this process does, and the kernel then removes its processes, mounts and loop devices. The logs of a life
//! stay only if it failed.

use super::report::{Check, Counts, Doing, Outcome, Report};
use super::{life, plan, steps, workload};
use clap::Parser;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[derive(Parser)]
#[command(name = "weft-lifetime", about = "An old cluster under administrative commands and accidents; needs root")]
struct Options {
    /// Start new lives, with consecutive seeds, until this time has passed [default: one life]
    #[arg(long)]
    minutes: Option<u64>,
    /// Seed of the first life [default: a fresh one]
    #[arg(long)]
    seed: Option<u64>,
    /// Rounds in each life
    #[arg(long, default_value_t = 24)]
    rounds: usize,
    /// Run these rounds instead of drawn ones, for example `rotate-ca,reboot-all,join+power-cut`
    #[arg(long, value_name = "LIST")]
    steps: Option<String>,
    /// List the steps
    #[arg(long)]
    list: bool,
    /// Go on with the next life after one has failed
    #[arg(long)]
    keep_going: bool,
    /// The program under test
    #[arg(long, env = "WEFT_BIN", value_name = "PROGRAM")]
    weft: Option<PathBuf>,
    /// The program of an earlier release. Lives with an even seed begin with it, and so does a list of steps with `upgrade`
    #[arg(long, env = "WEFT_EARLIER", value_name = "PROGRAM")]
    earlier: Option<PathBuf>,
    /// Where the logs of failed lives stay [default: lifetime/ in the build directory]
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    #[arg(long, hide = true)]
    life: Option<String>,
    #[arg(long, hide = true)]
    workload: Option<String>,
}

/// All that a life is told.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub seed: u64,
    pub rounds: usize,
    pub steps: Option<String>,
    /// No round begins later.
    pub time_limit: Option<Duration>,
    pub weft: PathBuf,
    /// The release with which the life begins, if not `weft`.
    pub earlier: Option<PathBuf>,
    pub logs: PathBuf,
}

pub fn main() -> ExitCode {
    let options = Options::parse();
    let outcome = if let Some(settings) = &options.life {
        serde_json::from_str(settings).doing("read the settings").and_then(life::run)
    } else if let Some(settings) = &options.workload {
        serde_json::from_str(settings).doing("read the settings").and_then(|settings| workload::serve(&settings))
    } else if options.list {
        steps::ALL.iter().for_each(|step| println!("{:<20}{}", step.name, step.about));
        Ok(())
    } else {
        run_lives(&options)
    };
    outcome.map_or_else(
        |violation| {
            eprintln!("weft-lifetime: {}", violation.what);
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn run_lives(options: &Options) -> Outcome {
    let this = std::env::current_exe().doing("find this program")?;
    let find = |program: &Path| program.canonicalize().doing(format_args!("find {}", program.display()));
    let weft = find(&options.weft.clone().unwrap_or_else(|| this.with_file_name("weft")))?;
    let earlier = options.earlier.as_deref().map(find).transpose()?;
    let logs = options.logs.clone().unwrap_or_else(|| this.with_file_name("lifetime"));
    let logs = std::path::absolute(logs).doing("find the directory for logs")?;
    let listed = options.steps.as_deref().map(plan::parse).transpose()?;
    let upgrades = listed.map(|rounds| rounds.iter().flatten().any(|step| step.name == steps::UPGRADE));
    let first = options.seed.unwrap_or_else(|| SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |t| t.as_secs()));
    let end = options.minutes.map(|minutes| Instant::now() + Duration::from_secs(minutes * 60));

    let mut counts = Counts::default();
    counts.steps.extend(steps::drawn().map(|step| (step.name.to_owned(), [0, 0])));
    let (mut passed, mut failures) = (0, Vec::new());
    for seed in first.. {
        let settings = Settings {
            seed,
            rounds: options.rounds,
            steps: options.steps.clone(),
            time_limit: end.map(|end| end.saturating_duration_since(Instant::now())),
            weft: weft.clone(),
            earlier: earlier.clone().filter(|_| upgrades.unwrap_or(seed % 2 == 0)),
            logs: logs.join(format!("seed-{seed}-{}", std::process::id())),
        };
        let report = run_life(&this, &settings)?;
        counts.add(&report.counts);
        if let Some(violation) = report.violation {
            let (logs, rounds) = (settings.logs.display(), report.rounds.join(","));
            failures.push(format!("seed {seed}: {violation}\n  logs: {logs}\n  again: --seed {seed} --steps {rounds}"));
        } else {
            passed += 1;
            fs::remove_dir_all(&settings.logs).doing("delete the logs")?;
        }
        if end.is_none_or(|end| Instant::now() >= end) || !(failures.is_empty() || options.keep_going) {
            break;
        }
    }
    print!("\n{counts}");
    failures.iter().for_each(|failure| println!("{failure}"));
    println!("lives from seed {first}: {passed} passed, {} failed", failures.len());
    if failures.is_empty() { Ok(()) } else { Err(Check::Rig.violated("not all lives passed")) }
}

fn run_life(this: &Path, settings: &Settings) -> Outcome<Report> {
    fs::create_dir_all(&settings.logs).doing(format_args!("create {}", settings.logs.display()))?;
    let mut timeline = File::create(settings.logs.join("timeline.log")).doing("create the timeline")?;
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    // The shell is process 1, and reaps the workers of killed nodes.
    command.args(["sh", "-c", r#""$@"; exit $?"#, "sh"]).arg(this);
    command.arg("--life").arg(serde_json::to_string(settings).doing("write the settings")?);
    // The life ends when its standard input does.
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().doing("run unshare")?;
    for line in child.stderr.take().into_iter().flat_map(|said| BufReader::new(said).lines().map_while(Result::ok)) {
        eprintln!("{line}");
        writeln!(timeline, "{line}").doing("write the timeline")?;
    }
    let status = child.wait().doing("wait for the life")?;
    let report = fs::read(settings.logs.join(life::REPORT)).ok().and_then(|text| serde_json::from_slice(&text).ok());
    Ok(report.unwrap_or_else(|| Report {
        counts: Counts::default(),
        rounds: Vec::new(),
        violation: Some(Check::Rig.violated(format!("the life ended without a report ({status}); it needs root"))),
    }))
}
