//! Writes samples into the directory `WEFT_SAMPLES`.

use super::samples::{Sample, blocks_of, files_of, logs_of};
use crate::StoreConfig;
use crate::disk::{DirEntryKind, Disk};
use crate::fault::{PowerLoss, Random, SimDisk};
use crate::tests::model::{BLOCKS, World, chunk, fresh, on_files, pg, reopen, write};

fn directories(disk: &SimDisk, path: &str) -> Vec<String> {
    let below = disk.list(path).unwrap().into_iter().filter(|entry| entry.kind == DirEntryKind::Directory);
    let paths = below.map(|entry| format!("{path}/{}", entry.name).trim_start_matches('/').to_owned());
    paths.flat_map(|path| directories(disk, &path).into_iter().chain([path])).collect()
}

fn save(name: String, disk: &SimDisk, config: &StoreConfig) {
    disk.files().iter().for_each(|path| disk.make_dirs(crate::disk::parent(path)).unwrap());
    let (directories, files) = (directories(disk, ""), files_of(disk));
    let mut sample = Sample { name, directories, files, logs: Vec::new(), blocks: Vec::new() };
    let store = reopen(&sample.disk(), config);
    (sample.logs, sample.blocks) = (logs_of(&store), blocks_of(&store));
    let path = format!("{}/{}", std::env::var("WEFT_SAMPLES").unwrap(), sample.name);
    std::fs::write(path, postcard::to_vec(&sample).unwrap()).unwrap();
}

fn history(seed: u64) {
    let (disk, mut random) = (SimDisk::new(64 << 20), Random::new(!seed));
    disk.keep_open_files();
    let frees_per_checkpoint = if seed % 5 == 0 { 1 } else { usize::MAX };
    let (checked_chunks, spare_files) = (4 * (seed % 3) as usize, (seed % 7 / 3) as usize);
    let config = StoreConfig { checked_chunks, spare_files, frees_per_checkpoint, ..StoreConfig::small() };
    let mut world = on_files(|| World::on(disk, config, seed));
    world.streams = seed % 4 != 0;
    if world.streams {
        world.store().allow_direct_writes().unwrap();
    }
    let steps = 30 + random.below(150);
    world.converts_after = (seed % 3 == 0).then(|| steps.saturating_sub(10 + random.below(60)));
    for step in 0..steps {
        assert!(world.step().unwrap());
        if step == 20 && seed % 11 == 0 {
            world.crash(PowerLoss::Random { seed }).unwrap();
        }
    }
    if random.chance(70) {
        world.disk.power_off_after(1 + random.below(60));
        if world.make_room().is_ok() {
            while world.step().unwrap() {}
        }
    }
    let loss = [PowerLoss::KeepAll, PowerLoss::LoseAll].get(random.below(4) as usize).copied();
    world.disk.power_cycle(loss.unwrap_or(PowerLoss::Random { seed }));
    save(format!("history-{seed}"), &world.disk, &world.config);
    world.crash(PowerLoss::Random { seed }).unwrap();
}

/// Six chunks, each written by two checkpoints, and nothing in the journal.
fn at_rest(name: &str, checked_chunks: usize) {
    let (disk, config) = (SimDisk::new(64 << 20), StoreConfig { checked_chunks, ..StoreConfig::small() });
    let mut store = on_files(|| fresh(&disk, &config));
    for (first, count) in [(0, 8), (8, BLOCKS - 10)] {
        for index in 0..6 {
            let end = store.log_end(pg(0)).unwrap();
            let entry = write(end, 1, chunk(1, index), first, count, 1000 * end.sequence.0);
            store.append(pg(0), &[&entry]).unwrap();
            store.set_committed(pg(0), entry.header.position).unwrap();
            store.checkpoint_now().unwrap();
        }
    }
    drop(store);
    save(name.to_owned(), &disk, &config);
}

#[test]
#[ignore = "it only writes samples"]
fn record_samples() {
    at_rest("at-rest", 4096);
    at_rest("at-rest-with-summaries", 0);
    (0..2400).for_each(history);
}
