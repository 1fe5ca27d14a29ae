//! What a client's identity can and cannot know or do, and how root on a node administers beside one.

use serde_json::Value;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until, weft_on};
use weft_tests::isolation::Isolation;
use weft_tests::nodes::Nodes;
use weft_tests::program::{end, output, run, said, weft_binary};
use weft_tests::refusal::{fails, refused};

const ON_A_NODE: &str = "as root on a node";

/// Returns the directory of the new identity.
fn join(admin: &Path, directory: &Path, rights: &[&str]) -> PathBuf {
    let mut create = vec!["token", "create", "--role", "client", "--name", "hv"];
    create.extend(rights.iter().flat_map(|volume| ["--volume", volume]));
    let token = run(&mut weft_on(admin, &create));
    let _ = run(Command::new(weft_binary()).args(["client", "join", token.trim(), "--dir"]).arg(directory));
    directory.to_owned()
}

fn typed(identity: &Path, line: &str) -> Command {
    weft_on(identity, &Vec::from_iter(line.split(' ')))
}

fn json(command: &mut Command) -> Value {
    serde_json::from_str(&run(command)).unwrap()
}

fn is_unknown(shown: &Value, field: &str) -> bool {
    shown["unknown"].as_array().is_some_and(|fields| fields.contains(&field.into()))
}

/// A machine with its own `/etc` and `/var/lib`, where a node of the cluster is installed.
struct Server(PathBuf);

impl Server {
    fn of_node(cluster: &Cluster, node: u8) -> Self {
        Self::new(cluster.files().join(format!("server-{node}")), &cluster.data().join(format!("node-{node}")))
    }

    fn new(root: PathBuf, node: &Path) -> Self {
        for directory in ["etc", "lib", "bin", "mnt"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        symlink(node, root.join("lib/weft")).unwrap();
        symlink(weft_binary(), root.join("bin/weft")).unwrap();
        Self(root)
    }

    fn identity(&self) -> PathBuf {
        self.0.join("etc/weft")
    }

    fn types(&self, line: &str) -> Command {
        let script = format!("mount --bind lib /var/lib && mount --bind etc /etc && PATH=$PWD/bin:$PATH && {line}");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script]).current_dir(&self.0).env_remove("WEFT_CLUSTER");
        command
    }
}

#[test]
fn what_a_client_cannot_know_is_shown_as_unknown_and_each_refusal_says_what_to_type() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let _ = cluster.ok(&["volume", "create", "other", "--replica", "1", "--groups", "8"]);
    let _ = cluster.ok(&["image", "create", "vms/web.raw", "--size", "8MiB"]);
    let _ = cluster.ok(&["snapshot", "create", "vms", "kept", "--protect"]);
    cluster.wait_healthy();
    assert_eq!(cluster.json(&["cluster", "health"]).get("unknown"), None);
    for (name, rights) in [("all", &[][..]), ("one", &["vms"]), ("reader", &["vms:ro"])] {
        let client = join(cluster.data(), &cluster.files().join(name), rights);
        let says = |line: &str| said(&output(&mut typed(&client, line)));
        let health = run(&mut typed(&client, "cluster health"));
        assert!(health.starts_with("unknown") && health.contains("cannot tell which node may be rebooted"), "{health}");
        for (line, pointer, field) in [
            ("cluster health", "", "healthy"),
            ("cluster health", "", "may_reboot"),
            ("cluster status", "", "mounts"),
            ("cluster status", "", "features"),
            ("node list", "/0", "quarantine"),
            ("disk list", "/0", "encrypted"),
            ("disk list", "/0", "replicas"),
            ("volume info vms", "", "quota"),
            ("volume heal vms", "", "running"),
            ("image list vms", "/0", "host"),
            ("image info vms/web.raw", "", "host"),
        ] {
            let shown = json(typed(&client, line).arg("--json"));
            assert!(is_unknown(shown.pointer(pointer).unwrap(), field), "{name}: {line}: {shown}");
        }
        for line in ["cluster status", "node list", "disk list", "volume info vms", "image info vms/web.raw"] {
            let text = run(&mut typed(&client, line));
            let claims = ["no host", "level 0", "earlier release"];
            assert!(text.contains("unknown") && !claims.iter().any(|claim| text.contains(claim)), "{line}: {text}");
        }
        for line in ["volume list", "schedule list", "replicate status", "backup status", "ha list"] {
            assert!(says(line).contains("may be incomplete"), "{name}: {line}: {}", says(line));
        }
        for line in [
            "cluster recover --dry-run",
            "node status",
            "node maintenance on node-1",
            "volume scrub vms",
            "volume digest vms",
            "volume set vms --replica 2 --dry-run",
            "volume delete vms --dry-run",
            "gateway list",
            "client list",
            "lock list",
            "token list",
            "identity list",
            "events",
            "top --once",
        ] {
            fails(&mut typed(&client, line), &["administrator", ON_A_NODE]);
        }
        fails(&mut typed(&client, "snapshot unprotect vms kept"), &[ON_A_NODE]);
    }
    let (one, reader) = (cluster.files().join("one"), cluster.files().join("reader"));
    refused(&mut typed(&one, "volume info other"), &["that this client's identity may use"]);
    assert!(said(&output(&mut typed(&one, "image list other"))).contains(ON_A_NODE));
    fails(&mut typed(&reader, "snapshot create vms more"), &["only reading", ON_A_NODE]);
}

