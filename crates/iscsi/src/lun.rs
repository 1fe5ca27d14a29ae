//! One logical unit: runs SCSI commands on its image.
//!
//! Guarantees: a command is checked against reservations and aborts when it has its range; a change of reservations waits for all earlier
//! commands, and is stored before it takes effect (design 11.4).

use crate::mutants::{Mutant, planted};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use weft_client::{Access, Client, LimitDelay};
use weft_export::{Comparison, Disk, Disks, Permission, Queued, Started, Use, WHOLE_DISK};
use weft_proto::namespace::XattrMode;
use weft_scsi::command::{Question, unmap_list};
use weft_scsi::inquiry::{self, Port};
use weft_scsi::pages::{self, Medium};
use weft_scsi::reservations::{Change, Reservations};
use weft_scsi::{Arrival, BLOCK_BYTES, Blocks, Command, Nexus, Refusal, Sense, Unit, UnitId};
use weft_types::{ErrorKind, InodeNumber};

/// GET LBA STATUS describes so much at a time.
const ALLOCATION_BYTES: u64 = 256 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
#[serde(transparent)]
pub struct LunNumber(pub u8);

impl LunNumber {
    /// With peripheral or flat addressing.
    pub(crate) const fn decode(field: [u8; 8]) -> Option<Self> {
        if let [0 | 0x40, number, 0, 0, 0, 0, 0, 0] = field { Some(Self(number)) } else { None }
    }
}

/// The extended attribute of the service's file that has a unit's persistent reservations.
#[must_use]
pub fn reservations_attribute(unit: UnitId) -> Vec<u8> {
    format!("trusted.weft.reservations.{unit}").into_bytes()
}

/// # Errors
/// What the cluster refuses; `Invalid` for those of a later release.
pub async fn stored_reservations(
    client: &Client,
    service_file: InodeNumber,
    unit: UnitId,
) -> Result<Reservations, ErrorKind> {
    match client.get_xattr(service_file, &reservations_attribute(unit)).await {
        Err(ErrorKind::NoAttribute) => Ok(Reservations::default()),
        stored => serde_json::from_slice(&stored?)
            .map_err(|error| ErrorKind::Invalid(format!("its reservations cannot be read: {error}"))),
    }
}

pub struct Lun {
    id: UnitId,
    client: Client,
    disk: Rc<Disk>,
    service_file: InodeNumber,
    medium: Cell<Medium>,
    pub(crate) unit: RefCell<Unit>,
}

/// A command that has all its data.
pub(crate) struct Task<'a> {
    pub nexus: &'a Nexus,
    pub target: &'a str,
    pub command: Command,
    pub data: Bytes,
    pub arrival: Arrival,
}

fn failed_read(error: ErrorKind) -> Refusal {
    tracing::warn!(%error, "a SCSI read failed");
    Sense::READ_ERROR.into()
}

fn failed_write(error: ErrorKind) -> Refusal {
    if error != ErrorKind::NoSpace {
        tracing::warn!(%error, "a SCSI write failed");
    }
    Sense::of_failed_write(&error).into()
}

fn equal(comparison: Comparison) -> Result<(), Refusal> {
    match comparison {
        Comparison::Equal => Ok(()),
        Comparison::DiffersAt(offset) => Err(Sense::miscompare(offset as u32).into()),
    }
}

impl Lun {
    /// Reads its reservations. With `Access::Write` it locks the image, which only the file of a snapshot can do without.
    ///
    /// # Errors
    /// `Busy` when another program has a lock on the image; also when it is empty, or its reservations cannot be read.
    pub async fn open(
        disks: &Disks,
        image: InodeNumber,
        id: UnitId,
        service_file: InodeNumber,
        permission: Permission,
        access: Access,
    ) -> Result<Self, ErrorKind> {
        let (client, disk) = (disks.client().clone(), disks.get(image));
        let blocks = disk.file(access).await?.size_bytes() / BLOCK_BYTES as u64;
        if blocks == 0 {
            return Err(ErrorKind::Invalid("it is empty: give it a size with `weft image resize`".to_owned()));
        }
        let reservations = stored_reservations(&client, service_file, id).await?;
        let medium = Cell::new(Medium { blocks, is_read_only: permission == Permission::ReadOnly });
        Ok(Self { id, client, disk, service_file, medium, unit: RefCell::new(Unit::new(reservations)) })
    }

    #[must_use]
    pub fn image(&self) -> InodeNumber {
        self.disk.inode()
    }

