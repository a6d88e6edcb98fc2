//! Keeps another system's instances in the registry, as one [source](quorate_core::registry::source).
//!
//! ```text
//!   Source ── events ──▶ its view ──▶ Desired ──▶ syncer ◀──▶ registry
//! ```
//!
//! - A [`Source`] watches the other system, and derives what each service should contain. There are two:
//!   [`kubernetes`] and [`zookeeper`].
//! - `registry` makes one service equal to that, and notices changes by other clients.
//! - `replica` waits for the lock. Its holder, the `syncer`, takes what may differ from its `queue`, and retries
//!   its `failures`.

mod departed;
mod failures;
pub mod kubernetes;
mod queue;
mod registry;
mod replica;
mod source;
mod syncer;
pub mod zookeeper;

use std::collections::BTreeSet;
use std::time::Duration;

pub use self::queue::Extent;
pub use self::registry::children;
pub use self::replica::run;
pub use self::source::{Desired, Event, Scope, Source};
use self::source::{is_same_process, merge};

/// The settings that all kinds of sources have.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The source's name, which all its replicas share.
    pub source: String,
    /// The name of this replica, for operators.
    pub replica: String,
    /// The namespaces to sync; empty for all.
    pub namespaces: BTreeSet<String>,
    /// The namespaces that may join the services of the team with their name, although they are new to the source.
    pub team_namespaces: BTreeSet<String>,
    /// How long the source may lack a syncer before it is stale.
    pub stale_after: Duration,
}

impl Options {
    fn scopes(&self) -> Vec<Scope> {
        if self.namespaces.is_empty() {
            vec![None]
        } else {
            self.namespaces.iter().cloned().map(Some).collect()
        }
    }
}
