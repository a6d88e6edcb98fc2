//! The Rust SDK of Quorate: sessions, znodes, watches and recipes. docs/develop/sdk.md is the user guide.
//!
//! ```
//! # quorate_fake::with_endpoint(async |endpoint| {
//! use quorate::{Client, CreateMode};
//!
//! // `endpoint` is a member's client address, such as "127.0.0.1:7400".
//! let client = Client::builder().endpoints([endpoint]).connect().await?;
//! client.create("/greeting", "hello").await?;
//! assert_eq!(client.get("/greeting").await?.data, Some("hello".into()));
//!
//! let worker = client.create("/worker-", "").mode(CreateMode::EphemeralSequential).await?;
//! println!("{} exists until the session ends", worker.path);
//! client.close().await?;
//! # Ok(())
//! # });
//! ```
//!
//! - [`Client`]: a handle to a session; [`ClientBuilder`]: its options;
//! - [`calls`]: operations on the tree; [`Transaction`]: several operations applied atomically;
//! - [`watch`]: event streams; [`SessionState`]: whether the session is connected, suspended or ended;
//! - [`registry`]: service registration and discovery; [`ring`]: consistent hashing of keys to instances;
//! - [`balance`]: load-balanced gRPC channels to a registered service;
//! - [`failover`]: sessionless calls that fail over between members; [`admin`]: cluster administration;
//! - [`tls`]: encrypted connections;
//! - [`recipes`]: locks, elections, barriers, queues and caches;
//! - [`config`]: configuration values, with their history;
//! - [`testing`]: a local cluster for an application's tests;
//! - [`proto`]: the generated gRPC clients, for calls without a session.
//!
//! TLS support is the `tls` feature, which is on by default. Disabling it removes the rustls and ring
//! dependencies.
//!
//! Requests take effect in call order. A write is applied exactly once, even across reconnects. Reads are
//! linearizable by default, and never see writes that were sent after them (see [`Error::Overtaken`]). A
//! watch delivers each event exactly once, or reports a gap. When a session ends, writes that are still in
//! flight fail with [`Error::OutcomeUnknown`], and the [`Client`] opens the next one. docs/reference/semantics.md has the details.

pub mod admin;
pub mod balance;
pub mod calls;
mod chroot;
mod client;
pub mod config;
mod credential;
mod error;
pub mod failover;
#[cfg(feature = "named-clusters")]
pub mod named_cluster;
mod options;
mod pending;
pub mod recipes;
pub mod registry;
mod renewal;
pub mod ring;
mod session;
mod sync;
pub mod testing;
pub mod tls;
pub mod transaction;
pub mod watch;

pub use calls::{Children, Created, Node};
pub use chroot::Chroot;
pub use client::Client;
pub use credential::Credential;
pub use error::{Error, Result};
pub use options::ClientBuilder;
pub use pending::Pending;
pub use session::{SessionEvent, SessionState};
pub use transaction::{Committed, Transaction};
pub use watch::{NodeEvent, OneShot, Watch, WatchEvent};

pub use quorate_core::access::acl::{AclEntry, Identity, Permissions};
pub use quorate_core::codec::released::WriteResult;
pub use quorate_core::error::{Error as Rejection, ErrorCause, ErrorKind, Recovery};
pub use quorate_core::id::{MemberId, Position, SessionId, Timestamp, Zxid};
pub use quorate_core::operations::reply::{Child, SessionInfo};
pub use quorate_core::operations::request::Consistency;
pub use quorate_core::tree::znode::{CreateMode, Stat};
pub use quorate_core::watches::change::{EventKind, Value};

/// Extracts the Quorate error from a gRPC status.
pub use quorate_proto::convert::error_from_status;
/// The generated gRPC clients and messages, for calls without a session. [`ClientBuilder::channel`]
/// connects them.
///
/// Unlike the rest of this crate, messages can gain fields in any release. End their struct literals with
/// `..Default::default()`.
pub use quorate_proto::v1 as proto;
