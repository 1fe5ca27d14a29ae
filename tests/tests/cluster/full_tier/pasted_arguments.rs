//! Arguments in the forms in which people paste them. The unit tests of `pasted` in the program have the forms that need no cluster.

use std::fs;
use weft_tests::cluster::Cluster;
use weft_tests::program::run;
use weft_tests::refusal::refused;
use weft_tests::snapshots::Typist;

#[test]
fn a_pasted_argument_is_refused_with_the_cause_and_changes_nothing() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let weft = Typist::when_ready(cluster.data());
    // `|` separates the words.
    let typed = |line: &str| {
        let line = line.replace("MOUNT", cluster.mount().to_str().unwrap());
        let mut command = cluster.weft(&line.split('|').collect::<Vec<_>>());
        command.current_dir(cluster.mount());
        command
    };
    let size = |name: &str| fs::metadata(cluster.mount().join(name)).unwrap().len();

    let _ = run(&mut typed("image|create|vms/web/a.raw|--size|1.1 MiB"));
    assert_eq!(size("web/a.raw"), 2253 * 512);
    let _ = run(&mut typed("snapshot|create|vms/web/|monday"));
    let disk = weft.json("disk list")[0]["id"].as_str().unwrap()[..8].to_owned();
    assert!(weft.ok("disk list").contains(&format!(" {disk} ")));

    for (line, says) in [
        ("image|create|weft:vms/b.raw|--size|1G", "the volume name `weft:vms` contains `:`"),
        ("image|create|vms//b.raw|--size|1G", "a name in it is empty"),
        ("image|delete|'vms/web/a.raw'|--yes", "has quotes that the shell did not remove"),
        ("image|delete|vms/web/a.raw |--yes", "begins or ends with a blank"),
        ("image|delete|MOUNT/web/a.raw|--yes", "it is a path of this host"),
        ("image|delete|./web/a.raw|--yes", "it is a path of this host"),
        ("image|delete|web/a.raw|--yes", "volume 'web' does not exist"),
        ("image|delete|vms/web/a.raw\r|--yes", "ends with a carriage return"),
        ("volume|delete|vms/|--yes", "there is no volume `vms/`"),
        ("snapshot|create|vms|tuesday\u{a0}", "begins or ends with a blank"),
        ("snapshot|info|vms/web|monday", "the volume name `vms/web` contains `/`"),
        ("snapshot|roll-back|vms|monday|--yes|–dry-run", "type --dry-run by hand"),
        ("snapshot|roll-back|vms|monday|vms/web/a.raw|--yes", "write /web/a.raw"),
        ("snapshot|roll-back|vms|monday|MOUNT/web/a.raw|--yes", "snapshot `monday` does not hold"),
        ("image|rename|vms/web/a.raw|vms/old/", "add the image's name"),
        ("image|clone|vms/web/a.raw|vms/old/", "add the name of the clone"),
        ("image|create|vms/b.raw\r|--size|1G", "ends with a carriage return"),
        ("disk|add|node-1|MOUNT-disk\r", "ends with a carriage return"),
    ] {
        refused(&mut typed(line), &[says]);
    }
    assert_eq!(weft.snapshots("vms"), ["monday"]);
    assert_eq!(weft.json("image list vms").as_array().unwrap().len(), 1);

    // A name that does end with a blank stays within reach, and is not taken for its neighbour.
    fs::write(cluster.mount().join("web/a.raw "), "").unwrap();
    let _ = run(cluster.weft(&["image", "delete", "--yes"]).args(["--", "vms/web/a.raw "]));
    assert_eq!(fs::read_dir(cluster.mount().join("web")).unwrap().count(), 1);
    assert_eq!(size("web/a.raw"), 2253 * 512);
}
