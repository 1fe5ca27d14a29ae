//! What follows the body of every object, so that a flipped bit or a bad sector in it can be repaired without a second copy.
//!
//! The body is cut into 256 stripes. Behind it stand their XOR, and the CRC-32C of each. Any damage within one stripe is repaired, at a cost
//! of 0.4 % and 1 KiB. Must not know: what a body means. Only its decryption proves that a repair was right.

const STRIPES: usize = 256;
const SUMS_BYTES: usize = 4 * STRIPES;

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
    for (stripe, sum) in body.chunks(width).zip(sums.chunks_exact_mut(4)) {
        parity.iter_mut().zip(stripe).for_each(|(parity, byte)| *parity ^= byte);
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
    let sums = stored[width..].chunks_exact(4).zip(found[width..].chunks_exact(4));
    let bad: Vec<usize> = sums.enumerate().filter(|(_, (stored, found))| stored != found).map(|(at, _)| at).collect();
    // Where only a sum is damaged, the two parities are equal and nothing changes.
    if let [stripe] = bad[..] {
        let difference = stored[..width].iter().zip(&found).map(|(stored, found)| stored ^ found);
        body.iter_mut().skip(stripe * width).zip(difference).for_each(|(byte, difference)| *byte ^= difference);
    }
    Some((body, stored == found))
}

#[cfg(test)]
mod tests {
    use super::*;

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
