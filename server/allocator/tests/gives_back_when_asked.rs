//! Tests that memory freed by a running thread is returned to the OS on request. The test has its own binary
//! because it measures the memory of the whole process.

mod memory;

use memory::{MIB, TAKEN, free_nearly_all, many_small_blocks, resident};

#[test]
fn what_a_living_thread_freed_goes_back_when_asked_although_some_of_it_lives_on() {
    let before = resident();
    let mut blocks = many_small_blocks();
    assert!(resident() > before + TAKEN);
    free_nearly_all(&mut blocks);
    quorate_allocator::give_back();
    let after = resident();
    assert!(
        after < before + TAKEN / 4,
        "{} of {} MiB are still resident",
        (after - before) / MIB,
        TAKEN / MIB
    );
}
