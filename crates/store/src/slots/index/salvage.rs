//! Reads what is left of an index whose newest frame nobody names, or that has lost a frame in both copies (design 19).
//!
//! Guarantees: entries are called whole only if all frames that can be found form one chain. Must not know: what an entry means.

use super::{Loading, Record, decode, read_frame};
use crate::chunk_entry::{Chunks, Home, PageNumber};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::layout::{INDEX_FILES, PAGE_BYTES, page_offset};
use crate::record::le32;
use crate::state::{FrameRef, IndexState};
use serde::de::DeserializeOwned;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use weft_types::{ChunkId, LogPosition, PgId};

/// The page's number and its CRC.
type Name = (u32, u32);

/// The frames of both copies, as chains that each begin with their newest frame. Homes are stored as `H`.
pub(crate) struct Chains<F, H> {
    homes: PhantomData<H>,
    copies: Vec<F>,
    /// The newest first, as far as that can be told.
    chains: Vec<Vec<Name>>,
}

struct Link {
    before: Name,
    /// Of the chunks in the frame, by group.
    newest: BTreeMap<PgId, LogPosition>,
}

impl<F: DiskFile, H: DeserializeOwned> Chains<F, H> {
    /// `newest` is what the state file names, if there is one.
    pub(crate) fn find(disk: &impl Disk<File = F>, newest: Option<FrameRef>) -> Self {
        let copies: Vec<F> = INDEX_FILES.iter().filter_map(|path| disk.open(path, OpenMode::ReadOnly).ok()).collect();
        let mut links = BTreeMap::new();
        for file in &copies {
            for number in 0..u32::try_from(file.len().unwrap_or(0) / PAGE_BYTES as u64).unwrap_or(0) {
                let mut page = [0; PAGE_BYTES];
                let is_read = file.read_exact_at(&mut page, page_offset(PageNumber(number))).is_ok();
                let Some(records) = decode::<H>(&page).filter(|records| is_read && !records.is_empty()) else {
                    continue;
                };
                let mut newest = BTreeMap::new();
                for record in records {
                    if let Record::Chunk(pg, _, Some(base)) = record {
                        raise(&mut newest, pg, base.version);
                    }
                }
                links
                    .insert((number, crc32c::crc32c(&page)), Link { before: (le32(&page, 0), le32(&page, 4)), newest });
            }
        }
        let named = newest.map(|frame| (frame.number.0, frame.crc));
        let followed: BTreeSet<Name> = links.values().map(|link| link.before).collect();
        // Where the copies differ, the page that another frame names is the good one.
        let has_good_twin =
            |name: &Name| followed.range((name.0, 0)..=(name.0, u32::MAX)).any(|it| links.contains_key(it));
        let heads = links.keys().copied().filter(|name| !followed.contains(name) && !has_good_twin(name));
        let mut chains: Vec<Vec<Name>> = named
            .into_iter()
            .chain(heads.filter(|head| Some(*head) != named))
            .map(|head| {
                let names = std::iter::successors(Some(head), |name| links.get(name).map(|link| link.before));
                names.take_while(|name| links.contains_key(name)).take(links.len()).collect()
            })
            .collect();
        chains[usize::from(named.is_some())..].sort_by_cached_key(|chain| {
            let mut newest = BTreeMap::new();
            for (pg, version) in chain.iter().flat_map(|name| &links[name].newest) {
                raise(&mut newest, *pg, *version);
            }
            let sum = newest.values().map(|it| u128::from(it.epoch.0) + u128::from(it.sequence.0)).sum::<u128>();
            Reverse((sum, chain.len()))
        });
        Self { homes: PhantomData, copies, chains }
    }

    pub(crate) fn is_one(&self) -> bool {
        self.chains.len() == 1
    }

    /// What a state file would say of the newest chain.
    pub(crate) fn newest(&self) -> Option<IndexState> {
        let chain = self.chains.first()?;
        let (number, crc) = *chain.first()?;
        let newest = FrameRef { number: PageNumber(number), crc };
        Some(IndexState { allocated_pages: 0, newest, frames: chain.len() as u32, rewrite: None })
    }

    pub(crate) fn entries(&self, mut home_of: impl FnMut(PgId, ChunkId, H) -> Home) -> BTreeMap<PgId, Chunks> {
        let mut groups = BTreeMap::<PgId, Loading<H>>::new();
        for &(number, crc) in self.chains.iter().flatten() {
            let frame = FrameRef { number: PageNumber(number), crc };
            let records = self.copies.iter().find_map(|file| decode(&read_frame(file, frame)?));
            for record in records.into_iter().flatten().rev() {
                match record {
                    Record::Chunk(pg, chunk, base) => groups.entry(pg).or_default().push(chunk, base),
                    Record::GroupRemoved(pg) => groups.entry(pg).or_default().was_removed = true,
                }
            }
        }
        let finished = groups.into_iter().map(|(pg, group)| (pg, group.finish(pg, &mut home_of)));
        finished.filter(|(_, chunks)| !chunks.is_empty()).collect()
    }
}

fn raise(newest: &mut BTreeMap<PgId, LogPosition>, pg: PgId, version: LogPosition) {
    let known = newest.entry(pg).or_default();
    *known = version.max(*known);
}
