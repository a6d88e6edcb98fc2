//! The imports invariant: data that the cluster imports from a linked (remote) cluster never reverts to an
//! older version, and never disappears. A mirrored value and its history have the content of the version that
//! the cluster has recorded for them.

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::registry::layout::LINKS;
use quorate_core::registry::{Import, ServiceName, configuration};
use quorate_core::state::{Caller, State};

use crate::simulation::linked_cluster::{EXPORTED, LINK};

/// The versions of the data imported from the linked cluster. 0 means that nothing was imported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Imports {
    /// The version of the imported service.
    pub service: u64,
    /// The version of the imported configuration value.
    pub value: u64,
    /// The version in the value's first revision.
    history: u64,
    /// The version that the cluster has recorded as mirrored.
    recorded: u64,
}

impl Imports {
    /// Reads the imported versions from a member's state.
    pub fn of(state: &State) -> Imports {
        let service = || {
            let path = EXPORTED.parse::<ServiceName>().ok()?.import_path(LINK);
            Some(Import::decode(&data(state, path)?).ok()?.version)
        };
        let number = |path: Option<String>| {
            str::from_utf8(&data(state, path?)?).ok()?.rsplit(' ').next()?.parse().ok()
        };
        Imports {
            service: service().unwrap_or(0),
            value: number(configuration::path(EXPORTED).ok()).unwrap_or(0),
            history: number(configuration::revision_path(EXPORTED, 1).ok()).unwrap_or(0),
            recorded: number(Some(format!("{LINKS}/{LINK}/values/{EXPORTED}"))).unwrap_or(0),
        }
    }

    /// Records the imported versions after a log entry was applied.
    ///
    /// # Errors
    /// Fails if either version is lower than before, or if the value differs from its source.
    pub fn advance(&mut self, next: Imports) -> Result<(), String> {
        let previous = std::mem::replace(self, next);
        if next.value != next.recorded || next.history != next.recorded {
            return Err(format!("the mirrored value differs from its source: {next:?}"));
        }
        match next.service >= previous.service && next.value >= previous.value {
            true => Ok(()),
            false => Err(format!("imported versions regressed from {previous:?} to {next:?}")),
        }
    }
}

fn data(state: &State, path: String) -> Option<Bytes> {
    match state.read(
        &ReadRequest::Get { path, watch: None },
        &Caller { identities: &[Identity::superuser()], session: None },
    ) {
        Ok(ReadResult::Data { data, .. }) => data,
        _ => None,
    }
}
