//! A LUN stays one disk, whatever an administrator does to its file and its service.

use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::gateways::{Gateway, make_image, shell, wait_for_services, write_chap_secrets};
use weft_tests::program::{end, output, said};
use weft_tests::snapshots::{Typist, overwrite};

const AT: &str = "--listen 127.0.0.9 --allow 127.0.0.0/8";
const TARGET: &str = "iscsi://127.0.0.9/iqn.2026-12.weft.gateway:san";

/// The number and the identifier of the LUN that has this image.
fn lun_of(weft: &Typist, service: &str, path: &str) -> (u64, String) {
    let status: Value =
        serde_json::from_slice(&output(&mut weft.command(&format!("gateway status {service} --json"))).stdout).unwrap();
    let lun = status["luns"].as_array().unwrap().iter().find(|lun| lun["path"] == path).unwrap();
    (lun["lun"].as_u64().unwrap(), lun["id"].as_str().unwrap().to_owned())
}

fn ask(program: &str, options: &[&str], lun: u64) -> String {
    said(&output(Command::new("timeout").args(["60", program]).args(options).arg(format!("{TARGET}/{lun}"))))
}

fn wait_for_disk((number, id): &(u64, String)) {
    wait_until(&format!("LUN {number} to be {id}"), HEAL_PATIENCE, || {
        ask("iscsi-inq", &["-e", "1", "-c", "128"], *number).contains(id.trim_start_matches("naa."))
    });
}

fn is_refused_on_a_mount(cluster: &Cluster, line: &str) -> bool {
    said(&output(Command::new("sh").args(["-c", line]).current_dir(cluster.mount()))).contains("busy")
}

#[test]
fn a_lun_keeps_its_file_number_and_identifier() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    fs::create_dir(cluster.mount().join("luns")).unwrap();
    for name in ["first", "data", "new", "copy"] {
        make_image(&cluster, &format!("luns/{name}.raw"), 8 << 20);
    }
    weft.ok("snapshot create vms before-the-service");
    weft.ok(&format!("gateway create iscsi san vms/luns/first.raw vms/luns/data.raw {AT}"));
    let data = lun_of(&weft, "san", "luns/data.raw");

    // No gateway runs yet.
    for line in [
        "mv luns/copy.raw luns/data.raw",
        "rm luns/data.raw",
        "mv luns other",
        "cp luns/copy.raw luns/data.raw",
        "find . -type f -empty -delete",
        "mv .weft-gateways x",
    ] {
        assert!(is_refused_on_a_mount(&cluster, line), "{line}");
    }
    for line in [
        "image delete vms/luns/data.raw --yes",
        "image resize vms/luns/data.raw --size 1MiB --yes",
        "image rename vms/luns vms/other",
        "snapshot roll-back vms before-the-service --dry-run",
        "volume delete vms --dry-run",
        "gateway create iscsi second vms/luns/data.raw --listen 127.0.0.8 --allow 127.0.0.1",
    ] {
        weft.refused(line, "service san");
    }
    assert_eq!(weft.json("image info vms/luns/data.raw")["service"], "san");

    let _gateway = Gateway::start(&cluster, "gw", None);
    wait_for_disk(&data);
    weft.ok("gateway set san --remove vms/luns/first.raw");
    weft.ok("gateway set san --add vms/luns/new.raw");
    assert_eq!(lun_of(&weft, "san", "luns/new.raw").0, 2);

    weft.ok("gateway set san --remove vms/luns/data.raw");
    weft.ok("snapshot roll-back vms before-the-service luns/data.raw --yes");
    weft.ok("gateway set san --add vms/luns/data.raw");
    wait_for_disk(&data);

    it_keeps_its_mask_through_a_rollback_and_a_rename(&weft, &data);

    weft.ok("image clone vms/luns/data.raw vms/luns/clone.raw");
    weft.refused(&format!("gateway set san --add vms/luns/clone.raw --id {}", data.1), "multipath");
    assert!(
        said(&output(&mut weft.command("gateway set san --add vms/luns/clone.raw --lun 40"))).contains("is a copy of")
    );
    assert!(matches!(lun_of(&weft, "san", "luns/clone.raw"), (40, id) if id != data.1));

    write_chap_secrets(&cluster, "san");
    weft.ok("gateway set san --listen 127.0.0.10,127.0.0.9 --chap --read-only");
    weft.ok("gateway set san --no-chap --read-write");
    wait_for_disk(&data);

    it_outlives_its_service_and_its_site(&cluster, &weft, &data);
    for event in
        ["san is created", "without LUN 0", "CHAP true", "san is deleted", "san is imported", "serves the gateway"]
    {
        assert!(weft.events(event) > 0, "{event}");
    }
}

