//! Finds the long-lived blocks that keep freed memory from being reused or returned.
//!
//! mimalloc keeps blocks of one size in a *page*, and each page belongs to one thread. Only that thread can fill the
//! page's holes, or see how many there are.

use libmimalloc_sys::{
    mi_heap_contains_block, mi_heap_get_default, mi_is_in_heap_region, mi_unsafe_heap_page_is_under_utilized,
};

/// `MI_MEDIUM_OBJ_SIZE_MAX` of mimalloc 2. A larger block has a page to itself.
const SHARED_BYTES_MAX: usize = 64 << 10;
/// A page is worth emptying if at most this percentage of its blocks is in use.
const SPARSE_PERCENT: usize = 90;

/// Returns whether the calling thread should replace `block` by a copy: it is in another thread's page, or in a sparse
/// one. Returns false for memory that mimalloc has not allocated.
pub fn should_move(block: &[u8]) -> bool {
    if block.is_empty() || block.len() > SHARED_BYTES_MAX {
        return false;
    }
    let pointer = block.as_ptr().cast();
    // SAFETY: the first call accepts any pointer. The second gets one into live memory of mimalloc, and reads the
    // page's owner atomically. The third reads the page's counters, and runs only if this thread owns the page.
    unsafe {
        let heap = mi_heap_get_default();
        mi_is_in_heap_region(pointer)
            && (!mi_heap_contains_block(heap, pointer)
                || mi_unsafe_heap_page_is_under_utilized(heap, pointer.cast_mut(), SPARSE_PERCENT))
    }
}
