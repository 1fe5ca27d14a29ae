//! What follows the body of every object, so that a flipped bit or a bad sector in it can be repaired without a second copy.
//!
//! The body is cut into 256 stripes. Behind it stand their XOR, and the CRC-32C of each. Any damage within one stripe is repaired, at a cost
//! of 0.4 % and 1 KiB, and so is a sector across the border of two. The stripes of a small pack are narrower than a sector, so a pack also
//! begins with the XOR of its first blocks: its guard. Must not know: what a body means. Only its decryption proves that a repair was right.

use weft_types::checksum::xor;

const STRIPES: usize = 256;
const SUMS_BYTES: usize = 4 * STRIPES;
const SECTOR_BYTES: usize = 512;
const BLOCK_BYTES: usize = 4096;
/// Sealed. It ends at the border of a block, so that no bad sector takes a part of the guard and of the data.
pub(crate) const GUARD_BYTES: usize = 2 * BLOCK_BYTES;
/// In a larger pack a stripe is wider than a block.
const GUARDED_BLOCKS: usize = 512;

fn stripe_bytes(body_bytes: usize) -> usize {
    body_bytes.div_ceil(STRIPES)
}

pub(crate) fn object_bytes(body_bytes: usize) -> usize {
    body_bytes + stripe_bytes(body_bytes) + SUMS_BYTES
}

/// Of an object with this length. `None`: no object has it.
pub(crate) fn body_bytes(object_bytes: usize) -> Option<usize> {
    let rest = object_bytes.checked_sub(SUMS_BYTES)?;
    let body = rest - rest.div_ceil(STRIPES + 1);
    (body > 0 && body + stripe_bytes(body) == rest).then_some(body)
}

fn trailer_of(body: &[u8]) -> Vec<u8> {
    let width = stripe_bytes(body.len()).max(1);
    let mut trailer = vec![0; width + SUMS_BYTES];
    let (parity, sums) = trailer.split_at_mut(width);
    for (stripe, sum) in body.chunks(width).zip(sums.as_chunks_mut::<4>().0) {
        xor(parity, stripe);
        sum.copy_from_slice(&crc32c::crc32c(stripe).to_le_bytes());
    }
    trailer
}

pub(crate) fn protect(mut body: Vec<u8>) -> Vec<u8> {
    let trailer = trailer_of(&body);
    body.extend(trailer);
    body
}

/// The body that an object had, as far as its trailer tells, and whether the object is as it was written.
pub(crate) fn recover(mut object: Vec<u8>) -> Option<(Vec<u8>, bool)> {
    let stored = object.split_off(body_bytes(object.len())?);
    let (mut body, width) = (object, stored.len() - SUMS_BYTES);
    let found = trailer_of(&body);
    let sums = stored[width..].as_chunks::<4>().0.iter().zip(found[width..].as_chunks::<4>().0);
    let bad: Vec<usize> = sums.enumerate().filter(|(_, (stored, found))| stored != found).map(|(at, _)| at).collect();
    let difference: Vec<u8> = stored[..width].iter().zip(&found).map(|(stored, found)| stored ^ found).collect();
    if let [stripe, ..] = bad[..]
        && bad.iter().all(|other| *other <= stripe + 1)
        && stripe * width < body.len()
    {
        // The damage begins in this stripe, and may go on in the next one or in the parity.
        let (start, end) = (stripe * width, body.len().min((stripe + 1) * width));
        let sum = &stored[width + 4 * stripe..][..4];
        let is_right = |from: &usize| {
            let mut bytes = body[start..end].to_vec();
            xor(&mut bytes[from - start..], &difference[from - start..]);
            crc32c::crc32c(&bytes).to_le_bytes() == sum
        };
        let sectors = (start.next_multiple_of(SECTOR_BYTES)..end).step_by(SECTOR_BYTES);
        if let Some(from) = std::iter::once(start).chain(sectors).find(is_right) {
            xor(&mut body[from..end], &difference[from - start..]);
            xor(&mut body[end..], &difference[..from - start]);
        }
    }
    Some((body, stored == found))
}

/// Of what follows the guard in a pack's body: the XOR of its blocks, and the CRC-32C of each.
pub(crate) fn guard_of(rest: &[u8], guard_bytes: usize) -> Vec<u8> {
    let mut guard = vec![0; guard_bytes];
    let (parity, sums) = guard.split_at_mut(BLOCK_BYTES);
    for (block, sum) in rest.chunks(BLOCK_BYTES).take(GUARDED_BLOCKS).zip(sums.as_chunks_mut::<4>().0) {
        xor(parity, block);
        sum.copy_from_slice(&crc32c::crc32c(block).to_le_bytes());
    }
    guard
}

/// Repairs one block.
pub(crate) fn recover_by_guard(rest: &mut [u8], guard: &[u8]) {
    let mut difference = guard_of(rest, guard.len());
    xor(&mut difference, guard);
    let (parity, sums) = difference.split_at(BLOCK_BYTES);
    let bad = sums.as_chunks::<4>().0.iter().position(|sum| *sum != [0; 4]);
    if let Some(block) = bad.and_then(|bad| rest.chunks_mut(BLOCK_BYTES).nth(bad)) {
        xor(block, parity);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sector_is_repaired_also_across_two_stripes_and_where_the_body_ends() {
        let body: Vec<u8> = (0..(GUARDED_BLOCKS * BLOCK_BYTES) as u32 + 777).map(|at| (at % 251) as u8 + 1).collect();
        let object = protect(body.clone());
        let last = object.len() / BLOCK_BYTES;
        for block in (0..6).chain(last - 4..=last) {
            let mut damaged = object.clone();
            damaged.chunks_mut(BLOCK_BYTES).nth(block).unwrap().fill(0);
            assert!(recover(damaged) == Some((body.clone(), false)), "block {block}");
        }
    }

    #[test]
    fn every_length_is_found_again_and_every_flipped_bit_is_repaired() {
        for length in 1..3000 {
            assert_eq!(body_bytes(protect(vec![0; length]).len()), Some(length));
        }
        for length in [1, 255, 700] {
            let body: Vec<u8> = (0..length).map(|at| (at * 7) as u8).collect();
            let object = protect(body.clone());
            assert_eq!(recover(object.clone()), Some((body.clone(), true)));
            for at in 0..object.len() {
                let mut damaged = object.clone();
                damaged[at] ^= 1 << (at % 8);
                assert_eq!(recover(damaged), Some((body.clone(), false)), "byte {at} of {length}");
            }
        }
    }
}