fn it_keeps_its_mask_through_a_rollback_and_a_rename(weft: &Typist, data: &(u64, String)) {
    weft.ok("snapshot create vms unmasked");
    weft.ok(&format!("gateway set san --mask {} --visible-to iqn.2026-12.test:one", data.0));
    weft.ok(&format!("gateway set san --remove {}", data.1));
    weft.ok("snapshot roll-back vms unmasked luns/data.raw --yes");
    weft.ok("image rename vms/luns/data.raw vms/luns/renamed.raw");
    assert!(weft.ok("gateway set san --add vms/luns/renamed.raw").contains("only for iqn.2026-12.test:one"));
    assert_eq!(lun_of(weft, "san", "luns/renamed.raw"), *data);
    weft.ok("gateway set san --remove vms/luns/renamed.raw");
    weft.ok("image rename vms/luns/renamed.raw vms/luns/data.raw");
    weft.ok("gateway set san --add vms/luns/data.raw --unmask vms/luns/data.raw");
    wait_for_disk(data);
}

#[test]
fn commands_at_once_and_an_import_give_no_disk_to_two_and_no_identifier_to_a_stranger() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_image(&cluster, "a.raw", 8 << 20);
    let create = |(name, last)| {
        let line = format!("gateway create iscsi {name} vms/a.raw --listen 127.0.0.{last} --allow 127.0.0.1");
        (name, weft.command(&line).spawn().unwrap())
    };
    let ended = [("one", 8), ("two", 9)]
        .map(create)
        .map(|(name, mut command)| command.wait().unwrap().success().then_some(name));
    let ([Some(name), None] | [None, Some(name)]) = ended else { panic!("{ended:?} were created") };

    let saved = cluster.files().join("services.json").display().to_string();
    std::fs::write(cluster.files().join("a.raw"), "a guest's data").unwrap();
    weft.refused(&format!("gateway export {}/a.raw", cluster.files().display()), "no earlier export");
    weft.ok(&format!("gateway export {saved}"));
    weft.ok(&format!("gateway export {saved}"));
    weft.ok(&format!("gateway delete {name} --yes"));
    weft.ok("image delete vms/a.raw --yes");
    weft.ok("image create vms/a.raw --size 8MiB");
    weft.refused(&format!("gateway import {saved}"), "has no record of being");
    let edited =
        fs::read_to_string(&saved).unwrap().replace(r#""initiators": []"#, r#""initiators": ["IQN.2026-12.TEST:A"]"#);
    fs::write(&saved, edited).unwrap();
    weft.ok(&format!("gateway import {saved} --even-if-unlabelled"));
    assert!(said(&output(&mut weft.command(&format!("gateway status {name}")))).contains("iqn.2026-12.test:a"));
}

fn it_outlives_its_service_and_its_site(cluster: &Cluster, weft: &Typist, data: &(u64, String)) {
    let [saved, stream] = ["services.json", "stream"].map(|name| cluster.files().join(name).display().to_string());
    weft.ok(&format!("gateway export {saved}"));
    assert_eq!(fs::metadata(&saved).unwrap().permissions().mode() & 0o077, 0);
    assert_eq!(weft.json(&format!("gateway import {saved}"))["unchanged"][0], "san");
    weft.ok("snapshot create vms sent");
    weft.ok("gateway delete san --yes");
    weft.ok(&format!("gateway create iscsi san vms/luns/copy.raw {AT}"));
    assert_eq!(lun_of(weft, "san", "luns/copy.raw").0, 3, "hosts of the deleted service reconnect to this one");
    weft.refused(&format!("gateway import {saved}"), "exists already");
    weft.ok("gateway delete san --yes");
    weft.ok(&format!("gateway import {saved}"));
    wait_for_disk(data);
    weft.ok("gateway delete san --yes");

    weft.ok("volume create site --groups 4");
    weft.ok(&format!("snapshot export vms sent {stream}"));
    weft.ok(&format!("snapshot import {stream} site"));
    weft.ok("snapshot roll-back site sent --yes");
    weft.ok(&format!("gateway create iscsi far site/luns/data.raw {AT}"));
    assert_eq!(lun_of(weft, "far", "luns/data.raw"), *data);
}

