//! The commands of docs/RECOVERY.md, and the planned shutdown, on a cluster that the README's command has deployed.
//!
//! A command is run only if its section of the manual has it word for word.

use super::site::{PATIENCE, Site, package};
use weft_tests::cluster::wait_until;
use weft_tests::isolation::Isolation;
use weft_tests::machines::{Machine, boot};
use weft_tests::metrics::source;

const DEPLOY: &str = "cluster deploy node1 node2 node3 --package weft.deb --disk /srv/weft";
const RECOVER: &str = "weft cluster recover --dir /var/lib/weft --yes";
const START: &str = "systemctl start weft";

struct Section(String);

impl Section {
    fn of(page: &str, heading: &str) -> Self {
        eprintln!("== {heading}");
        let text = source(page);
        let (_, rest) = text.split_once(&format!("# {heading}\n")).expect(heading);
        Self(rest.split("\n##").next().unwrap().to_owned())
    }

    fn of_recovery(heading: &str) -> Self {
        Self::of("docs/RECOVERY.md", heading)
    }

    /// With the rig's names of machines and disks.
    fn command(&self, line: &str) -> String {
        assert!(["`", "\n"].iter().any(|end| self.0.contains(&format!("{line}{end}"))), "the manual lacks `{line}`");
        (1..=3).fold(line.replace("/srv/weft", "/srv/disk"), |line, n| {
            line.replace(&format!("node{n}"), &format!("box{n}"))
        })
    }

    fn run<'m>(&self, machines: impl IntoIterator<Item = &'m Machine>, line: &str) {
        for machine in machines {
            machine.types(&self.command(line));
        }
    }
}

#[test]
#[ignore = "installs Debian three times: `cargo xtask package --test`"]
fn the_manual_recovers_a_deployed_cluster() {
    let isolation = Isolation::enter();
    let mut site = Site::new(&isolation, 3);
    deploy(&site);
    site.machines[0]
        .types("mkdir /mnt/vms/web && head -c 20M /dev/urandom > /mnt/vms/web/disk.raw && sync /mnt/vms/web/disk.raw");
    for machine in &site.machines {
        machine.types("cp /mnt/vms/web/disk.raw expected");
    }
    let cases: [fn(&mut Site); 7] = [
        planned_shutdown,
        one_loses_metadata,
        most_lose_metadata,
        node_is_lost,
        most_voters_are_lost,
        site_is_lost,
        disk_fails,
    ];
    for case in cases {
        case(&mut site);
        eventually(&site.machines[0], "weft cluster health");
        for machine in &site.machines {
            eventually(machine, "mountpoint /mnt/vms");
            machine.types("cmp /mnt/vms/web/disk.raw expected && date >> /mnt/vms/log && sync /mnt/vms/log");
        }
    }
}

fn deploy(site: &Site) {
    let line = Section::of("README.md", "Three servers").command(DEPLOY).replace("weft.deb", &package("WEFT_PACKAGE"));
    site.weft(&format!("{line} --new-cluster --yes"));
}

fn eventually(machine: &Machine, line: &str) {
    wait_until(line, PATIENCE, || machine.succeeds(line));
}

/// They lose power, and return as bare servers with their former names.
fn reinstall(machines: &mut [Machine]) {
    machines.iter_mut().for_each(Machine::loses_power);
    for machine in &*machines {
        let script = "rm -rf var/lib/weft* etc/weft* var/cache/weft srv/disk/* && sed -i /weft/d etc/fstab";
        let _ =
            weft_tests::program::run(std::process::Command::new("sh").args(["-c", script]).current_dir(&machine.tree));
    }
    boot(machines);
    for machine in machines {
        machine.types("dpkg --purge weft");
    }
}

fn stop_everything(machines: &[Machine]) {
    let page = Section::of_recovery("Stopping everything");
    for line in ["systemctl stop weft-ha 'weft-gateway@*'", "weft unmount --force /mnt/vms", "systemctl stop weft"] {
        page.run(machines, line);
    }
}

fn finish_recovery(recovered: &Machine, hosts: &[Machine]) {
    let page = Section::of_recovery("After a metadata recovery");
    eventually(
        recovered,
        &format!("{} --json | tr -d ' \\n' | grep -F '\"unchecked\":[]'", page.command("weft cluster check")),
    );
    page.run(hosts, "systemctl restart /mnt/vms");
    page.run([recovered], "rm -rf /var/lib/weft/raft.former");
}

