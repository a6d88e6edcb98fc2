//! Test helpers that allocate memory and free nearly all of it.

#[global_allocator]
static ALLOCATOR: quorate_allocator::Allocator = quorate_allocator::Allocator;

pub const MIB: usize = 1 << 20;
/// Bytes that a test allocates.
pub const ALLOCATED: usize = 128 * MIB;

pub fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("procfs is mounted");
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok());
    pages.expect("the second field of statm is the number of resident pages") * 4096
}

pub fn many_small_blocks() -> Vec<Box<[u8]>> {
    (0..ALLOCATED / 256).map(|number| vec![number as u8; 256].into()).collect()
}

/// Frees all of `blocks` except one per megabyte. The remaining blocks keep almost every mimalloc segment in
/// use, so that mimalloc cannot simply release whole segments.
pub fn free_nearly_all(blocks: &mut Vec<Box<[u8]>>) {
    let mut number = 0;
    blocks.retain(|_| {
        number += 1;
        number % 4096 == 0
    });
    assert_eq!(blocks.len(), ALLOCATED / 256 / 4096);
}
