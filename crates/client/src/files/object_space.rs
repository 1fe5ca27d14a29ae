//! The space that every object of a volume takes in each placement group, read once for a listing of many files.
//!
//! Guarantees: a group that does not answer counts as unknown, never as empty. Must not know: files and snapshots.

use crate::core::{Operation, Outcome, Placement};
use crate::session::{Session, within};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::{ErrorKind, Lineage, ObjectId, PgId};

/// For one answer of a group. Longer than a failover.
pub(super) const GROUP_PATIENCE: Duration = Duration::from_secs(5);

/// The default knows nothing, so each file is asked for by itself.
#[derive(Default, Debug)]
pub struct ObjectSpace {
    /// `None` for a group that did not answer.
    groups: BTreeMap<PgId, Option<Objects>>,
}

type Objects = BTreeMap<ObjectId, Option<u64>>;

/// What one group has of some layers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Held {
    NoChunk,
    Bytes(u64),
    /// The group has to be asked about this file.
    NotCounted,
    NoAnswer,
}

impl ObjectSpace {
    pub(super) async fn read(session: &impl Session) -> Result<Self, ErrorKind> {
        let groups = Placement::of(session.volume()).groups();
        let read = join_all(groups.map(|pg| async move { (pg, objects_of(session, pg).await) }));
        Ok(Self { groups: read.await.into_iter().collect() })
    }

    pub(super) fn held(&self, pg: PgId, family: ObjectId, layers: &Lineage) -> Held {
        let objects = match self.groups.get(&pg) {
            None => return Held::NotCounted,
            Some(None) => return Held::NoAnswer,
            Some(Some(objects)) => objects,
        };
        let mut found = layers.0.iter().filter_map(|below| objects.get(&family.in_layer(below.layer))).peekable();
        if found.peek().is_none() {
            return Held::NoChunk;
        }
        found.copied().sum::<Option<u64>>().map_or(Held::NotCounted, Held::Bytes)
    }
}

async fn objects_of(session: &impl Session, pg: PgId) -> Option<Objects> {
    let (mut objects, mut next) = (Objects::new(), Some(ObjectId(0)));
    while let Some(from) = next {
        let answer = session.submit(None, Operation::Allocation { pg, from });
        let Ok(Outcome::Allocation(page)) = within(session, GROUP_PATIENCE, answer).await? else { return None };
        objects.extend(page.objects);
        next = page.next;
    }
    Some(objects)
}
