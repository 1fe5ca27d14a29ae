//! INQUIRY: the standard data, and the pages of vital product data.

use crate::{
    BLOCKS_PER_PHYSICAL, MAX_COMPARED_BLOCKS, MAX_TRANSFER_BLOCKS, MAX_UNMAP_BLOCKS, MAX_UNMAP_DESCRIPTORS,
    MAX_WRITE_SAME_BLOCKS, Sense, UnitId,
};

const VENDOR: &[u8; 8] = b"WEFT    ";
/// 1 MiB, which the cluster takes in one request.
const OPTIMAL_TRANSFER_BLOCKS: u32 = 2048;

/// Through which port a unit is asked.
#[derive(Clone, Copy)]
pub struct Port<'a> {
    pub target: &'a str,
    pub number: u16,
}

/// `unit` is `None` at a LUN that has no unit.
///
/// # Errors
/// When there is no such page.
pub fn answer(page: Option<u8>, unit: Option<UnitId>, port: Port<'_>) -> Result<Vec<u8>, Sense> {
    let Some(page) = page else { return Ok(standard(unit)) };
    let unit = unit.ok_or(Sense::NO_SUCH_UNIT)?;
    let body = match page {
        0x00 => vec![0x00, 0x80, 0x83, 0xb0, 0xb1, 0xb2],
        0x80 => unit.to_string().into_bytes(),
        0x83 => identification(unit, port),
        0xb0 => block_limits(),
        // The rotation rate is not reported: a volume may lie on either kind of disk.
        0xb1 => vec![0; 60],
        // UNMAP and both WRITE SAME commands unmap, unmapped blocks read as zeros, and the unit is thin.
        0xb2 => vec![0, 0xe4, 0x02, 0],
        _ => return Err(Sense::INVALID_FIELD),
    };
    Ok([&[0, page], &(body.len() as u16).to_be_bytes(), &body[..]].concat())
}

fn standard(unit: Option<UnitId>) -> Vec<u8> {
    const SPC_4: u8 = 6;
    const HIERARCHICAL_FORMAT_2: u8 = 0x12;
    const MULTI_PORT: u8 = 0x10;
    const QUEUES_COMMANDS: u8 = 0x02;
    // SAM-5, iSCSI, SPC-4 and SBC-3.
    const VERSIONS: [u16; 4] = [0x00a0, 0x0960, 0x0460, 0x04c0];
    let mut data = vec![
        if unit.is_some() { 0 } else { 0x7f },
        0,
        SPC_4,
        HIERARCHICAL_FORMAT_2,
        91,
        0,
        MULTI_PORT,
        QUEUES_COMMANDS,
    ];
    data.extend_from_slice(VENDOR);
    data.extend_from_slice(b"IMAGE           0001");
    data.resize(58, 0);
    data.extend(VERSIONS.map(u16::to_be_bytes).concat());
    data.resize(96, 0);
    data
}

fn identification(unit: UnitId, port: Port<'_>) -> Vec<u8> {
    let designator = |protocol_and_code_set: u8, association_and_type: u8, value: &[u8]| {
        [&[protocol_and_code_set, association_and_type, 0, value.len() as u8], value].concat()
    };
    let name = |text: String| {
        let mut name = text.into_bytes();
        name.resize((name.len() + 1).next_multiple_of(4), 0);
        name
    };
    [
        designator(0x01, 0x03, &unit.0),
        designator(0x02, 0x01, &[VENDOR, unit.to_string().as_bytes()].concat()),
        designator(0x51, 0x94, &u32::from(port.number).to_be_bytes()),
        designator(0x53, 0x98, &name(format!("{},t,0x{:04x}", port.target, port.number))),
        designator(0x53, 0xa8, &name(port.target.to_owned())),
    ]
    .concat()
}

fn block_limits() -> Vec<u8> {
    const ALIGNED_AT_ZERO: u32 = 1 << 31;
    const WRITE_SAME_NEEDS_A_COUNT: u8 = 1;
    let mut page = vec![WRITE_SAME_NEEDS_A_COUNT, MAX_COMPARED_BLOCKS, 0, BLOCKS_PER_PHYSICAL as u8];
    let limits = [
        MAX_TRANSFER_BLOCKS,
        OPTIMAL_TRANSFER_BLOCKS,
        0,
        MAX_UNMAP_BLOCKS,
        MAX_UNMAP_DESCRIPTORS,
        BLOCKS_PER_PHYSICAL,
        ALIGNED_AT_ZERO,
        0,
        MAX_WRITE_SAME_BLOCKS,
    ];
    page.extend(limits.map(u32::to_be_bytes).concat());
    page.resize(60, 0);
    page
}
