//! Tests that memory freed by a running thread is returned to the OS on request. The test has its own binary
//! because it measures the memory of the whole process.

mod memory;

use memory::{ALLOCATED, MIB, free_nearly_all, many_small_blocks, resident};

#[test]
fn fragmented_memory_is_released_on_request() {
    let before = resident();
    let mut blocks = many_small_blocks();
    assert!(resident() > before + ALLOCATED);
    free_nearly_all(&mut blocks);
    quorate_allocator::release_memory();
    let after = resident();
    assert!(
        after < before + ALLOCATED / 4,
        "{} of {} MiB are still resident",
        (after - before) / MIB,
        ALLOCATED / MIB
    );
}
