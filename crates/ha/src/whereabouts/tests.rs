//! A guest changes its disks, and its host is lost before or after an agent has recorded that.

use super::*;
use crate::admission::{Arrival, Offer, admit};
use crate::definition::Definition;
use crate::drives::tests::{disk, domain};
use crate::model::{mount_at, must};
use crate::record::{Holder, Host, Lives};
use weft_proto::control::SessionLife;
use weft_proto::pins::WriteLock::{Kept, Released};
use weft_types::RequestNumber;

type Checked = Result<(), String>;

fn holder(number: u64) -> Holder {
    Holder { host: format!("hv{number}"), session: SessionId(number) }
}

pub fn live(disks: &[String]) -> Live {
    let mounts = [mount_at("/mnt"), mount_at("/ssd")];
    Definition::parse(&domain(disks)).unwrap().live(&mounts[0], &mounts)
}

/// As the hook gets a qcow2 disk when its guest has ended: without a block job, and with only the first of its backing files, if any.
/// libvirt lists none that it has found in a header, and does not end the chain.
pub fn ended_disk(device: &str, listed: &[&str]) -> String {
    disk(device, listed, "").replace("<backingStore/>", "").replace("type='raw'", "type='qcow2'")
}

/// The disks of [`usual`] in that XML.
fn usual_at_end() -> [String; 2] {
    [ended_disk("vda", &["top"]), disk("vdb", &["data"], "").replace("<backingStore/>", "")]
}

fn with_mirror(device: &str, file: &str) -> String {
    let mirror = "<mirror type='file' job='copy' ready='yes'><source file='/mnt/copy'/></mirror>";
    disk(device, &[file], mirror)
}

fn usual() -> [String; 2] {
    [disk("vda", &["top", "base"], ""), disk("vdb", &["data"], "")]
}

fn running() -> Vm {
    let vm = Vm { last_host: Some("hv1".to_owned()), ..Vm::new(Vec::new()).adopted_by(&holder(1)) };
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
            let last: Vec<String> = disks.iter().map(|disk| disk.replace("<backingStore/>", "")).collect();
            must(
                !can_start(&ended(&before, &live(&last), Ending::PoweredOff)),
                "it does so after an end that no agent saw",
            )?;
            must(can_start(&seen(&moved, &live(&usual()))), "it stays held back")?;
        }
    }
    let scratch = seen(&running(), &live(&[disk("vda", &["new"], ""), data, disk("vdc", &["/srv/tmp"], "")]));
    must(can_start(&scratch) && scratch.disks == ["data", "new"] && scratch.uncovered.is_some(), "a local scratch disk")
}

pub fn a_change_that_no_agent_has_recorded_is_doubted() -> Checked {
    let doubt = |vm: &Vm, locks: &[(&str, u64, WriteLock)]| {
        let lock_of = |path: &str, session: SessionId| locks.iter().find(|it| (it.0, it.1) == (path, session.0));
        doubt_after_loss(vm, |path, session| lock_of(path, session).map(|it| it.2), None).is_some()
    };
    let (vm, kept) = (running(), [("top", 1, Kept), ("data", 1, Kept), ("base", 1, Released)]);
    must(!doubt(&vm, &kept) && !doubt(&vm, &[("top", 2, Released)]), "a plain loss is doubted")?;
    must(doubt(&vm, &[("top", 1, Kept), ("data", 1, Released)]), "a pivot, a snapshot or a detach")?;
    must(doubt(&vm, &[("top", 1, Kept), ("data", 1, Kept), ("base", 1, Kept)]), "a commit")?;
    must(doubt(&seen(&vm, &live(&[usual()[0].clone(), with_mirror("vdb", "data")])), &kept), "a copy")?;

    let released = [("top", 1, Released), ("data", 1, Released)];
    let at_rest = ended(&vm.clone().with_doubt(Some("lost".to_owned())), &live(&usual_at_end()), Ending::Abrupt);
    must(can_start(&at_rest) && !doubt(&at_rest, &released), "an orderly end is doubted")?;
    must(!doubt(&Vm { layout: None, ..vm.clone() }, &released), "the end under an earlier release is doubted")?;
    let migrating = Vm { target: Some(holder(2)), ..vm };
    must(!doubt(&migrating, &released), "a migration is doubted")?;
    must(doubt(&migrating, &[("top", 1, Released), ("top", 2, Released)]), "a change on the destination")
}

