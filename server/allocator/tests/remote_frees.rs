//! Tests that buffers which another thread frees are reused. The test measures the whole process, so it has
//! its own binary.

#[allow(dead_code, reason = "the other tests use the rest")]
mod memory;

use memory::{MIB, resident};

#[test]
fn large_buffers_that_another_thread_frees_do_not_pile_up() {
    quorate_allocator::configure();
    let before = resident();
    let (sender, buffers) = std::sync::mpsc::sync_channel(0);
    std::thread::spawn(move || (0..200).try_for_each(|_| sender.send(vec![1_u8; MIB])));
    let peak = buffers.iter().map(|_| resident()).max().expect("buffers arrive");
    assert!(peak < before + 32 * MIB, "{} MiB more", (peak - before) / MIB);
}
