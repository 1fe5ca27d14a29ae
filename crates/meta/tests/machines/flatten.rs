//! Flattening, and files at the limit of layers. `mutants` runs the scenarios, with their planted bugs and without.

use super::pins::unlink;
use super::served::upgraded;
use super::snapshots::{ROOT, Shop, VOLUME, resize, snapshot};
use super::world::{PG, disk};
use super::{Outcome, must};
use weft_meta::view::View as _;
use weft_meta::{Command, layers, read, upkeep};
use weft_proto::control::SetChange;
use weft_proto::namespace::{Mutation, NamespaceReply, NewInode};
use weft_proto::snapshots::{NewName, SealInto, SnapshotChange};
use weft_proto::upkeep::Limit;
use weft_types::limits::MAX_LAYERS;
use weft_types::{Below, ErrorKind, InodeNumber, Reach};

impl Shop {
    pub fn write_to(&mut self, inode: InodeNumber) {
        self.w.open(self.admin, inode, true).and_then(|_| self.ask(Mutation::Close { inode })).unwrap();
    }

    pub fn patch_and_clone(&mut self, weeks: std::ops::Range<usize>) {
        for week in weeks {
            self.write_to(self.disk);
            self.clone_disk(&format!("vm{week}"));
        }
    }

    fn lineage(&self, file: InodeNumber) -> Vec<Below> {
        layers::lineage(&self.w.view, VOLUME, self.w.record(file).object).unwrap().0
    }

    pub fn seal(&mut self, into: SealInto) -> Result<(), ErrorKind> {
        self.hold("vm/disk", into).and_then(|hold| self.change(SnapshotChange::Seal { hold }))
    }

    /// Returns the copy, which has been written.
    pub fn begin_flatten(&mut self) -> InodeNumber {
        let [view, flat] = ["view", "flat"].map(|name| NewName { parent: ROOT, name: name.into() });
        self.seal(SealInto::BeginFlatten { view, flat }).unwrap();
        let flat = self.find("flat").unwrap();
        self.write_to(flat);
        flat
    }

    fn finish_flatten(&mut self, flat: InodeNumber) -> Result<(), ErrorKind> {
        self.seal(SealInto::FinishFlatten { flat })?;
        self.ask(unlink(ROOT, "view")).and(self.ask(unlink(ROOT, "flat")))?;
        self.do_the_work();
        Ok(())
    }

    fn warned_depth(&self) -> Option<u64> {
        let near = upkeep::read(&self.w.view, self.now()).unwrap().near_limits;
        near.iter().find(|near| near.limit == Limit::Layers && near.of == "/vm/disk").map(|near| near.used)
    }
}

pub(super) fn a_template_is_patched_cloned_and_flattened_without_end() -> Outcome {
    let mut shop = upgraded();
    for round in 0..3 {
        shop.patch_and_clone(round * 5..round * 5 + 5);
        let clone = shop.find(&format!("vm{}", round * 5 + 4)).unwrap();
        let (before, flat) = (shop.lineage(clone), shop.begin_flatten());
        let (copy, size_bytes) = (shop.w.record(flat).object, 900 - round as u64);
        shop.ask(resize(shop.disk, size_bytes)).unwrap();
        shop.ask(Mutation::FinishTruncate { inode: shop.disk, generation: shop.w.record(shop.disk).generation })
            .unwrap();
        shop.seal(SealInto::FinishFlatten { flat }).unwrap();
        let lineage = shop.lineage(shop.disk);
        must!(lineage[1..] == [Below { layer: copy.layer(), reach: Reach::Bytes(size_bytes) }], "{lineage:?}");
        must!(shop.lineage(clone) == before, "a clone has changed");
        shop.ask(unlink(ROOT, "view")).and(shop.ask(unlink(ROOT, "flat"))).unwrap();
        shop.do_the_work();
        must!(shop.lineage(shop.disk).len() == 1, "{:?}", shop.lineage(shop.disk));
        let known = read::known_objects(&shop.w.view, VOLUME).unwrap();
        must!(known.contains(&copy.root()), "the layers below the copy are forgotten");
    }
    (0..15).for_each(|week| shop.ask(unlink(ROOT, &format!("vm{week}"))).unwrap());
    shop.do_the_work();
    let layers = shop.w.view.scan(b"Y", b"Z", usize::MAX).unwrap().len();
    must!(layers == 3, "{layers} layers, for the family's root, the copy and the file");
    shop.ask(unlink(shop.find("vm").unwrap(), "disk")).unwrap();
    shop.do_the_work();
    must!(shop.w.view.scan(b"Y", b"Z", 1).unwrap().is_empty(), "a layer outlives its files");
    Ok(())
}

