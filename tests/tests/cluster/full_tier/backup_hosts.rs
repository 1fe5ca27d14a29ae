//! Backups that would be lost with a part of the cluster: a schedule on a removed node, and a repository on a volume.

use std::process::Command;
use weft_tests::backups::Operator;
use weft_tests::isolation::Isolation;
use weft_tests::nodes::Nodes;
use weft_tests::program::run;

/// Runs `weft backup` under this host name.
fn on(host: &str, operator: &Operator, line: &str) {
    let (weft, mut renamed) = (operator.command(line), Command::new("unshare"));
    renamed.args(["--uts", "sh", "-c", r#"hostname "$0" && exec "$@""#, host]);
    renamed.envs(weft.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let _ = run(renamed.arg(weft.get_program()).args(weft.get_args()));
}

#[test]
fn health_reports_a_schedule_that_only_a_removed_node_had() {
    let mut nodes = Nodes::start(Isolation::enter(), &vec![String::new(); 4]);
    let (mount, files) = (nodes.mount_new_volume(), nodes.files().to_owned());
    let bucket = files.join("bucket");
    let [kept, lost] =
        ["kept", "lost"].map(|name| Operator::init(&files.join("admin"), &files.join(name), bucket.to_str().unwrap()));
    for name in ["db", "web"] {
        std::fs::write(mount.join(name), name).unwrap();
        on("box4", &lost, &format!("schedule offsite vms/{name} --every 1d --keep 7d"));
    }
    on("box1", &kept, "schedule offsite vms/db --every 1d --keep 7d");
    on("box4", &lost, "run");
    kept.ok("status");

    nodes.kill(4);
    nodes.insist(&["node", "remove", "box4", "--yes"]);
    let health = nodes.health();
    assert!(
        health.contains("backup of vms/web to offsite does not work") && !health.contains("backup of vms/db"),
        "{health}"
    );
    on("box1", &kept, "run offsite vms/web");
    kept.fails("status", "its schedule was lost with a removed node");
    on("box1", &kept, "schedule offsite vms/web --every 1d --keep 7d");
    kept.ok("status");

    let (inside, passphrase) = (mount.join("new/backups"), files.join("kept.passphrase"));
    kept.refused(
        &format!("init inside {} --passphrase-file {}", inside.display(), passphrase.display()),
        "lies on volume",
    );
    assert!(!mount.join("new").exists());
}
