//! The SCSI commands of a thin disk (SPC-4, SBC-3): decoding, reservations, unit attentions, and the data that describe a unit. PURE.
//!
//! Must not know: the transport, and where blocks are stored.
//!
//! | file | subject |
//! |---|---|
//! | `command` | command descriptor blocks and parameter lists |
//! | `opcodes` | the table of supported commands |
//! | `inquiry`, `pages` | what a unit says about itself |
//! | `reservations` | persistent reservations |
//! | `unit` | which initiator may run which command now |
//! | `sense` | why a command fails |

pub mod command;
pub mod inquiry;
pub mod mutants;
pub mod opcodes;
pub mod pages;
pub mod reservations;
mod sense;
#[cfg(test)]
mod tests;
mod unit;

pub use command::{Blocks, Command};
pub use sense::{Refusal, Sense};
pub use unit::{Arrival, Unit};

use serde::{Deserialize, Serialize};

/// ESXi formats no disk with larger logical blocks. The physical block is Weft's, of 4 KiB.
pub const BLOCK_BYTES: usize = 512;
pub const BLOCKS_PER_PHYSICAL: u32 = 8;
/// 32 MiB, the most that ESXi sends.
pub const MAX_TRANSFER_BLOCKS: u32 = 64 << 10;
pub const MAX_COMPARED_BLOCKS: u8 = 255;
/// 512 MiB, which is discarded well within an initiator's timeout.
pub const MAX_UNMAP_BLOCKS: u32 = 1 << 20;
pub const MAX_UNMAP_DESCRIPTORS: u32 = 256;
/// 64 MiB, because a pattern has to be written out.
pub const MAX_WRITE_SAME_BLOCKS: u32 = 128 << 10;

/// An initiator port at one of the target's ports.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct Nexus {
    /// `NAME,i,0xISID`
    pub initiator: String,
    pub target_port: u16,
}

impl Nexus {
    /// Without the session's identifier.
    #[must_use]
    pub fn initiator_name(&self) -> &str {
        self.initiator.rsplit_once(",i,").map_or(&self.initiator, |(name, _)| name)
    }
}

/// By this, multipath knows a unit on all its paths (design 11.4).
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct UnitId([u8; 16]);

impl UnitId {
    /// In the format NAA 6, which Windows clusters ask for. Weft has no OUI, so this one is locally administered: 02-57-46.
    #[must_use]
    pub const fn drawn(mut random: [u8; 16]) -> Self {
        (random[0], random[1], random[2], random[3]) = (0x60, 0x25, 0x74, 0x60 | random[3] & 0x0f);
        Self(random)
    }
}

/// As ESXi, Windows, udev and multipath print it.
impl std::str::FromStr for UnitId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let typed = text.trim().to_ascii_lowercase();
        let bare =
            ["naa.", "wwn-", "scsi-", "0x"].iter().fold(typed.as_str(), |rest, prefix| rest.trim_start_matches(prefix));
        let digits = bare.replace([':', '-'], "");
        // multipath and udev put the type of the designator first.
        let digits = digits.strip_prefix('3').unwrap_or(&digits);
        let number = u128::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 32 && digits.starts_with('6'));
        number.map(|number| Self(number.to_be_bytes())).ok_or_else(|| {
            format!(
                "`{}` is no identifier of a LUN: write `naa.` and 32 hexadecimal digits that begin with 6",
                text.escape_debug()
            )
        })
    }
}

impl std::fmt::Display for UnitId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A big-endian number of up to 8 bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