#[test]
fn a_service_of_the_last_release_keeps_its_luns_and_a_lun_that_a_vm_holds_is_only_not_ready() {
    const ID: &str = "naa.602574600102030405060708090a0b0c";
    const STORED: &str = r#"{"protocol":{"iscsi":{"target":"iqn.2026-12.weft.gateway:san","units":[{"lun":0,"path":"a.raw","id":[96,37,116,96,1,2,3,4,5,6,7,8,9,10,11,12]}],"initiators":[],"chap":false}},"endpoint":{"fixed":["127.0.0.9"]},"port":3260,"allow":["127.0.0.0/8"],"read_only":false}"#;
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_image(&cluster, "a.raw", 8 << 20);
    let mount = cluster.mount().display().to_string();
    shell(&format!(
        "cd {mount}; mkdir .weft-gateways; touch .weft-gateways/san; setfattr -n trusted.weft.service -v 0x{} .weft-gateways/san",
        STORED.bytes().map(|byte| format!("{byte:02x}")).collect::<String>()
    ));
    let mut vm =
        Command::new("qemu-io").args(["-f", "raw", &format!("{mount}/a.raw")]).stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the lock", HEAL_PATIENCE, || weft.json("image info vms/a.raw")["host"].is_string());
    let _gateway = Gateway::start(&cluster, "gw", None);
    wait_until("the trouble", HEAL_PATIENCE, || {
        said(&output(&mut weft.command("gateway status san"))).contains("LUN 0 is not served")
    });
    let answer = ask("iscsi-readcapacity16", &[], 0);
    assert!(answer.contains("NOT READY") || answer.contains("NOT_READY"), "{answer}");
    end(&mut vm);

    wait_for_services(&cluster, 0);
    wait_for_disk(&(0, ID.to_owned()));
    assert!(is_refused_on_a_mount(&cluster, "rm a.raw"));
    weft.ok("gateway set san --remove vms/a.raw");
    weft.ok("image rename vms/a.raw vms/b.raw");
    weft.ok("gateway set san --add vms/b.raw");
    assert_eq!(lun_of(&weft, "san", "b.raw"), (0, ID.to_owned()));
}

#[test]
fn a_snapshot_is_a_read_only_lun_that_only_the_backup_host_sees() {
    const BACKUP: &str = "iqn.2026-12.test:backup";
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_image(&cluster, "a.raw", 8 << 20);
    overwrite(&cluster.mount().join("a.raw"), 0, &[7; 4096]);
    weft.ok("snapshot create vms monday");
    overwrite(&cluster.mount().join("a.raw"), 0, &[8; 4096]);
    weft.ok(&format!("gateway create iscsi san vms/a.raw {AT}"));
    weft.refused("gateway set san --add vms/a.raw@monday", "vms/.snapshots/monday/a.raw");
    weft.ok(&format!("gateway set san --add vms/.snapshots/monday/a.raw --visible-to {BACKUP}"));
    let _gateway = Gateway::start(&cluster, "gw", None);
    wait_for_services(&cluster, 0);
    let snapshot = lun_of(&weft, "san", ".snapshots/monday/a.raw");
    assert_ne!(snapshot.1, lun_of(&weft, "san", "a.raw").1);
    assert!(ask("iscsi-readcapacity16", &[], snapshot.0).contains("NOT_SUPPORTED"));

    let lun = format!(
        "driver=iscsi,transport=tcp,portal=127.0.0.9,target=iqn.2026-12.weft.gateway:san,lun=1,initiator-name={BACKUP}"
    );
    let qemu_io = |options: &[&str]| {
        let mut command = Command::new("qemu-io");
        command.args(options).args(["--image-opts", &lun]);
        command
    };
    assert!(output(&mut qemu_io(&["-r", "-c", "read -P 7 0 4k"])).status.success());
    assert!(!output(&mut qemu_io(&["-c", "write 0 4k"])).status.success());
    let mut host = qemu_io(&["-r"]).stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the client to be listed", HEAL_PATIENCE, || {
        cluster.try_json(&["gateway", "clients", "san"]).is_some_and(|clients| clients[0]["initiator"] == BACKUP)
    });
    make_image(&cluster, "b.raw", 8 << 20);
    weft.refused("gateway set san --remove 0 --add vms/b.raw --lun 0", "may still have a.raw as LUN 0");
    weft.ok("gateway set san --remove 0 --add vms/b.raw --lun 0 --force");
    end(&mut host);

    weft.refused("snapshot delete vms monday --dry-run", "--remove vms/.snapshots/monday/a.raw");
    weft.ok("gateway set san --remove 1");
    assert!(weft.ok("gateway set san --add vms/.snapshots/monday/a.raw").contains(&format!("only for {BACKUP}")));
    weft.ok("gateway set san --unmask 1");
    wait_for_disk(&snapshot);
    weft.ok("gateway set san --remove vms/.snapshots/monday/a.raw");
    weft.ok("snapshot delete vms monday --yes");
}
