//! Short lives of the lifetime test, and a sabotage for each of its checks. `cargo xtask lifetime` is the long run.

use std::process::{Command, Output};
use std::sync::{Mutex, PoisonError};
use weft_tests::program::{output, said, weft_binary};

/// One cluster at a time: two would spoil each other's timing.
static TURN: Mutex<()> = Mutex::new(());

fn live(words: &[&str]) -> Output {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft-lifetime"));
    output(command.env_remove("WEFT_EARLIER").arg("--weft").arg(weft_binary()).args(words))
}

/// Returns the report.
fn survives(words: &[&str]) -> String {
    let life = live(words);
    assert!(life.status.success(), "{}", said(&life));
    let report = String::from_utf8_lossy(&life.stdout).into_owned();
    print!("{report}");
    report
}

mod second_tier {
    use super::survives;

    #[test]
    fn an_old_cluster_survives_a_rotation_a_reboot_a_join_and_a_move() {
        survives(&["--seed", "5", "--steps", "rotate-ca,reboot-all,crash-mount,join,revert,new-subnet"]);
    }
}

mod full_tier {
    use super::{live, said, survives};
    use std::fs;
    use std::path::Path;
    use weft_history::pairs::{Cell, Pair};

    #[test]
    fn an_old_cluster_survives_the_first_seed() {
        survives(&["--seed", "1", "--rounds", "3"]);
    }

    #[test]
    fn an_old_cluster_survives_the_second_seed() {
        survives(&["--seed", "2", "--rounds", "3"]);
    }

    #[test]
    fn an_old_cluster_survives_sick_disks() {
        survives(&["--seed", "3", "--steps", "hung-disk,slow-disk,hung-disk+crash,no-quarantine"]);
    }

    #[test]
    fn an_old_cluster_survives_sick_links() {
        survives(&["--seed", "7", "--steps", "packet-loss,half-cut-host,flapping-link"]);
    }

    #[test]
    fn every_pair_that_the_simulator_lacks_meets() {
        let report = survives(&["--seed", "9", "--steps", "old-metadata"]);
        let has_met = |pair: &Pair| report.lines().any(|line| line.ends_with(&pair.to_string()));
        assert_eq!(Pair::all_of(Cell::Lifetime).filter(|pair| !has_met(pair)).collect::<Vec<_>>(), []);
    }

    /// The life has to fail by `check`, and keep its logs.
    fn is_noticed(sabotage: &str, check: &str, saying: &str) {
        let logs = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{sabotage}-{}", std::process::id()));
        let life = live(&["--seed", "1", "--steps", sabotage, "--logs", logs.to_str().unwrap()]);
        let report = String::from_utf8_lossy(&life.stdout);
        let failure = report.lines().find(|line| line.starts_with(&format!("seed 1: check {check} failed: ")));
        assert!(!life.status.success() && failure.is_some_and(|line| line.contains(saying)), "{}", said(&life));
        let kept = Path::new(report.lines().find_map(|line| line.strip_prefix("  logs: ")).unwrap());
        for file in ["timeline.log", "logs/box1.log", "logs/commands.log"] {
            assert!(fs::metadata(kept.join(file)).unwrap().len() > 0, "{file}");
        }
        fs::remove_dir_all(logs).unwrap();
    }

    #[test]
    fn a_lost_write_fails_the_life() {
        is_noticed("sabotage-data", "Data", "was acknowledged");
    }

    #[test]
    fn a_panic_fails_the_life() {
        is_noticed("sabotage-panic", "Panic", "planted.rs");
    }

    #[test]
    fn a_request_that_hangs_fails_the_life() {
        is_noticed("sabotage-hang", "Hang", "has waited");
    }

    #[test]
    fn a_cluster_that_stays_degraded_fails_the_life() {
        is_noticed("sabotage-recovery", "Recovery", "does not serve");
    }

    #[test]
    fn a_false_report_of_health_fails_the_life() {
        is_noticed("sabotage-health", "Health", "to report what happened");
    }

    #[test]
    fn bad_advice_on_reboots_fails_the_life() {
        is_noticed("sabotage-advice", "Health", "on the advice of");
    }

    #[test]
    fn a_revoked_identity_that_works_fails_the_life() {
        is_noticed("sabotage-access", "Access", "was revoked");
    }
}
