//! What becomes of layers. `mutants` runs the scenarios, with their planted bugs and without.

use super::snapshots::{ROOT, Shop, VOLUME, resize};
use super::world::{PG, disk};
use super::{Outcome, must};
use weft_meta::records::ReclaimWhat;
use weft_meta::replay;
use weft_meta::{Command, layers, read};
use weft_proto::control::SetChange;
use weft_proto::namespace::{Mutation, NamespaceReply, Query, Room, TimeChange};
use weft_types::{KnownAfter, ObjectId, Reach, TidyWay, Timestamp};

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

    /// [`Shop::new`] has the feature level of the first release with snapshots.
    fn upgraded() -> Self {
        let mut shop = Self::new();
        let known_by = shop.w.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
        shop.w.run(Command::UseFeatures { up_to: replay::BOUNDED_LAYERS, known_by });
        shop
    }

    fn cut_and_grow(&mut self, size_bytes: u64) {
        for size_bytes in [size_bytes, 1000] {
            self.ask(resize(self.disk, size_bytes)).unwrap();
            self.do_the_work();
        }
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

pub(super) fn a_lifted_layer_passes_its_cut_on() -> Outcome {
    let mut shop = Shop::upgraded();
    for (name, size_bytes) in [("a", 1000), ("b", 10), ("c", 500)] {
        shop.cut_and_grow(size_bytes);
        shop.take(name).unwrap();
    }
    shop.delete("b").unwrap();
    must!(matches!(shop.tidyings()[..], [TidyWay::Lift { reach_bytes: 500, .. }]), "{:?}", shop.tidyings());
    shop.do_the_work();
    must!(shop.reaches() == [Reach::All, Reach::Bytes(10)], "{:?}", shop.reaches());
    Ok(())
}

pub(super) fn a_layer_that_is_deleted_under_a_lift_is_deleted_again() -> Outcome {
    deleted_under_a_lift(|_| {})
}

pub(super) fn a_lift_that_ends_during_the_deletion_has_it_repeated() -> Outcome {
    deleted_under_a_lift(|shop| {
        let first = |shop: &Shop, is_lift: bool| {
            let mut items = read::facts(&shop.w.view).unwrap().reclaims.into_iter();
            let item = items.find(|item| matches!(item.what, ReclaimWhat::Tidy { .. }) == is_lift).unwrap();
            Command::ReclaimDone { volume: VOLUME, object: item.object, generation: item.generation() }
        };
        // First the layer above the one that the lift fills.
        shop.w.run(first(shop, false));
        shop.w.run(first(shop, true));
    })
}

fn deleted_under_a_lift(before_the_deletion_ends: fn(&mut Shop)) -> Outcome {
    let mut shop = Shop::upgraded();
    shop.take("a").unwrap();
    shop.cut_and_grow(10);
    let upper = shop.w.record(shop.disk).object;
    shop.take("b").unwrap();
    shop.delete("a").unwrap();
    shop.delete("b").unwrap();
    shop.ask(resize(shop.disk, 0)).unwrap();
    before_the_deletion_ends(&mut shop);
    let mut deleted = Vec::new();
    while let Some(item) = read::facts(&shop.w.view).unwrap().reclaims.first().copied() {
        deleted.push(item.object);
        shop.w.run(Command::ReclaimDone { volume: VOLUME, object: item.object, generation: item.generation() });
    }
    must!(deleted.ends_with(&[upper, upper.root(), upper]), "{deleted:?}");
    must!(shop.w.view.pairs().all(|(key, _)| !b"YUFOQG234".contains(&key[0])), "a record is left");
    Ok(())
}

pub(super) fn a_dead_node_leaves_a_bounded_number_of_layers() -> Outcome {
    let mut shop = Shop::upgraded();
    let (mut held_by_dead, mut deepest) = (Vec::new(), 0);
    for round in 0..2000 {
        if round == 1000 {
            let top = shop.w.record(shop.disk).object;
            let lineage = layers::lineage(&shop.w.view, VOLUME, top).unwrap().with_top(top);
            held_by_dead = lineage.0.iter().map(|below| top.in_layer(below.layer)).collect();
            shop.w.change(SetChange::Remove { disk: disk(shop.w.backups()[0]) });
        }
        // Shorter each time, longer each time, and not at all, in turns of several rounds.
        match round / 7 % 3 {
            0 => shop.cut_and_grow(900 - round % 7),
            1 => shop.cut_and_grow(100 + round % 7),
            _ => shop.write(),
        }
        shop.take(&round.to_string()).unwrap();
        round.checked_sub(2).into_iter().for_each(|old| shop.delete(&old.to_string()).unwrap());
        for item in read::facts(&shop.w.view).unwrap().reclaims {
            let lifts =
                matches!(item.what, ReclaimWhat::Tidy { tidying, .. } if matches!(tidying.way, TidyWay::Lift { .. }));
            must!(!lifts || !held_by_dead.contains(&item.object), "a layer of the stale replica is lifted");
        }
        shop.do_the_work();
        deepest = deepest.max(shop.reaches().len());
        must!(round >= 1000 || deepest <= 4, "{deepest} layers in round {round}");
    }
    must!(deepest <= 8, "{deepest} layers beside a dead node");
    let top = shop.w.record(shop.disk).object;
    let lineage = layers::lineage(&shop.w.view, VOLUME, top).unwrap().0;
    let is_there = |object: &ObjectId| lineage.iter().any(|below| below.layer == object.layer());
    must!(held_by_dead.iter().all(is_there), "the stale replica has lost a layer");
    Ok(())
}

#[test]
fn only_a_layer_below_a_file_that_was_written_is_pruned_within_seconds() {
    let mut shop = Shop::upgraded();
    shop.take("a").unwrap();
    shop.write();
    shop.delete("a").unwrap();
    for seconds in 1..3 {
        shop.do_the_work();
        shop.w.run(Command::PruneWritten);
        assert_eq!(shop.tidyings(), []);
        let (inode, generation) = (shop.disk, shop.w.record(shop.disk).generation);
        let modified = TimeChange::To(Timestamp { seconds: (1 << 40) + seconds, nanoseconds: 0 });
        shop.w.open(shop.admin, inode, true).unwrap();
        shop.ask(Mutation::CommitSize { inode, generation, size_bytes: 1000, modified, room: Room::Keep }).unwrap();
        shop.w.run(Command::PruneWritten);
        assert_eq!(shop.tidyings(), [TidyWay::Prune(Reach::All)]);
    }
}

#[test]
fn the_refusal_at_the_most_layers_names_the_file() {
    let mut shop = Shop::new();
    let refusal = (0..200).find_map(|number| shop.take(&number.to_string()).err()).unwrap();
    assert!(refusal.to_string().contains("/vm/disk has 128 layers"), "{refusal}");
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

/// The middle one of three snapshots is deleted, and the leader has measured the two layers.
fn weighed(is_lower_smaller: bool) -> Shop {
    let mut shop = Shop::new();
    let known_by = shop.w.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
    shop.w.run(Command::UseFeatures { up_to: replay::COST_BY_CHANGE, known_by });
    for name in ["a", "b", "c"] {
        shop.write();
        shop.take(name).unwrap();
    }
    shop.delete("b").unwrap();
    assert_eq!(shop.tidyings(), [TidyWay::FoldOrLift]);
    let item = read::facts(&shop.w.view).unwrap().reclaims[0];
    let (volume, object, generation) = (VOLUME, item.object, item.generation());
    let mut verdicts =
        [Command::ReclaimDone { volume, object, generation }, Command::ChooseLift { volume, object, generation }];
    // The second is a former leader's, and comes too late.
    verdicts.rotate_left(is_lower_smaller.into());
    for verdict in verdicts {
        shop.w.run(verdict);
    }
    shop
}

#[test]
fn the_smaller_layer_moves_and_the_next_pair_is_measured_again() {
    assert_eq!(weighed(false).tidyings(), [TidyWay::Fold]);
    let mut shop = weighed(true);
    assert!(matches!(shop.tidyings()[..], [TidyWay::Lift { reach_bytes: u64::MAX, .. }]));
    shop.do_the_work();
    assert_eq!(shop.reaches(), [Reach::All; 2]);
    shop.delete("a").unwrap();
    assert_eq!(shop.tidyings(), [TidyWay::FoldOrLift]);
}

pub(super) fn a_forced_replica_does_not_reverse_a_fold_or_a_lift() -> Outcome {
    for is_lifted in [false, true] {
        let mut shop = weighed(is_lifted);
        let (leader, backups) = (shop.w.leader_node(), shop.w.backups());
        shop.w.change(SetChange::Remove { disk: disk(backups[0]) });
        shop.do_the_work();
        for node in [leader, backups[1]] {
            shop.w.kill(node);
        }
        shop.w.run(Command::ForceStale {
            pg: PG,
            disk: disk(backups[0]),
            loss_generation: shop.w.pg().loss_generation,
        });
        let is_right = match shop.tidyings()[..] {
            [TidyWay::Fold] => !is_lifted,
            [TidyWay::Lift { .. } | TidyWay::Prune(_)] => is_lifted,
            _ => false,
        };
        must!(is_right, "{:?} after the force", shop.tidyings());
    }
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
