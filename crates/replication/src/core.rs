//! What every role of a replica shares: who it is, its map, its log's end, what it has written down, and the context
//! that a step carries around.

use crate::actions::{Action, Report, SavedState};
use crate::events::{GroupMap, ReadTicket, SaveTicket};
use crate::mutants::{Mutant, planted};
use crate::refused::Refused;
use crate::view::StoreView;
use crate::{Clock, ReplicaConfig};
use weft_proto::replication::{Envelope, Message};
use weft_types::{ChunkSize, DiskId, Epoch, Incarnation, LogPosition, MapVersion};

pub(crate) struct Core {
    pub config: ReplicaConfig,
    pub map: Option<GroupMap>,
    pub saved: SavedState,
    /// Epoch of the first map of a replica that begins with nothing. This very process may have had another one before it, given
    /// promises with it, and deleted it (decision 0032): whoever led before this map is deposed all the same.
    pub born_in: Epoch,
    /// Last position that was given out or accepted. A primary's open batch is included.
    pub log_end: LogPosition,
    pub durable: LogPosition,
    /// Highest position that the store was told is committed.
    pub committed: LogPosition,
    pub refused: Refused,
    /// As primary of this epoch it could not keep a block that another member gave it (decision 0059).
    pub gives_way_in: Option<Epoch>,
    /// As primary of this epoch it was outvoted, and only that member may lead in its place.
    pub successor: Option<(Epoch, DiskId)>,
    /// Its contents are wrong, and no resync that compares all of them has begun.
    pub is_outvoted: bool,
    next_read: u64,
    next_save: u64,
    saved_to: u64,
}

impl Core {
    pub fn new(config: ReplicaConfig, saved: SavedState, view: &dyn StoreView) -> Self {
        Self {
            config,
            map: None,
            saved,
            born_in: Epoch(0),
            log_end: view.log_end(),
            durable: view.durable(),
            committed: view.committed(),
            refused: Refused::default(),
            gives_way_in: None,
            successor: None,
            is_outvoted: false,
            next_read: config.last_ticket,
            next_save: config.last_ticket,
            saved_to: config.last_ticket,
        }
    }

    pub fn map_version(&self) -> MapVersion {
        self.map.as_ref().map_or(MapVersion(0), |map| map.cluster.version)
    }

    /// Nothing of an older epoch is accepted.
    pub fn promised(&self) -> Epoch {
        self.saved.promised.max(self.born_in)
    }

    pub fn last_ticket(&self) -> u64 {
        self.next_read.max(self.next_save)
    }

    pub fn saved_ticket(&mut self, ticket: SaveTicket) {
        self.saved_to = self.saved_to.max(ticket.0);
    }

    /// Everything given to `SaveState` so far is durable.
    pub const fn state_is_durable(&self) -> bool {
        self.saved_to == self.next_save
    }

    pub fn chunk_size(&self) -> ChunkSize {
        self.map.as_ref().map_or(ChunkSize::DEFAULT, |map| map.volume.chunk_size)
    }
}

/// One step: the clock, the store, and where actions go.
pub(crate) struct Context<'a> {
    pub core: &'a mut Core,
    pub clock: Clock,
    pub view: &'a dyn StoreView,
    pub out: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub fn act(&mut self, action: Action) {
        self.out.push(action);
    }

    pub fn report(&mut self, report: Report) {
        self.out.push(Action::Report(report));
    }

    pub fn send(&mut self, to: DiskId, to_incarnation: Incarnation, message: Message) {
        let config = &self.core.config;
        self.out.push(Action::Send(Envelope {
            pg: config.pg,
            from: config.disk,
            from_incarnation: config.incarnation,
            to,
            to_incarnation,
            message,
        }));
    }

    pub fn read_ticket(&mut self) -> ReadTicket {
        self.core.next_read += 1;
        ReadTicket(self.core.next_read)
    }

    /// Writes the saved state down; durable when `state_is_durable` says so.
    pub fn save(&mut self) -> SaveTicket {
        self.core.next_save += 1;
        let ticket = SaveTicket(self.core.next_save);
        let mut state = self.core.saved;
        if planted(Mutant::ForgetCompleteTo) {
            state.complete_to = None;
        }
        self.out.push(Action::SaveState { state, ticket });
        ticket
    }

    /// Drops the end of the log here.
    pub fn cut_log(&mut self, after: LogPosition) {
        self.act(Action::CutTail { after });
        self.core.log_end = after;
        self.core.durable = self.core.durable.min(after);
    }

    pub fn set_committed(&mut self, position: LogPosition) {
        if position > self.core.committed {
            self.core.committed = position;
            self.out.push(Action::SetCommitted(position));
        }
    }
}