#[test]
fn root_on_a_node_administers_while_its_mounts_keep_the_rights_of_the_client() {
    let cluster = Cluster::start();
    let _ = cluster.ok(&["snapshot", "create", "vms", "kept", "--protect"]);
    let server = Server::of_node(&cluster, 2);
    let offers_reboot = |line: &str| said(&output(&mut server.types(line))).contains("any one of these");
    wait_until("a node without another identity to judge", HEAL_PATIENCE, || offers_reboot("weft cluster health"));
    refused(&mut server.types("weft image list vms"), &["run `weft cluster admin`"]);

    let client = join(cluster.data(), &server.identity(), &["vms:ro"]);
    for line in ["weft cluster health", "weft --cluster /etc/weft cluster health"] {
        wait_until(line, HEAL_PATIENCE, || offers_reboot(line));
    }
    let _ = run(&mut server.types("weft node maintenance on node-2 && weft node maintenance off node-2"));
    let _ = run(&mut server.types("weft identity renew"));
    let elsewhere = join(cluster.data(), &cluster.files().join("elsewhere"), &[]);
    fails(&mut server.types(&format!("weft --cluster {} token list", elsewhere.display())), &["without --cluster"]);
    fails(&mut server.types("weft snapshot unprotect vms kept"), &["run `weft cluster admin`"]);
    let mount_only_reads = || {
        let tries = "{ touch mnt/file; ls mnt/.snapshots; weft unmount mnt; }";
        let done = output(&mut server.types(&format!("weft mount vms mnt --log mount.log && {tries}")));
        assert!(done.status.success() && said(&done).contains("kept"), "{}", said(&done));
        assert!(!cluster.mount().join("file").exists(), "{}", said(&done));
    };
    mount_only_reads();

    let before = fs::read(client.join("credentials")).unwrap();
    assert!(run(&mut server.types("weft cluster admin")).contains("/etc/weft/admin; mounts and gateways keep"));
    assert_eq!(fs::read(client.join("credentials")).unwrap(), before);
    let _ = run(&mut server.types("weft snapshot unprotect vms kept && weft image create vms/new.raw --size 8MiB"));
    assert!(run(&mut server.types("weft cluster admin --json")).contains(r#""changed": false"#));
    mount_only_reads();

    // The node gets its new certificate while the command runs.
    let _ = run(&mut Server::of_node(&cluster, 3).types("weft cluster rotate-ca --yes && weft token list"));
}

#[test]
fn a_host_whose_node_was_removed_goes_on_with_its_client_identity() {
    let mut nodes = Nodes::start(Isolation::enter(), &[String::new(), String::new()]);
    let server = Server::new(nodes.files().join("server"), &nodes.files().join("box2"));
    join(&nodes.files().join("admin"), &server.identity(), &[]);
    let _ = run(&mut server.types("weft token list"));
    nodes.kill(2);
    nodes.insist(&["node", "remove", "box2", "--yes"]);
    let listed = output(&mut server.types("weft node list"));
    let text = said(&listed);
    assert!(listed.status.success() && text.contains("box1") && text.contains("using the client's identity"), "{text}");
    assert!(!output(&mut server.types("weft token list")).status.success());
}

#[test]
fn a_timer_that_cannot_freeze_leaves_the_snapshot_to_one_on_a_node() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let (files, server) = (cluster.files(), Server::of_node(&cluster, 1));
    let client = join(cluster.data(), &files.join("hv"), &[]);
    join(cluster.data(), &server.identity(), &[]);
    let _ = cluster.ok(&["volume", "create", "spare", "--replica", "1", "--groups", "8"]);
    let _ = cluster.ok(&["image", "create", "vms/web/disk.raw", "--size", "8MiB"]);
    let mut guest = Command::new("qemu-io");
    guest.args(["-f", "raw", "-c", "sleep 600000"]).arg(cluster.mount().join("web/disk.raw"));
    let mut guest = guest.stdin(Stdio::null()).spawn().unwrap();
    wait_until("the guest", HEAL_PATIENCE, || cluster.json(&["image", "info", "vms/web/disk.raw"])["host"].is_string());
    let (hook, calls) = (files.join("hook"), files.join("calls"));
    fs::write(&hook, format!("#!/bin/sh\necho $1 >> {}\n", calls.display())).unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(files.join("passphrase"), "a passphrase for this test").unwrap();
    let on_this_host = |mut command: Command| {
        command.env("WEFT_FREEZE_HOOK", &hook).env("WEFT_FREEZE_STATE", files.join("frozen"));
        let done = output(command.env("WEFT_REPOSITORIES", files.join("repositories")).current_dir(&server.0));
        assert!(done.status.success(), "{}", said(&done));
        said(&done)
    };
    let (admin, at) = (cluster.data().join("admin"), files.display());
    on_this_host(typed(&admin, &format!("backup init offsite {at}/bucket --passphrase-file {at}/passphrase")));
    let freezes = || fs::read_to_string(&calls).unwrap_or_default().matches("freeze").count();
    let to_spare = format!("replicate add vms/web --to {} --to-volume spare", admin.display());
    for (before, (setting, timer)) in [
        ("schedule set vms/web --keep 2", "schedule run"),
        (to_spare.as_str(), "replicate run"),
        ("backup schedule offsite vms/web --keep 7d", "backup run"),
    ]
    .into_iter()
    .enumerate()
    {
        on_this_host(typed(&admin, &format!("{setting} --every 40000d --freeze")));
        let snapshots = cluster.ok(&["snapshot", "list", "vms"]).lines().count();
        assert!(on_this_host(typed(&client, timer)).contains("is left to the timer of a node"), "{timer}");
        assert_eq!((cluster.ok(&["snapshot", "list", "vms"]).lines().count(), freezes()), (snapshots, before));
        // As its unit types it.
        on_this_host(server.types(&format!("weft --cluster /etc/weft {timer}")));
        assert_eq!(freezes(), before + 1, "{timer}");
    }

    on_this_host(typed(&admin, "schedule set vms --every 4s --keep 2 --freeze"));
    wait_until("a client that is alone to take the snapshot", HEAL_PATIENCE, || {
        on_this_host(typed(&client, "schedule run")).contains("vms: took")
    });
    let health = said(&output(&mut cluster.weft(&["cluster", "health"])));
    assert!(health.contains("only crash-consistent") && health.contains(ON_A_NODE), "{health}");
    end(&mut guest);
}
