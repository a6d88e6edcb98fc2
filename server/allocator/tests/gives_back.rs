//! Tests that memory freed by an exited thread is returned to the OS.

mod memory;

use memory::{MIB, TAKEN, free_nearly_all, many_small_blocks, resident};

#[test]
fn what_an_ended_thread_freed_goes_back_although_some_of_it_lives_on() {
    quorate_allocator::configure();
    let before = resident();
    let thread = std::thread::spawn(|| {
        let mut blocks = many_small_blocks();
        let peak = resident();
        free_nearly_all(&mut blocks);
        (blocks, peak)
    });
    let (_survivors, peak) = thread.join().expect("the thread does not panic");
    assert!(peak > before + TAKEN, "resident memory only grew from {before} to {peak} bytes");
    let after = resident();
    assert!(
        after < before + TAKEN / 2,
        "{} of {} MiB are still resident",
        (after - before) / MIB,
        TAKEN / MIB
    );
}
