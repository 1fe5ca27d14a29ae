//! The program's allocator: mimalloc, and in a mount the C library's for all but the smallest blocks.
//!
//! A node frees buffers on other threads than it allocates them on, which costs glibc locks and fresh pages. But mimalloc keeps megabytes for
//! each size of block, and writes the zeros of a reused one, such as fuser's buffer of 16 MiB. glibc merges free blocks of any size, so its
//! heap stays close to the most that was in use, which a mount's scheduler bounds.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, Ordering};
use weft_client::MemoryLimit;

const SMALL_BYTES: usize = 256;
/// Above the buffer of any request, so that those need no fresh pages.
const OWN_MAPPING_BYTES: i32 = 2 << 20;

static HAS_ONE_HEAP: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    safe fn mi_is_in_heap_region(block: *const u8) -> bool;
}

/// For a mount, before it starts threads.
pub fn use_one_heap(memory: MemoryLimit) {
    let unreturned_bytes = i32::try_from(memory.burst_bytes() / 4).unwrap_or(i32::MAX);
    #[cfg(target_env = "gnu")]
    for (option, value) in [
        (libc::M_ARENA_MAX, 1),
        (libc::M_MMAP_THRESHOLD, OWN_MAPPING_BYTES),
        (libc::M_TRIM_THRESHOLD, unreturned_bytes),
    ] {
        // SAFETY: it takes the allocator's lock, and changes no block.
        unsafe { libc::mallopt(option, value) };
    }
    HAS_ONE_HEAP.store(true, Ordering::Relaxed);
}

fn is_for_libc(bytes: usize) -> bool {
    bytes > SMALL_BYTES && HAS_ONE_HEAP.load(Ordering::Relaxed)
}

fn is_of_libc(block: *const u8, layout: Layout) -> bool {
    is_for_libc(layout.size()) && !mi_is_in_heap_region(block)
}

pub struct BySize;

// SAFETY: each call goes to the allocator that owns the block, under the caller's own guarantees.
unsafe impl GlobalAlloc for BySize {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above.
        unsafe { if is_for_libc(layout.size()) { System.alloc(layout) } else { MiMalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above.
        unsafe { if is_for_libc(layout.size()) { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: see above.
        unsafe {
            if is_of_libc(block, layout) { System.dealloc(block, layout) } else { MiMalloc.dealloc(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: see above. The caller guarantees that the new size is valid for the alignment, and the copy fits into both blocks.
        unsafe {
            match (is_of_libc(block, layout), is_for_libc(bytes)) {
                (true, true) => System.realloc(block, layout, bytes),
                (false, false) => MiMalloc.realloc(block, layout, bytes),
                _ => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, layout.size().min(bytes));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_keep_their_contents_between_the_allocators() {
        let (mut block, earlier) = (vec![7u8; 100_000], vec![7u8; 40 << 20]);
        use_one_heap(MemoryLimit::default());
        assert!(mi_is_in_heap_region(block.as_ptr()) && mi_is_in_heap_region(earlier.as_ptr()));
        for bytes in [200_000, 5 << 20, SMALL_BYTES, 9, SMALL_BYTES + 1] {
            block.resize(bytes, 7);
            block.shrink_to_fit();
            assert!(block == earlier[..bytes] && mi_is_in_heap_region(block.as_ptr()) == (bytes <= SMALL_BYTES));
        }
    }
}
