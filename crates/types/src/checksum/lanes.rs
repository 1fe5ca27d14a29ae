//! Keyed BLAKE3 of sixteen blocks at once, one in each lane of AVX-512.
//!
//! One block fills only four lanes, and the `blake3` crate hashes several inputs only under one key. The results are the crate's.
//! Source: BLAKE3 paper, sections 2.2 to 2.5. Its "chunks" of 1 KiB are called leaves here, and its "blocks" of 64 bytes messages.

use crate::BLOCK_SIZE;
use std::arch::x86_64::{
    __m512i, _MM_HINT_T0, _mm_prefetch, _mm512_add_epi32, _mm512_ror_epi32, _mm512_set1_epi32, _mm512_shuffle_i32x4,
    _mm512_unpackhi_epi32, _mm512_unpackhi_epi64, _mm512_unpacklo_epi32, _mm512_unpacklo_epi64, _mm512_xor_si512,
};
use std::mem::transmute;

pub const LANES: usize = 16;

const MESSAGE_BYTES: usize = 64;
const MESSAGES_PER_LEAF: usize = 16;
/// Sixteen streams that are a page apart defeat the processor's own prefetcher.
const PREFETCH_BYTES: usize = 4 * MESSAGE_BYTES;
const IV: [u32; 4] = [0x6A09_E667, 0xBB67_AE85, 0x3C6E_F372, 0xA54F_F53A];
const LEAF_START: u32 = 1;
const LEAF_END: u32 = 2;
const PARENT: u32 = 4;
const ROOT: u32 = 8;
const KEYED: u32 = 16;

/// One 32-bit word of each lane.
type Words = __m512i;
type ChainingValue = [Words; 8];
type Blocks = [[u8; BLOCK_SIZE]; LANES];

/// An array of `$value` for each `$at`. A loop would stay a loop in a build that is optimised for size, and keep the vectors in memory.
macro_rules! each {
    ($at:ident in $($number:literal)+ => $value:expr) => { [$({ let $at: usize = $number; $value }),+] };
    ($at:ident => $value:expr) => { each!($at in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 => $value) };
}

/// The first eight bytes of each hash, in little-endian order. `None` on a processor without AVX-512.
pub fn hash(keys: &[[u8; 32]; LANES], blocks: &Blocks) -> Option<[u64; LANES]> {
    // SAFETY: the processor has the only feature that the function enables.
    is_x86_feature_detected!("avx512f").then(|| unsafe { hash_trees(keys, blocks) })
}

#[target_feature(enable = "avx512f")]
fn hash_trees(keys: &[[u8; 32]; LANES], blocks: &Blocks) -> [u64; LANES] {
    let key_words: [[[u8; 4]; LANES]; 8] = std::array::from_fn(|word| each!(lane => keys[lane].as_chunks().0[word]));
    // SAFETY: both types are plain bytes of one size.
    let key = unsafe { transmute::<[[[u8; 4]; LANES]; 8], ChainingValue>(key_words) };
    let parent = |children: [ChainingValue; 2], flags: u32| {
        compress(&key, each!(word => children[word / 8][word % 8]), 0, PARENT | flags)
    };
    let [first, second, third, fourth] = each!(leaf in 0 1 2 3 => hash_leaves(&key, blocks, leaf));
    let [low, high, ..] = parent([parent([first, second], 0), parent([third, fourth], 0)], ROOT);
    // SAFETY: as above.
    let [low, high] = unsafe { transmute::<[Words; 2], [[u32; LANES]; 2]>([low, high]) };
    each!(lane => u64::from(high[lane]) << 32 | u64::from(low[lane]))
}

