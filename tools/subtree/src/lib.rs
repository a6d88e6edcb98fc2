//! Reads, compares and writes a subtree. Restores, imports, exports, `quorate cp` and the console all copy with
//! this crate, so they share its rules. Each brings its own connection, and therefore its own rights.
//!
//! ```text
//! source: Tree --+
//!                +--> pairs --> planner --> Plan      (check)
//! target: Tree --+                 +------> Writer    (write)
//! ```
//! - A [`Tree`] streams [`Node`]s in [tree order](order). It is a cluster ([`Walk`], or bulk reads), a restored
//!   [state](StateTree), or a [`file`](mod@file).
//! - A [`Copier`] first compares both trees, and returns a [`Plan`] with everything that it cannot keep. It then
//!   reads them again, and writes the differences. So memory does not grow with the tree, and an interrupted copy
//!   can be repeated.
//! - [`differences`] only compares, and a [`Cursor`] only lists.
//!
//! Invariants of a copy:
//! - It creates, changes and deletes no ephemeral node, no held Consul key and no lock-delay.
//! - It lowers no counter of an existing node.
//! - No value is readable, even briefly, by a client that its own ACL denies.

mod cursor;
mod node;
mod scope;
mod tree;
mod walk;

mod consul;
pub mod file;
mod pairs;

mod copier;
mod diff;
mod headroom;
mod plan;
mod planner;
mod rights;

mod batch;
mod probe;
mod write;

pub use batch::{BatchLimits, Mode, Outcome, Writer};
pub use consul::WithoutSessionKeys;
pub use copier::{Copier, Options, Origin, Progress};
pub use cursor::{Children, Cursor, Lister, Visit};
pub use diff::{Difference, differences};
pub use headroom::Quota;
pub use node::{Node, is_masked, order};
pub use plan::{Action, Change, List, Plan, Warning};
pub use scope::{SYSTEM_ROOT, Scope, ancestors, is_user_path};
pub use tree::{Listed, Moved, Nodes, StateTree, Tree};
pub use walk::{Reader, Walk};

/// The errors of a [`Tree`] or a [`Writer`], which must also hold the reasons why a copy is rejected.
pub trait Failure: From<quorate_core::error::Error> + Send + 'static {}

impl<E: From<quorate_core::error::Error> + Send + 'static> Failure for E {}
