//! A cluster whose wall clock the test moves on, and whose keys age by a short hour. Leases and timeouts run in real time.

use crate::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use crate::guest::kernel::write_executable;
use crate::isolation::Isolation;
use crate::program::{output, run, said, weft_binary_for_faketime};
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

pub const DAY: Duration = Duration::from_secs(24 * 3600);
pub const REAL_HOUR_MS: u64 = 3_600_000;
/// Processes read the clock's file so often.
const CLOCK_CACHE: Duration = Duration::from_secs(1);

pub struct Site {
    pub cluster: Cluster,
    clock: PathBuf,
    ahead: Cell<Duration>,
}

impl Site {
    /// Three nodes, the volume `vms`, and a directory for the settings of repositories.
    ///
    /// # Panics
    /// Without faketime, or when the cluster does not become ready.
    #[must_use]
    pub fn start(hour_ms: u64) -> Self {
        let isolation = Isolation::enter();
        let [program, clock, repositories] = ["weft", "clock", "repositories"].map(|name| isolation.files().join(name));
        let library = run(Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]));
        fs::write(&clock, "+0").unwrap();
        let script = format!(
            "#!/bin/sh\nexport LD_PRELOAD='{}' FAKETIME_TIMESTAMP_FILE='{}' FAKETIME_CACHE_DURATION=1 NO_FAKE_STAT=1 \
             FAKETIME_DONT_FAKE_MONOTONIC=1 WEFT_TEST_HOUR_MS={hour_ms} WEFT_REPOSITORIES='{}'\nexec '{}' \"$@\"\n",
            library.trim(),
            clock.display(),
            repositories.display(),
            weft_binary_for_faketime().display(),
        );
        write_executable(&program, &script);
        let mut cluster = Cluster::prepare(isolation, "data");
        cluster.go_on_by(program);
        cluster.run_dev();
        let site = Self { cluster, clock, ahead: Cell::default() };
        wait_until("the cluster to use all features", HEAL_PATIENCE, || {
            site.tries("volume set vms --trash off").is_ok()
        });
        site
    }

    /// Moves the wall clock. Processes that run follow within [`Self::let_clocks_follow`].
    ///
    /// # Panics
    /// When the clock's file cannot be written.
    pub fn pass(&self, time: Duration) {
        self.ahead.set(self.ahead.get() + time);
        let new = self.clock.with_extension("new");
        fs::write(&new, format!("+{}", self.ahead.get().as_secs()))
            .and_then(|()| fs::rename(new, &self.clock))
            .unwrap();
    }

    pub fn let_clocks_follow(&self) {
        std::thread::sleep(2 * CLOCK_CACHE + Duration::from_millis(100));
    }

    /// No word of the line has a blank in it.
    #[must_use]
    pub fn command(&self, line: &str) -> Command {
        self.cluster.weft(&line.split(' ').collect::<Vec<_>>())
    }

    /// # Errors
    /// What it has said, when it fails.
    pub fn tries(&self, line: &str) -> Result<String, String> {
        let output = output(&mut self.command(line));
        if output.status.success() { Ok(said(&output)) } else { Err(said(&output)) }
    }

    pub fn ok(&self, line: &str) -> String {
        run(&mut self.command(line))
    }

    /// Whatever the exit code.
    ///
    /// # Panics
    /// When it prints no JSON.
    #[must_use]
    pub fn json(&self, line: &str) -> Value {
        let output = output(self.command(line).arg("--json"));
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {}", said(&output)))
    }

    /// The problems and warnings of health.
    ///
    /// # Panics
    /// When it gives no verdict.
    #[must_use]
    pub fn findings(&self) -> Vec<String> {
        let verdict = self.json("cluster health");
        verdict["findings"].as_array().unwrap().iter().map(|one| one["what"].as_str().unwrap().to_owned()).collect()
    }

    /// After a jump of the clock, the scrub has to catch up first.
    ///
    /// # Panics
    /// With the findings, when they stay.
    pub fn has_no_findings(&self) {
        let began = std::time::Instant::now();
        while let findings @ [_, ..] = &self.findings()[..] {
            assert!(began.elapsed() < HEAL_PATIENCE, "{findings:#?}");
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// Creates the repository `far` in a directory, which it returns.
    ///
    /// # Panics
    /// When that fails.
    pub fn add_repository(&self) -> PathBuf {
        let [far, passphrase] = ["far", "passphrase"].map(|name| self.cluster.files().join(name));
        fs::write(&passphrase, "correct horse").unwrap();
        self.ok(&format!("backup init far {} --passphrase-file {}", far.display(), passphrase.display()));
        far
    }
}
