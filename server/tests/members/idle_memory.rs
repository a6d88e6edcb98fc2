//! Tests the memory use of an idle member.

use crate::support::Member;

/// The limit on an idle member's anonymous memory, in MiB. It is low enough to fail the test if any of three
/// large allocations becomes resident: sled's histograms, openraft's histograms, or the unused part of sled's
/// page table. Each takes at least 6 MiB.
const IDLE_MIB_MAX: usize = 12;

#[test]
fn an_idle_member_uses_little_memory() {
    let taken = Member::start(&[("--worker-threads", "1")]).resident_mib();
    assert!(taken <= IDLE_MIB_MAX, "{taken} MiB");
}
