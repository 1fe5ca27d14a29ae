//! A guest changes its disks, and its host is lost before or after an agent has recorded that.

use super::*;
use crate::admission::{Arrival, Offer, admit};
use crate::definition::Definition;
use crate::drives::tests::{disk, domain};
use crate::model::{mount_at, must};
use crate::record::{Holder, Host, Lives};
use weft_proto::control::SessionLife;
use weft_proto::pins::WriteLock::{Kept, Released};

type Checked = Result<(), String>;

fn holder(number: u64) -> Holder {
    Holder { host: format!("hv{number}"), session: SessionId(number) }
}

fn live(disks: &[String]) -> Live {
    let mounts = [mount_at("/mnt"), mount_at("/ssd")];
    Definition::parse(&domain(disks)).unwrap().live(&mounts[0], &mounts)
}

fn usual() -> [String; 2] {
    [disk("vda", &["top", "base"], ""), disk("vdb", &["data"], "")]
}

fn running() -> Vm {
    let vm = Vm { has_started: true, last_host: Some("hv1".to_owned()), ..Vm::new(Vec::new()).claimed_by(&holder(1)) };
    seen(&vm, &live(&usual()))
}

/// With the recorded disks, by an agent or by hand.
fn can_start(vm: &Vm) -> bool {
    let lives = Lives::new([SessionLife { session: SessionId(2), struck: false, silent_ms: None, restarts: None }]);
    let host = Host { agent: SessionId(2), vms: [("web".to_owned(), None)].into(), ..Host::default() };
    let offer = Offer { disks: &vm.disks, ..Offer::default() };
    !crate::standbys::in_line("web", vm, &[("hv2".to_owned(), host)].into(), &lives).is_empty()
        || admit("web", vm, (&holder(2), offer), &lives, Arrival::Start).is_ok()
}

pub fn a_disk_outside_the_volume_holds_the_vm_back_until_it_returns() -> Checked {
    let [system, data] = usual();
    for disks in [
        vec![disk("vda", &["/srv/top"], ""), data.clone()],
        vec![system.clone(), disk("vdb", &["/ssd/data"], "")],
        vec![disk("vda", &["/ssd/top"], ""), disk("vdb", &["/ssd/data"], "")],
        vec![disk("vda", &["/srv/night", "top", "base"], ""), data.clone()],
    ] {
        for before in [running(), Vm { layout: None, ..running() }] {
            let moved = seen(&before, &live(&disks));
            must(!can_start(&moved) && seen(&moved, &live(&disks)) == moved, "it starts from the old file")?;
            must(!can_start(&ended(&before, &live(&disks))), "it does so after an end that no agent saw")?;
            must(can_start(&seen(&moved, &live(&usual()))), "it stays held back")?;
        }
    }
    let scratch = seen(&running(), &live(&[disk("vda", &["new"], ""), data, disk("vdc", &["/srv/tmp"], "")]));
    must(can_start(&scratch) && scratch.disks == ["data", "new"] && scratch.uncovered.is_some(), "a local scratch disk")
}

pub fn a_change_that_no_agent_has_recorded_is_doubted() -> Checked {
    let doubt = |vm: &Vm, locks: &[(&str, u64, WriteLock)]| {
        let lock_of = |path: &str, session: SessionId| locks.iter().find(|it| (it.0, it.1) == (path, session.0));
        doubt_after_loss(vm, |path, session| lock_of(path, session).map(|it| it.2)).is_some()
    };
    let (vm, kept) = (running(), [("top", 1, Kept), ("data", 1, Kept), ("base", 1, Released)]);
    must(!doubt(&vm, &kept) && !doubt(&vm, &[("top", 2, Released)]), "a plain loss is doubted")?;
    must(doubt(&vm, &[("top", 1, Kept), ("data", 1, Released)]), "a pivot, a snapshot or a detach")?;
    must(doubt(&vm, &[("top", 1, Kept), ("data", 1, Kept), ("base", 1, Kept)]), "a commit")?;
    let with_mirror = |ready: &str| live(&[usual()[0].clone(), disk("vdb", &["data"], &format!("<mirror {ready}/>"))]);
    must(doubt(&seen(&vm, &with_mirror("")), &kept), "a copy")?;
    must(can_start(&ended(&vm, &with_mirror("ready='yes'"))), "a crash during a copy")?;
    must(!can_start(&ended(&vm, &with_mirror("ready='pivot'"))), "a crash during the pivot")?;

    let released = [("top", 1, Released), ("data", 1, Released)];
    let at_rest = ended(&Vm { doubt: Some("lost".to_owned()), ..vm.clone() }, &live(&usual()));
    must(can_start(&at_rest) && !doubt(&at_rest, &released), "an orderly end is doubted")?;
    must(!doubt(&Vm { layout: None, ..vm.clone() }, &released), "the end under an earlier release is doubted")?;
    let migrating = Vm { target: Some(holder(2)), ..vm };
    must(!doubt(&migrating, &released), "a migration is doubted")?;
    must(doubt(&migrating, &[("top", 1, Released), ("top", 2, Released)]), "a change on the destination")
}

pub fn only_the_last_host_starts_it_with_more_or_fewer_disks() -> Checked {
    let ([system, data], vm) = (usual(), Vm { owner: None, ..running() });
    let admits = |disks: &[String]| {
        let layout = live(disks).layout;
        let offer = Offer { disks: &layout.disks(), layout: Some(&layout), ..Offer::default() };
        let next = |host| admit("web", &vm, (&holder(host), offer), &Lives::default(), Arrival::Start);
        [1, 2].map(|host| next(host).is_ok_and(|next| next.disks == layout.disks()))
    };
    must(admits(std::slice::from_ref(&system)) == [true, false], "a disk that was attached only to the guest")?;
    must(admits(&[system.clone(), data.clone(), disk("vdc", &["new"], "")]) == [true, false], "a new disk")?;
    must(admits(&[disk("vda", &["old"], ""), data.clone()]) == [false; 2], "the file before a pivot")?;
    must(admits(&[data, disk("vdc", &["base"], "")]) == [false; 2], "a backing file")
}