pub fn a_crash_during_a_copy_is_doubted() -> Checked {
    let copying = seen(&running(), &live(&[usual()[0].clone(), with_mirror("vdb", "data")]));
    let after = |last: &[String], ending| can_start(&ended(&copying, &live(last), ending));
    must(!after(&usual_at_end(), Ending::Abrupt), "it may have pivoted")?;
    must(after(&usual_at_end(), Ending::PoweredOff), "a shutdown is doubted")?;
    let pivoted = [usual_at_end()[0].clone(), usual_at_end()[1].replace("data", "copy")];
    must(after(&pivoted, Ending::Abrupt), "a pivot that libvirt has finished is doubted")
}

pub fn a_guest_that_ends_keeps_its_backing_files() -> Checked {
    for (before, listed, after) in [
        (&["top", "base"][..], &["top"][..], &["top", "base"][..]),
        (&["top", "mid", "/srv/base"], &["top"], &["top", "mid", "/srv/base"]),
        (&["top", "/ssd/base"], &["top"], &["top", "/ssd/base"]),
        (&["night", "top", "base"], &["night", "top"], &["night", "top", "base"]),
        // No agent has seen this snapshot, or this commit.
        (&["top", "base"], &["night", "top"], &["night", "top", "base"]),
        (&["night", "top", "base"], &["top"], &["top", "base"]),
    ] {
        let [before, after] = [before, after].map(|chain| seen(&running(), &live(&[disk("vda", chain, "")])));
        let next = ended(&before, &live(&[ended_disk("vda", listed)]), Ending::Abrupt);
        let files = |vm: &Vm| (vm.layout.clone(), vm.footprint.bases.clone(), vm.local_bases.clone());
        must(files(&next) == files(&after) && can_start(&next), &format!("{listed:?}: {next:?}"))?;
        let defined = live(&[ended_disk("vda", listed)]).layout;
        must(defined.conforms_to(next.layout.as_ref().unwrap()), "its last host defines it with other disks")?;
    }
    Ok(())
}

pub fn only_a_lock_that_no_agent_has_seen_is_doubted() -> Checked {
    let [disk, backup, target] = [1, 2, 3].map(InodeNumber);
    let history = [disk, backup, target].map(|inode| TakenLock { inode, request: RequestNumber(inode.0) });
    let seen_up_to = |vm: &Vm, request, disks: &[String]| {
        let known_locks = Some(KnownLocks { session: SessionId(1), up_to: Some(RequestNumber(request)) });
        seen(vm, &Live { known_locks, ..live(disks) })
    };
    let unknown = |vm: &Vm, locks: usize| unknown_image(vm, SessionId(1), &history[..locks], &[disk]);
    let vm = seen_up_to(&running(), 2, &usual());
    must(unknown(&vm, 2).is_none(), "a backup is doubted")?;
    must(unknown(&vm, 3) == Some(target), "a pivot before QEMU has released the old file")?;
    must(doubt_after_loss(&vm, |_, _| None, Some(target)).is_some(), "it starts all the same")?;
    let copying = seen_up_to(&vm, 3, &[usual()[0].clone(), with_mirror("vdb", "data")]);
    must(unknown(&copying, 3) == Some(target), "the target of a job that goes on is known")?;
    must(unknown(&seen_up_to(&copying, 3, &usual()), 3).is_none(), "a job that was aborted is doubted")?;
    must(unknown(&running(), 3).is_none(), "a guest under an agent of an earlier release is doubted")?;
    let migrated = |locks: usize| unknown_image(&vm, SessionId(2), &history[..locks], &[disk]);
    must(migrated(1).is_none() && migrated(2) == Some(backup), "the numbers of another session count")
}

pub fn only_the_last_host_starts_it_with_more_or_fewer_disks() -> Checked {
    let ([system, data], vm) = (usual(), running().released());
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
