//! What a member takes while nobody asks it for anything.

use crate::support::Member;

/// Exceeded if the histograms of sled or openraft take memory, or the empty part of sled's page table.
const OWN_MIB_MAX: usize = 9;

#[test]
fn a_member_that_has_nothing_to_do_takes_little_memory() {
    let taken = Member::start(&[]).resident_mib();
    assert!(taken <= OWN_MIB_MAX, "{taken} MiB");
}
