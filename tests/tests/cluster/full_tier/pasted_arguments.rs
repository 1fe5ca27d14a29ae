//! Arguments in the forms in which people paste them. The unit tests of `pasted` in the program have the forms that need no cluster.

use std::fs;
use std::process::Command;
use weft_tests::cluster::Cluster;
use weft_tests::program::run;
use weft_tests::refusal::refused;
use weft_tests::snapshots::Typist;

#[test]
fn a_pasted_argument_gives_the_right_result_or_what_to_type() {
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

    let _ = run(&mut typed("image|create|weft:vms//web/a.raw|--size|“1.1 MiB”\r"));
    assert_eq!(size("web/a.raw"), 2253 * 512);
    let _ = run(&mut typed("snapshot|create| vms/web/|monday\r"));
    assert_eq!(weft.snapshots("vms"), ["monday"]);
    let disk = weft.json("disk list")[0]["id_text"].as_str().unwrap()[..8].to_owned();
    assert!(weft.ok("disk list").contains(&format!(" {disk} ")));
    for (pasted, plain) in [
        ("volume|info|weft:vms|--json\r", "volume|info|vms|--json"),
        ("image|delete|'vms/./web/a.raw'|--dry-run", "image|delete|vms/web/a.raw|--dry-run"),
        ("image|list|vms/\r", "image|list|vms"),
        ("snapshot|list|\u{feff}vms\u{a0}", "snapshot|list|vms"),
        (
            &format!("disk|set|{}\r|--class|HDD|--dry-run", disk.to_uppercase()),
            &format!("disk|set|{disk}|--class|hdd|--dry-run"),
        ),
    ] {
        assert_eq!(run(&mut typed(pasted)), run(&mut typed(plain)), "{pasted:?}");
    }
    let id = weft.json("token create --role client --name host")["id"].as_str().unwrap().to_uppercase();
    weft.ok(&format!("token revoke {id}"));
    assert!(!weft.ok("token list").contains(&id.to_lowercase()));

    let bound = cluster.files().join("bound");
    fs::create_dir(&bound).unwrap();
    let _ = run(Command::new("mount").arg("--bind").arg(cluster.mount().join("web")).arg(&bound));
    refused(&mut typed(&format!("image|info|{}/a.raw", bound.display())), &["write vms/web/a.raw"]);
    let _ = run(Command::new("umount").arg(&bound));
    for (line, says) in [
        ("image|delete|MOUNT/web/a.raw|--yes", "mount of volume vms: write vms/web/a.raw"),
        ("image|delete|./web/a.raw|--yes", "write vms/web/a.raw"),
        ("image|delete|web/a.raw|--yes", "write vms/web/a.raw"),
        ("image|delete|vms/web/a.raw\r|--yes", "ends with a carriage return"),
        ("volume|info|MOUNT/", "mount of volume vms: write vms"),
        ("snapshot|list|vms/web", "takes a volume: write vms"),
        ("snapshot|roll-back|vms|monday|vms/web/a.raw|--yes", "write /web/a.raw"),
        ("snapshot|roll-back|vms|monday|MOUNT/web/a.raw|--yes", "write /web/a.raw"),
        ("image|rename|vms/web/a.raw|vms/old/", "add the image's name"),
        ("image|clone|vms/web/a.raw|vms/old/", "add the name of the clone"),
        ("image|create|vms/b.raw\r|--size|1G", "ends with a carriage return"),
        ("disk|add|node-1|MOUNT-disk\r", "ends with a carriage return"),
    ] {
        refused(&mut typed(line), &[says]);
    }
    assert_eq!(weft.json("image list vms").as_array().unwrap().len(), 1);

    // A name that does end with a blank stays within reach, and is not taken for its neighbour.
    fs::write(cluster.mount().join("web/a.raw "), "").unwrap();
    let _ = run(&mut typed("image|delete|vms/web/a.raw |--yes"));
    assert_eq!(fs::read_dir(cluster.mount().join("web")).unwrap().count(), 1);
    assert_eq!(size("web/a.raw"), 2253 * 512);
}
