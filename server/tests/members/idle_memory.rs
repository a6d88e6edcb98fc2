//! Tests the memory use of an idle member.

use crate::support::Member;

/// The limit on an idle member's anonymous memory, in MiB. It is exceeded if the histograms of sled or
/// openraft, or the unused part of sled's page table, become resident. The smallest of these takes 6 MiB.
const IDLE_MIB_MAX: usize = 12;

#[test]
fn an_idle_member_uses_little_memory() {
    let taken = Member::start(&[("--worker-threads", "1")]).resident_mib();
    assert!(taken <= IDLE_MIB_MAX, "{taken} MiB");
}