#[target_feature(enable = "avx512f")]
fn hash_leaves(key: &ChainingValue, blocks: &Blocks, leaf: usize) -> ChainingValue {
    let mut value = *key;
    for number in 0..MESSAGES_PER_LEAF {
        let rows = each!(lane => {
            let message: &[u8; MESSAGE_BYTES] = &blocks[lane].as_chunks().0[leaf * MESSAGES_PER_LEAF + number];
            _mm_prefetch::<_MM_HINT_T0>(message.as_ptr().wrapping_add(PREFETCH_BYTES).cast());
            // SAFETY: both types are plain bytes of one size.
            unsafe { transmute::<[u8; MESSAGE_BYTES], Words>(*message) }
        });
        let start = if number == 0 { LEAF_START } else { 0 };
        let end = if number == MESSAGES_PER_LEAF - 1 { LEAF_END } else { 0 };
        value = compress(&value, transpose(rows), leaf as u32, start | end);
    }
    value
}

/// From one message in each vector to one word of all messages in each: first within the quarters of a vector, and then between them.
#[inline]
#[target_feature(enable = "avx512f")]
fn transpose(rows: [Words; 16]) -> [Words; 16] {
    let pairs = each!(at => {
        let (even, odd) = (rows[at & !1], rows[at | 1]);
        if at & 1 == 0 { _mm512_unpacklo_epi32(even, odd) } else { _mm512_unpackhi_epi32(even, odd) }
    });
    let quarters = each!(at => {
        let from = (at & !3) | ((at >> 1) & 1);
        let (even, odd) = (pairs[from], pairs[from + 2]);
        if at & 1 == 0 { _mm512_unpacklo_epi64(even, odd) } else { _mm512_unpackhi_epi64(even, odd) }
    });
    macro_rules! deal_quarters {
        ($vectors:ident, $distance:literal) => {
            each!(at => {
                let (even, odd) = ($vectors[at & !$distance], $vectors[at | $distance]);
                if at & $distance == 0 { _mm512_shuffle_i32x4::<0x88>(even, odd) } else { _mm512_shuffle_i32x4::<0xdd>(even, odd) }
            })
        };
    }
    let halves = deal_quarters!(quarters, 4);
    deal_quarters!(halves, 8)
}

#[inline]
#[target_feature(enable = "avx512f")]
fn compress(value: &ChainingValue, mut message: [Words; 16], counter: u32, flags: u32) -> ChainingValue {
    let constants = [IV[0], IV[1], IV[2], IV[3], counter, 0, MESSAGE_BYTES as u32, KEYED | flags];
    let mut state =
        each!(at => if at < 8 { value[at % 8] } else { _mm512_set1_epi32(constants[at % 8].cast_signed()) });
    macro_rules! mix {
        ($first:literal, $second:literal; $($a:literal $b:literal $c:literal $d:literal: $word:literal),+) => {
            $(state[$a] = _mm512_add_epi32(_mm512_add_epi32(state[$a], message[$word]), state[$b]);)+
            $(state[$d] = _mm512_ror_epi32::<$first>(_mm512_xor_si512(state[$d], state[$a]));)+
            $(state[$c] = _mm512_add_epi32(state[$c], state[$d]);)+
            $(state[$b] = _mm512_ror_epi32::<$second>(_mm512_xor_si512(state[$b], state[$c]));)+
        };
    }
    for _round in 0..7 {
        mix!(16, 12; 0 4 8 12: 0, 1 5 9 13: 2, 2 6 10 14: 4, 3 7 11 15: 6);
        mix!(8, 7; 0 4 8 12: 1, 1 5 9 13: 3, 2 6 10 14: 5, 3 7 11 15: 7);
        mix!(16, 12; 0 5 10 15: 8, 1 6 11 12: 10, 2 7 8 13: 12, 3 4 9 14: 14);
        mix!(8, 7; 0 5 10 15: 9, 1 6 11 12: 11, 2 7 8 13: 13, 3 4 9 14: 15);
        message = each!(from in 2 6 3 10 7 0 4 13 1 11 12 5 9 14 15 8 => message[from]);
    }
    each!(word in 0 1 2 3 4 5 6 7 => _mm512_xor_si512(state[word], state[word + 8]))
}