pub(super) fn a_flattening_waits_for_readers_replicas_and_its_copy() -> Outcome {
    let mut shop = upgraded();
    shop.patch_and_clone(0..2);
    shop.take("before").unwrap();
    let flat = shop.begin_flatten();
    shop.take("meanwhile").unwrap();
    let [before, meanwhile] =
        ["before", "meanwhile"].map(|name| shop.find(&format!(".snapshots/{name}/vm/disk")).unwrap());
    shop.w.open(shop.admin, before, false).unwrap();
    let waits = |shop: &mut Shop| matches!(shop.finish_flatten(flat), Err(ErrorKind::Busy(_)));
    for (inode, why) in [(meanwhile, "a reader keeps the old lineage"), (flat, "the copy may still change")] {
        shop.w.open(shop.admin, inode, inode == flat).unwrap();
        must!(waits(&mut shop), "{why}");
        shop.ask(Mutation::Close { inode }).unwrap();
    }
    let backup = shop.w.backups()[0];
    shop.w.change(SetChange::Remove { disk: disk(backup) });
    must!(waits(&mut shop), "a stale replica lacks the copy");
    shop.w.do_the_work_of_primaries();
    must!(shop.finish_flatten(flat) == Ok(()) && shop.lineage(meanwhile).len() == 1, "it does not end");
    Ok(())
}

pub(super) fn a_flattening_ends_with_a_loss_or_with_the_contents_of_its_file() -> Outcome {
    for is_loss in [false, true] {
        let mut shop = upgraded();
        shop.patch_and_clone(0..2);
        let flat = shop.begin_flatten();
        if is_loss {
            let (leader, backups) = (shop.w.leader_node(), shop.w.backups());
            shop.w.change(SetChange::Remove { disk: disk(backups[0]) });
            [leader, backups[1]].into_iter().for_each(|node| _ = shop.w.kill(node));
            let loss_generation = shop.w.pg().loss_generation;
            shop.w.run(Command::ForceStale { pg: PG, disk: disk(backups[0]), loss_generation });
        } else {
            shop.ask(resize(shop.disk, 0)).unwrap();
        }
        let finished = shop.finish_flatten(flat);
        must!(matches!(finished, Err(ErrorKind::Invalid(_))), "{finished:?}");
    }
    Ok(())
}

pub(super) fn a_file_at_the_limit_is_left_out_and_can_be_flattened() -> Outcome {
    let mut shop = upgraded();
    shop.w.make(shop.admin, shop.find("vm").unwrap(), "other", NewInode::Regular).unwrap();
    shop.patch_and_clone(0..102);
    must!(shop.warned_depth().is_none(), "a warning below 80 %");
    shop.patch_and_clone(102..103);
    must!(shop.warned_depth() == Some(103), "no warning at 80 %");
    shop.patch_and_clone(103..MAX_LAYERS);
    must!(shop.take("whole").is_err_and(|why| why.to_string().contains("image flatten")), "no refusal");
    let SealInto::Snapshot(new) = snapshot("partial") else { unreachable!() };
    let hold = shop.hold("vm", SealInto::PartialSnapshot(new)).unwrap();
    let step = Mutation::Snapshots(SnapshotChange::SealInSteps { hold });
    while shop.w.mutate(shop.admin, step.clone()) == Ok(NamespaceReply::Done) {}
    let has = ["other", "disk"].map(|name| shop.find(&format!(".snapshots/partial/vm/{name}")).is_ok());
    must!(has == [true, false], "{has:?}");
    must!(shop.roll_back("partial", "vm").is_err() && shop.roll_back("partial", "vm/other").is_ok(), "rollbacks");
    let flat = shop.begin_flatten();
    must!(shop.finish_flatten(flat).is_ok() && shop.take("whole").is_ok(), "it stays at the limit");
    must!(shop.warned_depth().is_none(), "the warning stays");
    Ok(())
}
