//! Backups that would not help in a disaster: a schedule on a removed node, a repository or file on a volume, and an empty one.

use std::process::Command;
use weft_tests::backups::Operator;
use weft_tests::isolation::Isolation;
use weft_tests::nodes::Nodes;
use weft_tests::program::{output, run, said, weft_binary};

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

fn warns(command: &mut Command, of: &str) -> bool {
    let result = output(command);
    assert!(result.status.success(), "{}", said(&result));
    String::from_utf8_lossy(&result.stderr).contains(of)
}

#[test]
fn a_backup_on_a_volume_is_refused_and_one_without_data_gets_a_warning() {
    let nodes = Nodes::start(Isolation::enter(), &vec![String::new(); 3]);
    let (mount, files) = (nodes.mount_new_volume(), nodes.files().to_owned());
    let (identity, link) = (files.join("admin"), files.join("link"));
    std::os::unix::fs::symlink(&mount, &link).unwrap();
    for words in [["cluster", "backup"], ["gateway", "export"]] {
        let is_refused = [&mount, &link, &files].map(|directory| {
            let mut weft = Command::new(weft_binary());
            let result = output(weft.arg("--cluster").arg(&identity).args(words).arg(directory.join(words[1])));
            assert_eq!(result.status.success(), directory.join(words[1]).exists());
            !result.status.success() && said(&result).contains("lies on volume")
        });
        assert_eq!(is_refused, [true, true, false], "{words:?}");
    }

    let operator = Operator::init(&identity, &files.join("settings"), files.join("bucket").to_str().unwrap());
    let warned = || {
        ["run", "restore"]
            .map(|verb| warns(&mut operator.command(&format!("{verb} offsite vms/web")), "contains no data"))
    };
    std::fs::create_dir(mount.join("web")).unwrap();
    std::fs::write(mount.join("web/disk"), "data").unwrap();
    assert_eq!([warned(), warned()], [[false; 2]; 2]);
    std::fs::remove_file(mount.join("web/disk")).unwrap();
    assert_eq!(warned(), [true; 2]);
}
