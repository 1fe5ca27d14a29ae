//! `weft backup` with a directory as its repository: by hand and by the clock, killed, pruned, damaged, and restored into a new cluster.

use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use weft_tests::backups::{self, Image, Objects, Operator};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::program::{end, output, said};
use weft_tests::random::noise;
use weft_tests::snapshots::{Typist, overwrite, second_cluster, tree};

struct Directory(PathBuf);

impl Objects for Directory {
    fn packs(&self) -> Vec<(String, u64)> {
        let list = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
        let packs = list(self.0.join("packs")).flat_map(|run| list(run.path()));
        let packs = packs.filter_map(|pack| {
            Some((pack.path().strip_prefix(&self.0).ok()?.to_str()?.to_owned(), pack.metadata().ok()?.len()))
        });
        packs.filter(|(name, _)| !name.contains('#')).collect()
    }

    fn change(&self, name: &str, change: &dyn Fn(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.0.join(name)).unwrap();
        change(&mut bytes);
        fs::write(self.0.join(name), bytes).unwrap();
    }
}

fn begin(cluster: &Cluster) -> (Typist, Operator, Directory) {
    let (typist, directory) = (Typist::when_ready(cluster.data()), cluster.files().join("bucket"));
    let operator = Operator::init(cluster.data(), &cluster.files().join("repositories"), directory.to_str().unwrap());
    (typist, operator, Directory(directory))
}

#[test]
fn backups_survive_kills_prunes_and_a_flipped_bit() {
    let cluster = Cluster::start();
    let (typist, operator, objects) = begin(&cluster);
    let image = Image { place: "vms/disk.raw", file: &cluster.mount().join("disk.raw") };
    backups::a_killed_backup_resumes(&operator, &objects, &image, 1);
    backups::prunes_beside_backups_lose_nothing(&operator, &image, 3);
    backups::a_flipped_bit_is_found_and_healed(&operator, &objects, &image);
    let base = typist.snapshots("vms");
    assert_eq!(base.len(), 1, "{base:?}");
    typist.refused(&format!("snapshot delete vms {} --yes", base[0]), "weft backup remove");
    operator.ok("remove offsite vms/disk.raw --yes");
    assert_eq!((typist.snapshots("vms").len(), operator.json("status")), (0, json!([])));
}

