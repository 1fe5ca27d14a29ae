//! A synthetic index of 10 TiB after 1,000 backups: its size, and the time and memory of each command that reads it.
//!
//! Its packs are sparse files of the right length. Only the pages that the last backup changes are real.

use super::block_on;
use super::model::{Image, PASSPHRASE, Shop};
use crate::extension::encode;
use crate::format::{BackupId, Blob, Manifest, Name, PAGE_SPAN_BYTES, PackId, PackSize, PageRef, Summary};
use crate::{Access, Location, Repository, parity};
use std::fs::{self, File};
use std::time::Instant;
use weft_backup::Record;
use weft_backup::record::{Contents, Entry};

/// The allocator of `weft backup`, since a peak includes what the allocator keeps of freed memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BACKUPS: u64 = 1000;
const IMAGES: u64 = 50;
const PAGES: u64 = (10 << 40) / PAGE_SPAN_BYTES;
/// They are between half and wholly in use, and here three quarters.
const PACKS: u64 = (10 << 40) / (24 << 20);

fn random(purpose: u8, number: u64) -> u64 {
    u64::from_le_bytes(
        *blake3::Hasher::new()
            .update(&[purpose])
            .update(&number.to_le_bytes())
            .finalize()
            .as_bytes()
            .first_chunk()
            .unwrap(),
    )
}

/// Every backup has left packs, and every page lies in any of them.
fn grown(mut manifest: Manifest, runs: &[BackupId]) -> Manifest {
    let pack = |number: u64| {
        let bytes =
            [random(0, number % BACKUPS).to_le_bytes().as_slice(), &((number / BACKUPS) as u32).to_be_bytes()].concat();
        PackId { run: runs[(number % BACKUPS) as usize], random: bytes.try_into().unwrap() }
    };
    manifest.packs.extend((0..PACKS).map(|number| {
        let blob_bytes = (32 << 20) + random(1, number) as u32 % 65_536;
        let object_bytes = parity::object_bytes(blob_bytes as usize + 9000 + random(2, number) as usize % 999) as u32;
        (pack(number), PackSize { blob_bytes, object_bytes, used_bytes: (17 << 20) + random(3, number) % (15 << 20) })
    }));
    let Record::Entry(entry) = manifest.names[1].record.clone() else { panic!("the image is the second name") };
    let page = |number: u64| PageRef {
        blob: Blob {
            pack: pack(random(4, number) % PACKS),
            offset: random(5, number) as u32 >> 7,
            bytes: 20_000 + random(6, number) as u32 % 9999,
        },
        uses: Default::default(),
        sketch: Some(std::array::from_fn(|place| random(7 + place as u8, number) as u16)),
    };
    let contents = Contents::File { size_bytes: PAGES / IMAGES * PAGE_SPAN_BYTES, earlier: None };
    manifest.names.extend((0..IMAGES).map(|image| Name {
        record: Record::Entry(Entry {
            path: super::model::path(&format!("vm-{image:02}")),
            contents: contents.clone(),
            ..entry.clone()
        }),
        pages: (0..PAGES / IMAGES).map(|index| (index, page(image * PAGES + index))).collect(),
    }));
    manifest
}

async fn measured<T>(what: &str, work: impl Future<Output = T>) -> T {
    fs::write("/proc/self/clear_refs", "5").unwrap();
    let began = Instant::now();
    let done = work.await;
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak_kib: u64 =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok()).unwrap();
    eprintln!("RESULT {what}: {:.1} s, at most {} MiB", began.elapsed().as_secs_f64(), peak_kib >> 10);
    assert!(peak_kib < 1 << 20, "half of what weft-backup.service may take");
    done
}

#[test]
#[ignore = "needs 10 GB and an optimised build; run by cargo xtask release"]
fn an_index_of_10_tib_after_1000_backups() {
    block_on(async {
        let top = tempfile::tempdir().unwrap();
        let location = Location::Directory(top.path().to_owned());
        let (mut shop, image) = (
            Shop::of(Repository::init(&location, PASSPHRASE, Access::default()).await.unwrap().0),
            Image::of(0).write(0..64),
        );
        let real = shop.back_up(&image, None).await.unwrap();
        let run = |number| BackupId {
            milliseconds: real.id.milliseconds + 1 + number,
            random: random(20, number) as u32,
            ..real.id
        };
        let (runs, repository) = ((0..BACKUPS).map(run).collect::<Vec<_>>(), &shop.repository.clone());
        let mut manifest = grown(repository.manifest(real.id).await.unwrap(), &runs);
        runs.iter().for_each(|run| fs::create_dir(top.path().join(run.name_in("packs"))).unwrap());
        for (pack, size) in manifest.packs.iter().filter(|(pack, _)| pack.run != real.id) {
            File::create(top.path().join(pack.name())).unwrap().set_len(size.object_bytes.into()).unwrap();
        }
        manifest.summary.id = runs[runs.len() - 1];
        let (frame, newest) = (encode(&manifest).unwrap(), manifest.summary.clone());
        eprintln!(
            "RESULT a manifest of {} packs and {} pages: {} bytes",
            manifest.packs.len(),
            manifest.pages().count(),
            frame.len()
        );
        assert!(frame.len() < 16 << 20);
        shop.untouched = manifest.names.split_off(3).into_iter().map(|name| name.record).collect();
        drop(manifest);
        for id in &runs {
            let name = id.name_in("manifests");
            fs::write(top.path().join(&name), parity::protect(repository.key.seal(&name, frame.clone()).unwrap()))
                .unwrap();
            fs::hard_link(top.path().join(name), top.path().join(id.name_in("copies"))).unwrap();
            repository.write(&id.name_in("commits"), &Summary { id: *id, ..newest.clone() }).await.unwrap();
        }

        assert_eq!(measured("list", repository.list()).await.unwrap().backups.len(), 1001);
        let made = measured("a small backup", shop.back_up(&image.next().write([3]), Some(&newest))).await.unwrap();
        assert!(made.stored_bytes > 9 << 40 && made.added_bytes < 1 << 20);
        measured("restore of one image", shop.check(&made)).await.unwrap();
        let pruned = measured("prune", shop.prune(&[real.id])).await.unwrap();
        assert_eq!(pruned.stray_bytes, 0);
        let verdict = measured("verify without data", shop.verify(0)).await.unwrap();
        assert!(verdict.damage.is_empty() && verdict.packs as u64 > PACKS);
    });
}
