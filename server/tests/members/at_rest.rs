//! Tests the memory use of an idle member.

use crate::support::Member;

/// The limit on an idle member's anonymous memory, in MiB. It is exceeded if the histograms of sled or
/// openraft, or the unused part of sled's page table, become resident.
const OWN_MIB_MAX: usize = 9;

#[test]
fn a_member_that_has_nothing_to_do_takes_little_memory() {
    let taken = Member::start(&[]).resident_mib();
    assert!(taken <= OWN_MIB_MAX, "{taken} MiB");
}