fn planned_shutdown(site: &mut Site) {
    let page = Section::of("docs/OPERATIONS.md", "Shutting down the whole cluster");
    page.run(&site.machines, "systemctl stop weft-ha 'weft-gateway@*' /mnt/vms");
    for machine in &mut site.machines {
        machine.shut_down();
    }
    boot(&mut site.machines);
}

fn one_loses_metadata(site: &mut Site) {
    let (page, node) = (Section::of_recovery("One node lost its metadata"), &site.machines[1]);
    page.run([node], "systemctl stop weft");
    node.types("rm -r /var/lib/weft/raft");
    assert!(node.types(&page.command(RECOVER)).contains(START));
    page.run([node], START);
}

fn most_lose_metadata(site: &mut Site) {
    let (first, others) = site.machines.split_first().unwrap();
    stop_everything(&site.machines);
    for machine in &site.machines[..2] {
        machine.types("rm -r /var/lib/weft/raft");
    }
    let page = Section::of_recovery("Most nodes lost their metadata");
    page.run(&site.machines, "ls --full-time /srv/weft/metadata.backup");
    page.run([first], "weft cluster recover --dir /var/lib/weft --backup /srv/weft/metadata.backup --yes");
    page.run(others, "rm -rf /var/lib/weft/raft");
    page.run([first], START);
    page.run(others, RECOVER);
    page.run(others, START);
    finish_recovery(first, &site.machines);
}

fn node_is_lost(site: &mut Site) {
    site.machines[1].types("echo 'four words at least' > p && weft backup init own /root/own --passphrase-file p");
    site.machines[1].types("weft backup schedule own vms/web --every 1d --at 02:30 --keep 7d");
    reinstall(&mut site.machines[1..2]);
    let (page, survivor) = (Section::of_recovery("A node is permanently lost"), &site.machines[0]);
    eventually(survivor, "weft cluster health | grep 'box2 is down'");
    let said = survivor.types(&(page.command("weft node remove node2 --yes") + " 2>&1"));
    assert!(said.contains("backups that were scheduled only on box2 no longer run"));
    page.run([survivor], "weft identity revoke admin-node2 --yes");
    survivor.types("weft cluster health 2>&1 | grep 'its schedule was lost'");
    survivor.types(&(page.command("weft backup remove") + " own vms/web --yes"));
    survivor.types(&(page.command("weft cluster deploy node2 --disk /srv/weft") + " --yes"));
    page.run([survivor], "weft volume heal vms --watch");
}

fn most_voters_are_lost(site: &mut Site) {
    let (lost, survivors) = site.machines.split_at_mut(2);
    reinstall(lost);
    stop_everything(survivors);
    let (page, survivor) = (Section::of_recovery("Most voters are permanently lost"), &survivors[0]);
    page.run([survivor], "weft cluster recover --dir /var/lib/weft --gone node1 --gone node2 --yes");
    page.run([survivor], START);
    eventually(survivor, "weft node list | grep 'box3.*live'");
    survivor.types(&(page.command("weft cluster deploy node1 node2 --disk /srv/weft") + " --yes"));
    finish_recovery(&site.machines[2], &site.machines);
}

fn site_is_lost(site: &mut Site) {
    let init = "weft backup init offsite /root/repository --passphrase-file passphrase";
    site.machines[0].types(&format!(
        "mkdir repository && echo 'four words at least' > passphrase && {init} && weft backup run offsite vms/web"
    ));
    reinstall(&mut site.machines);
    deploy(site);
    let (page, node) = (Section::of_recovery("The whole site is lost"), &site.machines[0]);
    assert!(node.types(init).contains(&page.command("opened the existing repository")));
    page.run([node], "weft backup list offsite");
    page.run([node], "weft backup restore offsite vms/web");
}

fn disk_fails(site: &mut Site) {
    let (page, node) = (Section::of_recovery("A disk failed"), &site.machines[2]);
    node.types("systemctl stop weft && rm -r /srv/disk/* && systemctl start weft");
    let missing = page.command("weft disk list") + " | grep MISSING";
    eventually(node, &missing);
    let row = node.types(&missing);
    let replace = page.command("weft disk replace DISK --with /srv/weft --yes");
    node.types(&replace.replace("DISK", row.split_whitespace().next().unwrap()));
    page.run([node], "weft volume heal vms --watch");
}