    pub(crate) fn blocks(&self) -> u64 {
        self.medium.get().blocks
    }

    /// The initiator that has it by RESERVE(6) or (10).
    #[must_use]
    pub fn reserved_by(&self) -> Option<String> {
        self.unit.borrow().reserved_by().map(|nexus| nexus.initiator_name().to_owned())
    }

    /// Removes the registrations and the reservation of one initiator, or of all. Like PERSISTENT RESERVE OUT it waits for all earlier
    /// commands, and must not be cancelled.
    ///
    /// # Errors
    /// When the change cannot be stored.
    pub async fn clear_reservations(&self, initiator: Option<&str>) -> Result<(), Sense> {
        let _alone = self.queue_behind_all().start().await;
        let is_chosen = |nexus: &Nexus| initiator.is_none_or(|name| name == nexus.initiator_name());
        let change = self.unit.borrow().reservations().plan_removal(is_chosen);
        self.store(&change).await?;
        let mut unit = self.unit.borrow_mut();
        unit.apply(change);
        if let Some(holder) = unit.reserved_by().filter(|holder| is_chosen(holder)).cloned() {
            unit.release(&holder);
        }
        Ok(())
    }

    /// The delay that the image's I/O limits put on a command that reads.
    pub(crate) fn charge_read(&self, command: &Command) -> Option<LimitDelay> {
        let (Command::Read(blocks) | Command::Verify(blocks)) = command else { return None };
        self.disk.charge_read(blocks.length_bytes())
    }

    /// Tells the initiators if the image has another size now.
    pub async fn follow_size(&self) {
        if let Some(file) = self.disk.opened() {
            file.freshen_size().await;
        }
        let medium = Medium { blocks: self.disk.size_bytes() / BLOCK_BYTES as u64, ..self.medium.get() };
        if self.medium.replace(medium) != medium {
            self.unit.borrow_mut().tell_all(Sense::CAPACITY_CHANGED);
        }
    }

    fn allocation_window(&self, first: u64) -> Range<u64> {
        // QEMU fails unless the list begins at this very block, also within a physical one.
        let start = first * BLOCK_BYTES as u64;
        start..(start + ALLOCATION_BYTES).min(self.blocks() * BLOCK_BYTES as u64).max(start)
    }

    /// A place behind every command that is queued now.
    pub(crate) fn queue_behind_all(&self) -> Queued {
        self.disk.queue(WHOLE_DISK, Use::Write)
    }

    pub(crate) fn queue(&self, command: &Command, data: &[u8]) -> Queued {
        let (bytes, usage) = match *command {
            Command::Read(blocks) | Command::Verify(blocks) | Command::Compare(blocks) => (blocks.bytes(), Use::Read),
            Command::Write(blocks) | Command::CompareAndWrite(blocks) | Command::WriteSame { blocks, .. } => {
                (blocks.bytes(), Use::Write)
            }
            Command::Unmap { .. } => {
                // Without the unit's size, which may grow before the command runs.
                let ranges =
                    unmap_list(data, u64::MAX / BLOCK_BYTES as u64).unwrap_or_default().into_iter().map(Blocks::bytes);
                (
                    ranges.reduce(|hull, next| hull.start.min(next.start)..hull.end.max(next.end)).unwrap_or(0..0),
                    Use::Write,
                )
            }
            Command::Reserve | Command::ChangeReservations { .. } if !planted(Mutant::ReserveWithoutWaiting) => {
                (WHOLE_DISK, Use::Write)
            }
            _ => (0..0, Use::Read),
        };
        self.disk.queue(bytes, usage)
    }

    pub(crate) fn admit(&self, task: &Task<'_>) -> Result<(), Refusal> {
        self.unit.borrow_mut().admit(task.nexus, &task.command, task.arrival)
    }

    /// Runs an admitted command. Returns its Data-In.
    pub(crate) async fn execute(&self, task: Task<'_>, started: &Started) -> Result<Bytes, Refusal> {
        if task.command.changes_blocks() && self.medium.get().is_read_only {
            return Err(Sense::WRITE_PROTECTED.into());
        }
        match task.command {
            Command::Read(blocks) => {
                started.read_exact(blocks.bytes().start, blocks.length_bytes()).await.map_err(failed_read)
            }
            Command::Write(blocks) => {
                started.write(blocks.bytes().start, task.data).await.map(|()| Bytes::new()).map_err(failed_write)
            }
            // Boxed, so that the futures of reads and writes stay small.
            _ => Box::pin(self.execute_other(task, started)).await.map(Bytes::from),
        }
    }

