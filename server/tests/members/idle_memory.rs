//! Tests the memory use of an idle member.

use crate::support::Member;

/// The limit on an idle member's anonymous memory, in MiB. It is exceeded if the histograms of sled or
/// openraft, or the unused part of sled's page table, become resident.
const IDLE_MIB_MAX: usize = 9;

#[test]
fn an_idle_member_uses_little_memory() {
    let taken = Member::start(&[]).resident_mib();
    assert!(taken <= IDLE_MIB_MAX, "{taken} MiB");
}
