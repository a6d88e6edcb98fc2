//! Large zeroed allocations that are not resident until they are written.
//!
//! sled allocates 6 MiB of zeroed memory for its page table and uses only a few kilobytes of it. If memory
//! next to such an allocation was freed earlier, mimalloc clears the allocation by writing zeros, which makes
//! all 6 MiB resident.

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

use crate::remote_frees::count_allocation;

/// The size in bytes from which a zeroed allocation is left to the kernel to zero lazily. Smaller allocations
/// would not benefit, because they are buffers that will soon be filled.
const LARGE: usize = 2 << 20;
/// Alignment in bytes for `madvise`: a multiple of all common page sizes.
const PAGE_ALIGNMENT: usize = 64 << 10;

/// A global allocator that wraps mimalloc and lets the kernel zero large allocations lazily.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: every block is allocated by mimalloc with the requested layout.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size());
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size());
        // SAFETY: the caller upholds the `GlobalAlloc` contract, and the new block is not shared yet.
        unsafe {
            if layout.size() < LARGE {
                return MiMalloc.alloc_zeroed(layout);
            }
            let block = MiMalloc.alloc(layout);
            if !block.is_null() {
                clear(block, layout.size());
            }
            block
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_allocation(size);
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

/// Zeroes a block by discarding its whole pages and writing zeros to the unaligned parts at both ends.
///
/// # Safety
/// `block` must be a mimalloc allocation of at least [`LARGE`] bytes that the caller owns.
#[cold]
unsafe fn clear(block: *mut u8, size: usize) {
    let before = block.addr().wrapping_neg() % PAGE_ALIGNMENT;
    let after = (size - before) % PAGE_ALIGNMENT;
    // SAFETY: the unaligned head, the whole pages and the unaligned tail all lie within the block.
    unsafe {
        if drop_pages(block.add(before), size - before - after) {
            block.write_bytes(0, before);
            block.add(size - after).write_bytes(0, after);
        } else {
            block.write_bytes(0, size);
        }
    }
}

/// Discards the pages and returns whether they now read as zeros. madvise(2) guarantees zeros for private
/// anonymous memory, which is the kind that mimalloc uses.
#[cfg(target_os = "linux")]
unsafe fn drop_pages(first: *mut u8, size: usize) -> bool {
    // SAFETY: the caller owns these pages.
    unsafe {
        // If mimalloc is configured to use huge pages, `madvise` may skip the last page without an error.
        // Detect that by setting the last byte to 1 and checking that it reads as 0 afterwards.
        let last = first.add(size - 1);
        last.write(1);
        rustix::mm::madvise(first.cast(), size, rustix::mm::Advice::LinuxDontNeed).is_ok() && last.read() == 0
    }
}

#[cfg(not(target_os = "linux"))]
unsafe fn drop_pages(_first: *mut u8, _size: usize) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    #[test]
    fn clear_zeroes_a_block_but_not_its_neighbours() {
        for (start, size) in
            [(0, LARGE), (1, LARGE), (4096, LARGE + 1), (PAGE_ALIGNMENT - 1, LARGE + PAGE_ALIGNMENT + 7)]
        {
            let mut used = vec![0xff_u8; 2 * LARGE];
            let mut expected = used.clone();
            expected[start..start + size].fill(0);
            // SAFETY: the range lies within `used`.
            unsafe { clear(used.as_mut_ptr().add(start), size) };
            assert!(used == expected, "clear must zero exactly {size} bytes at offset {start}");
        }
    }
}