    async fn execute_other(&self, task: Task<'_>, started: &Started) -> Result<Vec<u8>, Refusal> {
        let Task { nexus, mut data, .. } = task;
        match task.command {
            Command::Ask { question, .. } => return Ok(self.answer(question, nexus, task.target)?),
            Command::Allocation { first, most_bytes } => {
                let bytes = self.allocation_window(first);
                return Ok(pages::allocation(
                    bytes.clone(),
                    &started.allocated(bytes).await.map_err(failed_read)?,
                    most_bytes,
                ));
            }
            Command::Verify(blocks) => {
                drop(started.read_exact(blocks.bytes().start, blocks.length_bytes()).await.map_err(failed_read)?)
            }
            Command::Compare(blocks) => {
                equal(started.compare(blocks.bytes().start, &data).await.map_err(failed_read)?)?
            }
            Command::CompareAndWrite(blocks) => {
                let expected = data.split_to(blocks.length_bytes());
                equal(started.compare_and_write(blocks.bytes().start, &expected, data).await.map_err(failed_write)?)?;
            }
            Command::WriteSame { blocks, may_unmap, .. } => {
                let written = match (data.iter().all(|byte| *byte == 0), may_unmap) {
                    (true, true) => started.discard(blocks.bytes()).await,
                    (true, false) => started.zero(blocks.bytes()).await,
                    (false, _) => started.write_repeated(blocks.bytes(), &data).await,
                };
                written.map_err(failed_write)?;
            }
            Command::Unmap { .. } => {
                for blocks in unmap_list(&data, self.blocks())?.into_iter().filter(|blocks| blocks.count > 0) {
                    started.discard(blocks.bytes()).await.map_err(failed_write)?;
                }
            }
            Command::Reserve => self.unit.borrow_mut().reserve(nexus),
            Command::Release => self.unit.borrow_mut().release(nexus),
            Command::ChangeReservations { action, scope_and_type } => {
                let change = self.unit.borrow().reservations().plan(nexus, action, scope_and_type, &data)?;
                self.store(&change).await?;
                self.unit.borrow_mut().apply(change);
            }
            // Every write that was answered is on the disks.
            Command::Synchronize | Command::Ready | Command::Prefetch | Command::Read(_) | Command::Write(_) => {}
        }
        Ok(Vec::new())
    }

    async fn store(&self, change: &Change) -> Result<(), Sense> {
        if change.reservations == *self.unit.borrow().reservations() || planted(Mutant::ReservationsInMemory) {
            return Ok(());
        }
        let value = serde_json::to_vec(&change.reservations).map_err(|_| Sense::INTERNAL_FAILURE)?;
        let stored = self
            .client
            .set_xattr(self.service_file, &reservations_attribute(self.id), &value, XattrMode::CreateOrReplace)
            .await;
        stored.map_err(|error| {
            tracing::warn!(%error, "persistent reservations could not be stored");
            if matches!(error, ErrorKind::NoSpace | ErrorKind::TooLarge) {
                Sense::TOO_MANY_REGISTRATIONS
            } else {
                Sense::INTERNAL_FAILURE
            }
        })
    }

    fn answer(&self, question: Question, nexus: &Nexus, target: &str) -> Result<Vec<u8>, Sense> {
        match question {
            Question::Inquiry { page } => {
                inquiry::answer(page, Some(self.id), Port { target, number: nexus.target_port })
            }
            Question::Sense { as_descriptor } => {
                let sense = self.unit.borrow_mut().take_attention(nexus).unwrap_or(Sense::NONE);
                Ok(if as_descriptor { sense.encode_as_descriptor().to_vec() } else { sense.encode().to_vec() })
            }
            Question::Mode(query) => query.answer(self.medium.get()),
            Question::Capacity10 => Ok(pages::capacity_10(self.medium.get())),
            Question::Capacity16 => Ok(pages::capacity_16(self.medium.get())),
            Question::Opcodes(query) => query.answer(),
            Question::Reservations(report) => Ok(self.unit.borrow().reservations().report(report)),
            Question::Defects { header_bytes, format } => Ok(pages::defects(header_bytes, format)),
            // The target answers it.
            Question::Luns { .. } => Err(Sense::INTERNAL_FAILURE),
        }
    }
}
