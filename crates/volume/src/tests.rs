//! The crate as a program uses it, against a cluster in memory.

use crate::{Access, Error, MAX_REQUEST_BYTES, MemoryLimit, Volume};
use bytes::Bytes;
use std::future::Future;
use std::time::{Duration, Instant};
use weft_client::fake::FakeCluster;
use weft_client::{Client, ConnectOptions};
use weft_types::time_limits::patience;
use weft_types::{ChunkSize, FileKind};

/// What the least limit allows to be under way.
const ROOM_BYTES: usize = 16 << 20;
const PATIENCE: Duration = Duration::from_secs(20);

fn cluster() -> FakeCluster {
    FakeCluster::new("vms", ChunkSize::new(4 << 20).unwrap(), 8)
}

async fn connect_within(cluster: &FakeCluster, deadline: Duration) -> Volume {
    let memory = MemoryLimit::from_mib(MemoryLimit::LEAST_MIB).unwrap();
    let cluster = cluster.clone();
    let connect = move || async move {
        let options = ConnectOptions { fail_after: Some(deadline), memory, ..ConnectOptions::new("/unused") };
        Client::connect_over(cluster.network(), cluster.control_addresses(), &options, "vms", "test").await
    };
    Volume::start(memory, connect).await.unwrap()
}

async fn connect(cluster: &FakeCluster) -> Volume {
    connect_within(cluster, patience(PATIENCE)).await
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
}

fn pattern(length: usize, seed: u8) -> Bytes {
    (0..length).map(|at| (at / 4096) as u8 ^ (at % 251) as u8 ^ seed).collect::<Vec<_>>().into()
}

#[test]
fn threads_share_a_volume_and_read_what_they_wrote() {
    const LENGTH: usize = (5 << 20) + 4321;
    let volume = run(connect(&cluster()));
    std::thread::scope(|scope| {
        for thread in 0..4u8 {
            let volume = volume.clone();
            scope.spawn(move || {
                run(async {
                    let file = volume.create_new(format!("/{thread}.raw")).await.unwrap();
                    let data = pattern(LENGTH, thread);
                    file.write(777, data.clone()).await.unwrap();
                    assert_eq!(file.append("the end").await.unwrap(), 777 + LENGTH as u64);
                    file.flush().await.unwrap();
                    let read = file.read(700, LENGTH + 84).await.unwrap();
                    assert!(
                        read[..77] == [0; 77] && read[77..77 + LENGTH] == data && &read[77 + LENGTH..] == b"the end"
                    );
                    assert_eq!(
                        file.read(LENGTH as u64, 1 << 20).await.unwrap().len(),
                        784,
                        "a read ends with the file"
                    );
                });
            });
        }
    });
    run(async {
        let mut entries = volume.list("").await.unwrap();
        let mut names = Vec::new();
        while let Some(entry) = entries.next().await.unwrap() {
            assert_eq!(entry.metadata().await.unwrap().size_bytes, (LENGTH + 784) as u64);
            names.push(entry.name().to_owned());
        }
        names.sort();
        assert_eq!(names, ["0.raw", "1.raw", "2.raw", "3.raw"]);
        volume.close().await.unwrap();
    });
}

#[test]
fn names_are_made_changed_and_removed() {
    run(async {
        let volume = connect(&cluster()).await;
        volume.create_directories("/a/b").await.unwrap();
        volume.create_directories("a/b/c").await.unwrap();
        volume.create_new("a/b/file").await.unwrap().close().await.unwrap();
        assert_eq!(volume.create_new("a/b/file").await.err(), Some(Error::Exists));
        assert_eq!(volume.create_directories("a/b/file/d").await, Err(Error::NotDirectory));
        volume.create_new("other").await.unwrap();
        assert_eq!(volume.rename_to_free("a/b/file", "other").await, Err(Error::Exists));
        volume.rename("a/b/file", "other").await.unwrap();
        assert_eq!(volume.metadata("a/b/file").await, Err(Error::NotFound));
        assert_eq!(volume.metadata("other").await.unwrap().kind, FileKind::Regular);
        assert_eq!(volume.remove_directory("a").await, Err(Error::NotEmpty));
        volume.remove_directory("a/b/c").await.unwrap();
        volume.remove_file("other").await.unwrap();
        assert!(matches!(volume.open("../other", Access::Read).await.err(), Some(Error::Invalid(_))));
        volume.close().await.unwrap();
    });
}

