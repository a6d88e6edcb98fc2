//! Tests that memory freed by an exited thread is returned to the OS.

mod memory;

use memory::{ALLOCATED, MIB, free_nearly_all, many_small_blocks, resident};

#[test]
fn fragmented_memory_is_released_when_its_thread_exits() {
    quorate_allocator::configure();
    let before = resident();
    let thread = std::thread::spawn(|| {
        let mut blocks = many_small_blocks();
        let peak = resident();
        free_nearly_all(&mut blocks);
        (blocks, peak)
    });
    let (_survivors, peak) = thread.join().expect("the thread does not panic");
    assert!(peak > before + ALLOCATED, "resident memory only grew from {before} to {peak} bytes");
    let after = resident();
    assert!(
        after < before + ALLOCATED / 2,
        "{} of {} MiB are still resident",
        (after - before) / MIB,
        ALLOCATED / MIB
    );
}
