//! The format of a disk and the progress of its conversion, as counters in a node's report.

use crate::data::disks::conversion::{ConversionState, Permit};
use crate::data::disks::local_disk::LocalDisk;
use crate::data::host::Host;
use serde::Serialize;
use weft_proto::admin::NodeReport;
use weft_types::DiskId;

const FORMAT: &str = "format";
const OF_CONVERSION: [&str; 4] = ["conversion_state", "stored_chunks", "unconverted_chunks", "conversion_lacks_bytes"];

#[derive(Clone, Copy, Default, Serialize, Debug)]
pub struct DiskFormat {
    /// `None` when the node does not tell.
    pub format: Option<u64>,
    /// `None` when there is nothing to convert, or the node does not tell.
    pub conversion: Option<DiskConversion>,
}

#[derive(Clone, Copy, Serialize, Debug)]
pub struct DiskConversion {
    pub state: ConversionState,
    pub chunks: u64,
    pub chunks_left: u64,
    pub lacking_bytes: u64,
}

impl DiskConversion {
    #[must_use]
    pub fn percent(self) -> u64 {
        self.chunks.saturating_sub(self.chunks_left) * 100 / self.chunks.max(1)
    }
}

fn counter_name(name: &str, disk: DiskId) -> String {
    format!("{name}_on_{disk}")
}

impl DiskFormat {
    #[must_use]
    pub fn of(report: &NodeReport, disk: DiskId) -> Self {
        let value = |name: &str| {
            let name = counter_name(name, disk);
            report.counters.iter().find(|(counter, _)| *counter == name).map(|(_, value)| *value)
        };
        let [number, chunks, chunks_left, lacking_bytes] = OF_CONVERSION.map(|name| value(name).unwrap_or(0));
        let state = ConversionState::ALL.into_iter().find(|state| *state as u64 == number);
        Self {
            format: value(FORMAT),
            conversion: state.map(|state| DiskConversion { state, chunks, chunks_left, lacking_bytes }),
        }
    }
}

pub(super) fn counters<H: Host>(
    id: DiskId,
    disk: &LocalDisk<H>,
    permit: Permit,
) -> impl Iterator<Item = (String, u64)> {
    let values = disk.conversion(permit).map(|(it, state)| [state as u64, it.chunks, it.chunks_left, it.lacking_bytes]);
    let all = OF_CONVERSION
        .into_iter()
        .zip(values.into_iter().flatten())
        .chain([(FORMAT, disk.store.format_version().into())]);
    all.map(move |(name, value)| (counter_name(name, id), value))
}
