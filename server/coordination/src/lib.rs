//! Sessions, reads, writes and watches: the [`Coordinator`] serves them for every frontend.
//!
//! - [`connection`]: opens and resumes sessions, and serves a session's requests in order;
//! - [`write`](mod@write): turns a request into a command and tracks it until it has applied here;
//! - [`read`]: waits until this member's state is fresh enough; [`view`]: local reads without a wait;
//! - [`watcher`]: watches without a session; [`lock_listing`]: lists locks and elections;
//! - [`serving`]: moves clients away from a stale member;
//! - [`heartbeat`]: batches session heartbeats for the leader; [`deadlines`], [`expiry`]: expire sessions;
//! - `silences`: carries the timers of silent sessions from one leader to the next;
//! - `node_deadlines`, `node_expiry`: expire TTL and container nodes;
//! - [`outages`]: keeps the time without a quorum from counting against timers;
//! - `kv_sessions`: opens Consul's sessions, and enforces their health checks;
//! - `leader`: fences leader-only work by term; `system_nodes`: nodes that the server maintains;
//! - [`access`]: enforces the access policy, and ends revoked access;
//! - [`auth`]: turns credentials into identities; [`limits`], [`check_targets`]: validate requests.

pub mod access;
mod acl_ids;
pub mod auth;
mod capabilities;
pub mod check_targets;
pub mod connection;
mod coordinator;
pub mod deadlines;
pub mod expiry;
pub mod exports;
pub mod heartbeat;
mod kv_sessions;
mod leader;
pub mod limits;
pub mod lock_listing;
mod next_due;
mod node_deadlines;
mod node_expiry;
pub mod outages;
pub mod read;
pub mod restore_grace;
pub mod serving;
mod silences;
mod slow_requests;
mod system_nodes;
mod team_sessions;
pub mod view;
pub mod watcher;
pub mod write;

pub use capabilities::{Authorizer, Availability, Reads, Sessions, System, View, Writes};
pub use coordinator::Coordinator;
pub use quorate_state::client_memory;
pub use quorate_state::sessions::{inbox, outbox};
