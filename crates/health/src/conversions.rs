//! Disks that are being converted to format 5, or wait for that (design 6.4).

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use crate::verdict::{disk_name, of_disk, report_of, short};
use weft_command::units;
use weft_node::data::{ConversionState, DiskFormat};

pub(crate) fn findings(observed: &Observation) -> Vec<Finding> {
    // A conversion takes days on a large disk, and needs nobody.
    let without_alarm = |finding: Finding| Finding { passes_within_seconds: i64::MAX, ..finding };
    let (mut findings, mut waiting) = (Vec::new(), 0);
    for disk in &observed.status.map.disks {
        let Some(it) = report_of(observed, disk.node).and_then(|report| DiskFormat::of(report, disk.id).conversion)
        else {
            continue;
        };
        let warning = |key: &str, what: String| {
            let what = format!("{} {what}", disk_name(observed, disk));
            of_disk(observed, disk, Finding::new(Severity::Warning, format!("{key} of disk {}", short(disk.id)), what))
        };
        match it.state {
            ConversionState::Running if it.chunks > 0 => {
                let what = format!(
                    "is being converted to format 5: {} % done, {} of {} chunks left",
                    it.percent(),
                    it.chunks_left,
                    it.chunks
                );
                findings.push(without_alarm(warning("conversion", what)));
            }
            ConversionState::WaitsForSpace => {
                let more = units::bytes(it.lacking_bytes);
                let what = format!(
                    "needs {more} more free space for its conversion to format 5: delete what is not needed, or add a disk"
                );
                findings.push(warning("space for the conversion", what));
            }
            ConversionState::WaitsForTurn => waiting += 1,
            // Upgrades and quarantines have findings of their own.
            ConversionState::Running | ConversionState::WaitsForUpgrade | ConversionState::InQuarantine => {}
        }
    }
    if waiting > 0 {
        let disks = if waiting == 1 { "1 disk waits".to_owned() } else { format!("{waiting} disks wait") };
        let what =
            format!("{disks} for the conversion to format 5, which runs on one node at a time: see `weft disk list`");
        findings.push(without_alarm(Finding::new(Severity::Warning, "conversions that wait", what)));
    }
    findings
}
