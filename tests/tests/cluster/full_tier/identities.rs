//! Who may use which volumes, and who is shut out, with the commands that people type (decision 0042).

use std::fs::{self, OpenOptions};
use std::io::{Seek, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::program::{output, run, said, weft_binary};

/// A lease and a margin, on a busy machine.
const SHUT_OUT: Duration = Duration::from_secs(20);

const EPERM: i32 = 1;
const EACCES: i32 = 13;

struct Host {
    identity: PathBuf,
    files: PathBuf,
}

impl Host {
    fn join(cluster: &Cluster, name: &str, rights: &[&str]) -> Self {
        let (files, identity) = (cluster.files().to_owned(), cluster.files().join(name));
        let mut create = vec!["token", "create", "--role", "client", "--name", "hv"];
        create.extend(rights.iter().flat_map(|volume| ["--volume", volume]));
        let token = files.join("token");
        fs::write(&token, cluster.ok(&create)).unwrap();
        let mut join = Command::new(weft_binary());
        let _ = run(join.args(["client", "join", &format!("@{}", token.display()), "--dir"]).arg(&identity));
        Self { identity, files }
    }

    fn weft(&self, words: &[&str]) -> Command {
        let mut command = Command::new(weft_binary());
        command.arg("--cluster").arg(&self.identity).args(words);
        command
    }

    fn mount(&self, volume: &str) -> Result<PathBuf, String> {
        let place = self.files.join(format!("at-{volume}"));
        fs::create_dir_all(&place).unwrap();
        let output = output(self.weft(&["mount", volume]).arg(&place).arg("--log").arg(self.files.join("mount.log")));
        if output.status.success() { Ok(place) } else { Err(said(&output)) }
    }
}

fn unmount(place: &Path) {
    let _ = run(Command::new(weft_binary()).args(["unmount", "--force"]).arg(place));
}

/// On a machine whose token says so. This test is root.
fn root_is_nobody(cluster: &Cluster) {
    let refused = |result: std::io::Result<()>, errno: i32| {
        let error = result.expect_err("root may do it");
        assert_eq!(error.raw_os_error(), Some(errno), "{error}");
    };
    let (open, secret) = (cluster.mount().join("open"), cluster.mount().join("secret"));
    fs::create_dir(&open).unwrap();
    fs::set_permissions(&open, fs::Permissions::from_mode(0o1777)).unwrap();
    for file in [&secret, &open.join("of-root")] {
        fs::write(file, b"of root").unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let host =
        Host { files: cluster.files().join("squashed"), ..Host::join(cluster, "squashed", &["vms:root_squash"]) };
    let place = host.mount("vms").unwrap();
    refused(fs::read(place.join("secret")).map(drop), EACCES);
    refused(fs::write(place.join("secret"), b"x"), EACCES);
    refused(fs::write(place.join("new"), b"x"), EACCES);
    refused(fs::remove_file(place.join("secret")), EACCES);
    refused(fs::rename(place.join("secret"), place.join("open/mine")), EACCES);
    refused(fs::remove_file(place.join("open/of-root")), EPERM);
    refused(fs::set_permissions(place.join("secret"), fs::Permissions::from_mode(0o666)), EPERM);
    let mine = place.join("open/mine");
    fs::write(&mine, b"of nobody").unwrap();
    assert_eq!((fs::read(&mine).unwrap(), fs::metadata(&mine).unwrap().uid()), (b"of nobody".to_vec(), 65_534));
    refused(std::os::unix::fs::chown(&mine, Some(0), None), EPERM);
    fs::set_permissions(&mine, fs::Permissions::from_mode(0o600)).unwrap();
    fs::rename(&mine, place.join("open/still-mine")).unwrap();
    fs::remove_file(place.join("open/still-mine")).unwrap();
    unmount(&place);
    // Elsewhere root is root.
    assert_eq!(fs::read(&secret).unwrap(), b"of root");
}

#[test]
fn a_client_uses_what_its_token_names_until_it_is_shut_out() {
    let cluster = Cluster::start();
    for volume in ["iso", "db"] {
        let _ = cluster.ok(&["volume", "create", volume]);
    }
    let image = cluster.files().join("image.raw");
    fs::write(&image, [7; 8192]).unwrap();
    let _ = cluster.ok(&["image", "import", image.to_str().unwrap(), "iso/image.raw"]);

    let host = Host::join(&cluster, "hv", &["vms", "iso:ro"]);
    let [vms, iso] = ["vms", "iso"].map(|volume| host.mount(volume).unwrap());
    fs::write(vms.join("disk"), b"mine").unwrap();
    assert_eq!(fs::read(iso.join("image.raw")).unwrap(), [7; 8192]);
    assert_eq!(fs::write(iso.join("new"), b"x").unwrap_err().kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    let refused = host.mount("db").unwrap_err();
    assert!(refused.contains("client-hv is not for volume db"), "{refused}");
    let listed = run(&mut host.weft(&["volume", "list"]));
    assert!(listed.contains("vms") && listed.contains("iso") && !listed.contains("db"), "{listed}");
    let digest = said(&output(&mut host.weft(&["volume", "digest", "vms"])));
    assert!(digest.contains("refused") && !digest.contains("identical"), "{digest}");
    assert!(!output(&mut host.weft(&["volume", "delete", "iso", "--yes"])).status.success());

    root_is_nobody(&cluster);

    wait_until("the client to be listed", SHUT_OUT, || {
        let all = cluster.json(&["identity", "list"]);
        all.as_array().is_some_and(|all| {
            let has = |name| all.iter().any(|known| known["identity"] == name);
            has("client-hv") && has("admin-admin")
        })
    });
    // Whoever is shut out stays so, also with what it has open.
    let mut open = OpenOptions::new().read(true).write(true).open(vms.join("disk")).unwrap();
    assert!(
        !output(&mut cluster.weft(&["identity", "revoke", "admin", "--yes"])).status.success(),
        "one's own identity"
    );
    let _ = cluster.ok(&["identity", "revoke", "hv", "--yes"]);
    wait_until("the open file to fail", SHUT_OUT, || {
        open.rewind().unwrap();
        open.write_all(b"late").and_then(|()| open.sync_all()).is_err()
    });
    // From here on nothing lands.
    open.rewind().unwrap();
    assert!(open.write_all(b"gone").and_then(|()| open.sync_all()).is_err());
    drop(open);
    [vms, iso].iter().for_each(|place| unmount(place));
    let refused = host.mount("vms").unwrap_err();
    assert!(refused.contains("revoked") && refused.contains("join again with a new token"), "{refused}");
    assert_ne!(fs::read(cluster.mount().join("disk")).unwrap(), b"gone", "who is shut out has written");
    let events = cluster.json(&["events", "--max", "1000"]).to_string();
    assert!(events.contains("client-hv is revoked, by admin-admin"), "{events}");

    let again = Host::join(&cluster, "again", &[]);
    let vms = again.mount("vms").unwrap();
    fs::write(vms.join("disk"), b"back").unwrap();
    assert!(host.mount("iso").is_err(), "the old key is good again");

    // Another key, which the mount takes over.
    let keys = |cluster: &Cluster| {
        let all = cluster.json(&["identity", "list"]);
        let mine = all.as_array().into_iter().flatten().filter(|known| known["identity"] == "client-hv");
        mine.map(|known| known["key"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let old = keys(&cluster);
    let advice = run(&mut again.weft(&["identity", "renew"]));
    assert!(advice.contains(&format!("`weft identity revoke {}`", old[0])), "{advice}");
    let by_key = cluster.ok(&["identity", "revoke", &old[0], "--dry-run"]);
    assert!(by_key.contains(&format!("key {} of client-hv", old[0])), "{by_key}");
    wait_until("the mount to use its new key", SHUT_OUT, || {
        let log = fs::read_to_string(cluster.files().join("mount.log")).unwrap();
        log.contains("this machine has a new key")
    });
    assert_eq!(keys(&cluster).len(), 2);
    let _ = cluster.ok(&["identity", "revoke", "hv", "--key", &old[0], "--yes"]);
    fs::write(vms.join("disk"), b"with another key").unwrap();

    // Another certificate authority, while both mounts write. Whoever took a copy of a key before has nothing.
    let copy = cluster.files().join("copy");
    fs::create_dir(&copy).unwrap();
    for file in ["credentials", "cluster.json"] {
        fs::copy(again.identity.join(file), copy.join(file)).unwrap();
    }
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let write = |place: PathBuf| {
            let mut rounds = 0u32;
            while !done.load(Ordering::Relaxed) {
                fs::write(place.join(format!("round-{}", rounds % 8)), rounds.to_le_bytes()).unwrap();
                rounds += 1;
            }
            rounds
        };
        let writers = [&vms, cluster.mount()].map(|place| {
            let place = place.to_path_buf();
            scope.spawn(move || write(place))
        });
        let rotated = output(&mut cluster.weft(&["cluster", "rotate-ca", "--yes"]));
        done.store(true, Ordering::Relaxed);
        let rounds = writers.map(|writer| writer.join().expect("a mount met an error"));
        eprintln!("{rounds:?} files written meanwhile\n{}", said(&rotated));
        assert!(rotated.status.success());
    });
    let thief = Host { identity: copy, files: cluster.files().join("thief") };
    assert!(!output(&mut thief.weft(&["cluster", "status"])).status.success(), "a copy of the old key is good");
    let _ = run(&mut again.weft(&["volume", "list"]));
    let _ = cluster.ok(&["volume", "list"]);
    unmount(&vms);
}
