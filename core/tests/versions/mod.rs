//! The cluster versions at which the property tests run.

use proptest::prelude::*;
use quorate_core::cluster::version::{ClusterVersion, NEWEST_VERSION};
use quorate_core::operations::command::{Command, Operation, Origin};
use quorate_core::state::State;

/// Generates the cluster version of a case: the newest, at which clusters serve, or the first, at which logs begin.
pub fn versions() -> impl Strategy<Value = ClusterVersion> {
    prop_oneof![2 => Just(NEWEST_VERSION), 1 => Just(ClusterVersion::FIRST)]
}

/// Raises an empty state to `version`, which takes no zxid.
pub fn upgraded(mut state: State, version: ClusterVersion) -> State {
    let operation = Operation::Upgrade { cluster_version: version.0, release: String::new(), cluster: 7 };
    state.apply(&Default::default(), &Command { origin: Origin::Internal, identities: [].into(), operation });
    assert_eq!(state.cluster_version(), version);
    state
}
