//! Large blocks of zeros that take no memory until they are written.
//!
//! sled asks for 6 MiB of zeros for its page table, and uses a few kilobytes of them. mimalloc writes such zeros
//! itself once anything was freed beside them, which makes all of them resident.

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

/// Smaller blocks of zeros are buffers, which are about to be filled.
const LARGE: usize = 2 << 20;
/// A multiple of the usual sizes of pages.
const PAGES: usize = 64 << 10;

/// mimalloc, with large blocks of zeros from the kernel.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: every block is one of mimalloc's, with the layout that was asked for.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on, and a new block is nobody else's.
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
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

/// Drops the whole pages of a block, and writes zeros to what is before and behind them.
///
/// # Safety
/// It is a block of mimalloc that the caller owns, of at least [`LARGE`] bytes.
#[cold]
unsafe fn clear(block: *mut u8, size: usize) {
    let before = block.addr().wrapping_neg() % PAGES;
    let behind = (size - before) % PAGES;
    // SAFETY: all three parts lie within the block.
    unsafe {
        if drop_pages(block.add(before), size - before - behind) {
            block.write_bytes(0, before);
            block.add(size - behind).write_bytes(0, behind);
        } else {
            block.write_bytes(0, size);
        }
    }
}

/// Returns whether the pages are zeros now. madvise(2) promises that of private anonymous memory, which mimalloc's is.
#[cfg(target_os = "linux")]
unsafe fn drop_pages(first: *mut u8, size: usize) -> bool {
    // SAFETY: the caller owns these pages.
    unsafe {
        // Of huge pages, which mimalloc can be told to use, the last may stay as it is without an error.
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
    fn a_used_block_becomes_zeros_and_its_neighbours_stay() {
        for (start, size) in [(0, LARGE), (1, LARGE), (4096, LARGE + 1), (PAGES - 1, LARGE + PAGES + 7)] {
            let mut used = vec![0xff_u8; 2 * LARGE];
            let mut expected = used.clone();
            expected[start..start + size].fill(0);
            // SAFETY: it is a part of `used`.
            unsafe { clear(used.as_mut_ptr().add(start), size) };
            assert!(used == expected, "{size} bytes from {start} on");
        }
    }
}
