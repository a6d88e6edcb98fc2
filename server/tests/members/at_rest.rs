//! What a member takes while nobody asks it for anything.

use crate::support::Member;

/// Half of what it would be with the histograms that sled and openraft keep and nobody reads.
const OWN_MIB_MAX: usize = 25;

#[test]
fn a_member_that_has_nothing_to_do_takes_little_memory() {
    let taken = Member::start(&[]).resident_mib();
    assert!(taken <= OWN_MIB_MAX, "{taken} MiB");
}
