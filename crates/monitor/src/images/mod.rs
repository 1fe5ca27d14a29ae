//! The list of images for the page, and the thread that reads it.
//!
//! Guarantees: it has a thread and a connection of its own, so no poll and no alarm waits for it; it is read only while a page asks for it,
//! without a session, one request at a time and for at most a tenth of the time; a list that is incomplete or could not be renewed says so.
//!
//! | file | subject |
//! |---|---|
//! | `tree` | the files below a directory, within a budget of requests |
//! | `copies` | the newest snapshot and backup that hold an image |
//! | `users` | the hosts and services that use an image |

mod copies;
mod tree;
mod users;

use crate::access::Source;
use crate::memory::Memory;
use copies::{Copies, Coverage, SnapshotCache};
use serde::Serialize;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tree::{Budget, Directories, End};
use users::{Sessions, Usage, Users};
use weft_admin::Admin;
use weft_command::{Failure, Outcome};
use weft_types::InodeNumber;
use weft_types::map::{VolumeRecord, VolumeState};

const SHORTEST_PAUSE: Duration = Duration::from_secs(15);
/// While the cluster has no leader, a reading costs no request.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(3);
/// So the metadata leader works for this monitor at most a tenth of the time.
const PAUSE_PER_READING_TIME: u32 = 9;
const MOST_IMAGES: usize = 10_000;
/// A volume with a source tree in it must not crowd out the images of the others.
const MOST_IMAGES_OF_VOLUME: usize = 2500;
/// In one reading. The live directories and the snapshots have so many each.
const MOST_REQUESTS: usize = 5000;

#[derive(Clone, Default, Serialize)]
pub struct Listing {
    /// When the reading began. `None` before the first has ended.
    read_at: Option<i64>,
    /// When the next reading should have ended, if one is asked for. That is later where a reading takes long.
    due_at: i64,
    /// Why the latest reading failed. The list is then the one before it.
    failure: Option<String>,
    /// The volumes that have more files or directories than are listed.
    incomplete_volumes: Vec<String>,
    images: Vec<Image>,
}

#[derive(Clone, Serialize)]
struct Image {
    volume: String,
    path: String,
    size_bytes: u64,
    modified_seconds: i64,
    /// `None` when it is unknown.
    usage: Option<Usage>,
    snapshot: Coverage,
    backup: Coverage,
}

pub struct Images {
    latest: Arc<Mutex<Arc<Listing>>>,
    wanted: SyncSender<()>,
}

impl Images {
    pub fn start(source: Source, memory: Arc<Mutex<Memory>>) -> std::io::Result<Self> {
        let (latest, (wanted, requests)) = (Arc::default(), sync_channel(1));
        let shared = Arc::clone(&latest);
        std::thread::Builder::new()
            .name("weft-images".into())
            .spawn(move || serve(&source, &memory, &shared, &requests))?;
        Ok(Self { latest, wanted })
    }

    /// Returns at once, and has the list read again.
    pub fn latest(&self) -> Arc<Listing> {
        // A full queue means that a reading is due already.
        let _ = self.wanted.try_send(());
        Arc::clone(&self.latest.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

fn serve(source: &Source, memory: &Mutex<Memory>, latest: &Mutex<Arc<Listing>>, requests: &Receiver<()>) {
    let mut cache = SnapshotCache::default();
    while requests.recv().is_ok() {
        let began = Instant::now();
        let read = Polled::of(memory).and_then(|polled| read(&source.connect()?, &polled, &mut cache));
        let (took, least_pause) = (began.elapsed(), if read.is_ok() { SHORTEST_PAUSE } else { PAUSE_AFTER_FAILURE });
        let pause = least_pause.max(took * PAUSE_PER_READING_TIME);
        let due_at = jiff::Timestamp::now().as_second().saturating_add_unsigned((pause + took).as_secs());
        {
            let mut latest = latest.lock().unwrap_or_else(PoisonError::into_inner);
            match read {
                Ok(listing) => *latest = Arc::new(Listing { due_at, ..listing }),
                Err(failure) => Arc::make_mut(&mut latest).failure = Some(failure.to_string()),
            }
        }
        std::thread::sleep(pause);
    }
}

/// What the monitor's poll has read already.
struct Polled {
    volumes: Vec<VolumeRecord>,
    sessions: Sessions,
}

impl Polled {
    fn of(memory: &Mutex<Memory>) -> Outcome<Self> {
        let memory = memory.lock().map_err(|_| Failure::failed("the monitor has failed: see its log"))?;
        let observed = &memory.current().ok_or_else(|| Failure::failed("the cluster has not answered"))?.observed;
        observed.status.leader.ok_or_else(|| Failure::failed("the metadata group has no leader"))?;
        let active = observed.status.map.volumes.iter().filter(|volume| volume.state == VolumeState::Active);
        Ok(Self { volumes: active.cloned().collect(), sessions: Sessions::of(observed) })
    }
}

fn read(admin: &Admin, polled: &Polled, cache: &mut SnapshotCache) -> Outcome<Listing> {
    let mut listing = Listing { read_at: Some(jiff::Timestamp::now().as_second()), ..Listing::default() };
    let (mut for_live, mut for_snapshots) = (Budget(MOST_REQUESTS), Budget(MOST_REQUESTS));
    cache.begin_reading();
    for volume in &polled.volumes {
        let directories = Directories::of(admin, volume.id);
        let most_files = MOST_IMAGES_OF_VOLUME.min(MOST_IMAGES - listing.images.len());
        let (mut files, end) = for_live.at_most(MOST_IMAGES_OF_VOLUME, |budget| {
            tree::files_below(&directories, InodeNumber::ROOT, most_files, budget)
        })?;
        if end == End::Limit {
            listing.incomplete_volumes.push(volume.name.clone());
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        let users = Users::read(admin, volume, &polled.sessions);
        let stored = weft_health::read_stored(admin, volume.id).ok();
        let mut copies = stored.as_ref().map(|stored| Copies::new(stored, &directories, cache, &mut for_snapshots));
        for file in &files {
            let (snapshot, backup) = match &mut copies {
                Some(copies) => (copies.snapshot_of(file)?, copies.backup_of(file)?),
                None => (Coverage::Unknown, Coverage::Unknown),
            };
            listing.images.push(Image {
                volume: volume.name.clone(),
                path: file.path.to_string_lossy().replace(char::is_control, "?"),
                size_bytes: file.attributes.size_bytes,
                modified_seconds: file.attributes.modified.seconds,
                usage: users.as_ref().and_then(|users| users.of(file)),
                snapshot,
                backup,
            });
        }
    }
    Ok(listing)
}
