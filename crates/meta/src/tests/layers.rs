//! What becomes of layers. `mutants` runs the scenarios, with their planted bugs and without.

use super::snapshots::{ROOT, Shop, VOLUME, resize};
use super::world::{PG, disk};
use super::{Outcome, must};
use crate::records::ReclaimWhat;
use crate::{Command, layers, read};
use weft_proto::control::SetChange;
use weft_proto::namespace::{Mutation, NamespaceReply, Query};
use weft_types::{KnownAfter, Reach, TidyWay};

impl Shop {
    /// As the leader and the groups do it, until nothing is left.
    pub fn do_the_work(&mut self) {
        loop {
            self.w.run(Command::ForgetLayers { volume: VOLUME });
            let Some(item) = read::facts(&self.w.view).unwrap().reclaims.pop() else { return };
            let done = Command::ReclaimDone { volume: VOLUME, object: item.object, generation: item.generation() };
            if self.w.apply(done).batch.is_empty() {
                return;
            }
        }
    }

    fn tidyings(&self) -> Vec<TidyWay> {
        let items = read::facts(&self.w.view).unwrap().reclaims.into_iter();
        items
            .filter_map(|item| if let ReclaimWhat::Tidy { tidying, .. } = item.what { Some(tidying.way) } else { None })
            .collect()
    }

    /// Of each layer below the disk.
    fn reaches(&self) -> Vec<Reach> {
        layers::lineage(&self.w.view, VOLUME, self.w.record(self.disk).object)
            .unwrap()
            .0
            .iter()
            .map(|below| below.reach)
            .collect()
    }

    fn write(&mut self) {
        self.w.open(self.admin, self.disk, true).unwrap();
        self.ask(Mutation::Close { inode: self.disk }).unwrap();
    }

    fn with_two_of_three_deleted() -> Self {
        let mut shop = Self::new();
        ["a", "b", "c"].into_iter().for_each(|name| shop.take(name).unwrap());
        ["a", "b"].into_iter().for_each(|name| shop.delete(name).unwrap());
        shop
    }
}

pub(super) fn what_a_cut_has_hidden_stays_hidden() -> Outcome {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    for size_bytes in [10, 2000] {
        shop.ask(resize(shop.disk, size_bytes)).unwrap();
        shop.do_the_work();
    }
    shop.take("b").unwrap();
    must!(shop.reaches() == [Reach::All, Reach::Bytes(10)], "{:?}", shop.reaches());
    shop.delete("a").unwrap();
    must!(shop.tidyings() == [TidyWay::Prune(Reach::Bytes(10))], "{:?}", shop.tidyings());
    Ok(())
}

pub(super) fn a_layer_stays_for_its_clones_and_goes_with_the_last() -> Outcome {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    shop.clone_disk("clone");
    shop.write();
    shop.delete("a").unwrap();
    must!(shop.tidyings().is_empty(), "the clone loses what the disk has overwritten");
    shop.ask(resize(shop.disk, 0)).unwrap();
    shop.ask(Mutation::Unlink { parent: ROOT, name: "clone".into() }).unwrap();
    shop.do_the_work();
    must!(shop.w.view.pairs().all(|(key, _)| !b"YUFOQG".contains(&key[0])), "a layer is left");
    Ok(())
}

pub(super) fn neighbouring_folds_take_turns() -> Outcome {
    let mut shop = Shop::with_two_of_three_deleted();
    must!(shop.tidyings() == [TidyWay::Prune(Reach::All), TidyWay::Fold], "{:?}", shop.tidyings());
    shop.do_the_work();
    must!(shop.reaches().len() == 2, "{:?}", shop.reaches());
    Ok(())
}

pub(super) fn a_folded_layer_stays_while_a_replica_is_stale() -> Outcome {
    let mut shop = Shop::with_two_of_three_deleted();
    let (leader, backups) = (shop.w.leader_node(), shop.w.backups());
    shop.w.change(SetChange::Remove { disk: disk(backups[0]) });
    shop.do_the_work();
    must!(shop.reaches().len() == 3, "a layer is forgotten whose blocks a replica has");
    for node in [leader, backups[1]] {
        shop.w.kill(node);
    }
    shop.w.run(Command::ForceStale { pg: PG, disk: disk(backups[0]), loss_generation: shop.w.pg().loss_generation });
    must!(shop.tidyings() == [TidyWay::Fold], "the forced replica does not get the fold");
    let snapshots = shop.w.query(Query::Snapshots { after: String::new() });
    must!(matches!(snapshots, Ok(NamespaceReply::Snapshots(all)) if all[0].doubtful), "the snapshot is believed");
    let (mut known, mut after) = (0, Some(KnownAfter::START));
    while let Some(place) = after {
        let (page, next) = read::known_contents(&shop.w.view, VOLUME, place, 1).unwrap();
        (known, after) = (known + page.len(), next);
    }
    must!(known == 4, "the forced replica hears of {known} objects, and deletes the others");
    Ok(())
}

pub(super) fn a_template_gets_no_deeper_by_its_clones() -> Outcome {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    shop.delete("a").unwrap();
    must!(shop.tidyings().is_empty(), "a prune that comes late would take blocks from a clone");
    (0..200).for_each(|number| shop.clone_disk(&number.to_string()));
    must!(shop.reaches().len() == 1, "{} layers", shop.reaches().len());
    shop.write();
    shop.clone_disk("after");
    must!(shop.reaches().len() == 2, "a clone lacks what was written");
    Ok(())
}

#[test]
fn a_deleted_snapshot_stays_whole_for_its_reader_and_is_pruned_again_and_again_afterwards() {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    shop.write();
    let inode = shop.find(".snapshots/a/vm/disk").unwrap();
    shop.w.open(shop.admin, inode, false).unwrap();
    shop.delete("a").unwrap();
    assert_eq!(shop.tidyings(), []);
    shop.ask(Mutation::Close { inode }).unwrap();
    for _ in 0..3 {
        assert_eq!(shop.tidyings(), [TidyWay::Prune(Reach::All)]);
        shop.do_the_work();
        shop.w.run(Command::PruneAgain);
    }
}

#[test]
fn months_of_hourly_snapshots_keep_a_file_shallow() {
    let mut shop = Shop::new();
    let lives_hours = |hour: u32| match hour {
        _ if hour.is_multiple_of(168) => 672,
        _ if hour.is_multiple_of(24) => 168,
        _ => 24,
    };
    for hour in 0..2000 {
        shop.take(&hour.to_string()).unwrap();
        (0..hour).filter(|old| old + lives_hours(*old) == hour).for_each(|old| shop.delete(&old.to_string()).unwrap());
        shop.do_the_work();
        assert!(shop.reaches().len() <= 24 + 2 * (7 + 4), "{} layers in hour {hour}", shop.reaches().len());
    }
}