#[test]
fn a_directory_is_backed_up_on_a_schedule_and_restored_into_a_new_cluster() {
    let cluster = Cluster::start();
    let (typist, operator, Directory(bucket)) = begin(&cluster);
    let web = cluster.mount().join("web");
    fs::create_dir_all(web.join("empty")).unwrap();
    fs::write(web.join("disk.raw"), noise(1, 5 << 20)).unwrap();
    overwrite(&web.join("disk.raw"), 200 << 20, b"in another page");
    fs::write(web.join("vm.conf"), "a secret word\n".repeat(100_000)).unwrap();
    fs::hard_link(web.join("vm.conf"), web.join("again.conf")).unwrap();
    symlink("disk.raw", web.join("current")).unwrap();
    wrong_input_is_refused(&operator, &bucket);

    let first = operator.json("run offsite vms/web");
    assert!(first[0]["added_bytes"].as_u64().unwrap() < (5 << 20) + (100 << 10), "{first}");
    assert!(
        !output(std::process::Command::new("grep").args(["-rqa", "secret word\\|disk.raw"]).arg(&bucket))
            .status
            .success()
    );
    operator.ok("schedule offsite vms/web --every 1s --keep 2");
    for round in 1..=3 {
        overwrite(&web.join("disk.raw"), round << 20, &noise(round + 1, 4096));
        if round == 2 {
            fs::File::options().write(true).open(web.join("disk.raw")).unwrap().set_len((3 << 20) + 77).unwrap();
            fs::rename(web.join("disk.raw"), web.join("system.raw")).unwrap();
            fs::write(web.join("disk.raw"), "another one").unwrap();
        }
        let mut made = json!([]);
        wait_until("a backup to be due", HEAL_PATIENCE, || {
            made = operator.json("run");
            made != json!([])
        });
        assert!(made[0]["added_bytes"].as_u64().unwrap() < 200 << 10, "{made}");
    }
    assert_eq!(operator.json("list offsite").as_array().unwrap().len(), 3, "two of the schedule, and the one by hand");
    let saved = tree(&web);
    trouble_shows_in_health(&typist, &operator, &bucket);

    let (mut node, far) = second_cluster(cluster.files());
    let rescuer = Operator::init(&far.0, &cluster.files().join("other-repositories"), bucket.to_str().unwrap());
    let far_mount = cluster.files().join("far-mnt");
    far.mount("vms", &far_mount);
    assert_eq!(rescuer.json("restore offsite vms/web")["live"], true);
    assert_eq!(tree(&far_mount.join("web")), saved);
    assert_eq!(
        rescuer.json("run offsite vms/web")[0]["added_bytes"],
        0,
        "the new cluster goes on from the restored backup"
    );

    fs::write(web.join("system.raw"), "spoilt").unwrap();
    operator.refused("restore offsite vms/web/system.raw", "another cluster");
    let listed = operator.json("list offsite");
    let [.., own, other] = &listed.as_array().unwrap()[..] else { panic!("{listed}") };
    assert_ne!(own["cluster"], other["cluster"]);
    let warning = operator.command("files offsite vms/web").output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&warning).contains(other["cluster"].as_str().unwrap()));
    let own = own["id"].as_str().unwrap();
    let one = operator.json(&format!("restore offsite vms/web/system.raw --backup {own}"));
    assert_eq!((&one["live"], &fs::read(web.join("system.raw")).unwrap()[..]), (&json!(false), &b"spoilt"[..]));
    typist.ok(&format!("snapshot roll-back vms {} --yes", one["snapshot"].as_str().unwrap()));
    assert_eq!(tree(&web).get(Path::new("system.raw")), saved.get(Path::new("system.raw")));
    operator.refused(&format!("restore offsite vms/web/nothing.raw --backup {own}"), "has no /web/nothing.raw");
    operator.refused("restore offsite vms", "weft backup list offsite");
    operator.refused(
        &format!("restore offsite vms/web --backup {own} --output {}.raw", bucket.display()),
        "name one image",
    );
    operator.refused("prune offsite --keep 1", "--yes");
    far.ok(&format!("unmount {}", far_mount.display()));
    end(&mut node);
}

fn wrong_input_is_refused(operator: &Operator, bucket: &Path) {
    let (file, settings) = (bucket.with_extension("txt"), operator.repositories.join("offsite.json"));
    let init = |location: &str| format!("init other {location} --passphrase-file {}", file.display());
    for (text, location, says) in [
        ("\n", bucket.to_str().unwrap(), "is empty"),
        ("wrong horse", bucket.to_str().unwrap(), "passphrase does not open"),
        ("word", "s3://bucket", "--endpoint"),
        ("word", "https://host/bucket", "s3://BUCKET"),
        (
            "word",
            &format!("s3://bucket --endpoint http://127.0.0.1:1 --keys-file {}", file.display()),
            "AWS_ACCESS_KEY_ID is missing",
        ),
    ] {
        fs::write(&file, text).unwrap();
        operator.refused(&init(location), says);
    }
    operator.refused("list other", "weft backup init other");
    operator.refused("run offsite vms/nothing", "has no /nothing");
    operator.refused("verify offsite --backup 1234", "no backup `1234`");
    assert_eq!(settings.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    fs::set_permissions(&settings, Permissions::from_mode(0o644)).unwrap();
    operator.fails("list offsite", "chmod 600");
    fs::set_permissions(&settings, Permissions::from_mode(0o600)).unwrap();
}

/// The disk of the repository is not mounted.
fn trouble_shows_in_health(typist: &Typist, operator: &Operator, bucket: &Path) {
    let away = bucket.with_extension("away");
    fs::rename(bucket, &away).unwrap();
    fs::create_dir(bucket).unwrap();
    wait_until("a backup to fail", HEAL_PATIENCE, || !output(&mut operator.command("run")).status.success());
    assert_eq!(fs::read_dir(bucket).unwrap().count(), 0);
    let health = said(&output(&mut typist.command("cluster health")));
    assert!(health.contains("backup of vms/web to offsite does not work: the last good backup is"), "{health}");
    operator.fails("status", "holds no repository");
    fs::rename(&away, bucket).unwrap();
    operator.ok("run");
    assert!(operator.json("status")[0]["age_seconds"].as_u64().unwrap() < 60);
    assert_eq!(typist.events("backup of /web works again"), 1);
}