#[test]
fn holes_are_told_from_data() {
    run(async {
        let volume = connect(&cluster()).await;
        let file = volume.create_new("sparse").await.unwrap();
        file.set_size(3 << 30).await.unwrap();
        let (across, last) = ((1u64 << 30) - 4096..(1u64 << 30) + 4096, (3u64 << 30) - 4096..3u64 << 30);
        for range in [&across, &last] {
            file.write(range.start, pattern((range.end - range.start) as usize, 1)).await.unwrap();
        }
        let (mut ranges, mut found) = (file.data_ranges(0..u64::MAX), Vec::new());
        while let Some(range) = ranges.next().await.unwrap() {
            found.push(range);
        }
        assert_eq!(found, [across, last]);
        file.set_size(1 << 30).await.unwrap();
        assert_eq!(file.metadata().await.unwrap().size_bytes, 1 << 30);
        volume.close().await.unwrap();
    });
}

#[test]
fn a_lock_excludes_other_programs_until_the_file_is_dropped() {
    run(async {
        let cluster = cluster();
        let (one, other) = (connect(&cluster).await, connect(&cluster).await);
        let here = one.create_new("image").await.unwrap();
        let there = other.open("image", Access::Write).await.unwrap();
        assert!(here.try_lock().await.unwrap() && !there.try_lock().await.unwrap());
        assert!(there.is_locked(101..102).await.unwrap() && !here.is_locked(101..102).await.unwrap());
        assert!(matches!(there.is_locked(5..5).await, Err(Error::Invalid(_))));
        drop(here);
        let began = Instant::now();
        while !there.try_lock().await.unwrap() {
            assert!(began.elapsed() < patience(PATIENCE), "a file that was dropped stays locked");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
}

#[test]
fn requests_wait_for_room_and_end_at_their_deadline() {
    const WRITE_BYTES: usize = 4 << 20;
    run(async {
        let cluster = cluster();
        let volume = connect_within(&cluster, Duration::from_secs(2)).await;
        let file = volume.create_new("f").await.unwrap();
        let too_much = file.write(0, vec![0; MAX_REQUEST_BYTES + 1]).await;
        assert!(matches!(too_much, Err(Error::Invalid(_))), "{too_much:?}");
        cluster.set_faults(|faults| faults.latency = Duration::from_secs(3600));
        let began = Instant::now();
        let writes: Vec<_> = (0..2 * ROOM_BYTES / WRITE_BYTES)
            .map(|_| {
                let file = file.clone();
                tokio::spawn(async move { file.write(0, vec![1; WRITE_BYTES]).await })
            })
            .collect();
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(volume.session.free_room_bytes(), 0, "more is under way than there is room for");
        for write in writes {
            let outcome = write.await.unwrap();
            assert!(matches!(outcome, Err(Error::TimedOut { .. })), "{outcome:?}");
        }
        assert!(began.elapsed() >= Duration::from_secs(4), "the second half did not wait for the first");
    });
}

#[test]
fn a_volume_that_was_closed_says_so_to_all_who_shared_it() {
    run(async {
        let volume = connect(&cluster()).await;
        let file = volume.create_new("f").await.unwrap();
        let shared = volume.clone();
        volume.close().await.unwrap();
        for outcome in [file.write(0, "late").await, shared.remove_file("f").await, shared.close().await] {
            assert!(matches!(outcome, Err(Error::Unavailable(_))), "{outcome:?}");
        }
    });
}
