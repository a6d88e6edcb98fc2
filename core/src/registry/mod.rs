//! The service registry: namespaces, services and instances, stored in the znode tree.
//!
//! ```text
//!   /quorate/registry/<namespace>/<service>/instances/<id>    one encoded instance
//!                                          /policy            the traffic policy; its children are `routes`, `keys` and `identity`
//!                                          /imports           instances copied from linked clusters
//!                                          /exports           the clusters that may copy this service
//!                                          /shards            the number of shards, and their locks
//! ```
//!
//! Each instance is a znode, so registering is an ordinary write. An instance that belongs to a session or a
//! lease is ephemeral, and is removed when that expires. Any other instance is persistent, and the cluster
//! can check its health.
//!
//! - [`names`] validates names, and [`layout`] converts between names and paths.
//! - [`instance`] and [`policy`] define the stored types, which the [codec](crate::codec) encodes.
//! - [`extensions`] adds tags and other newer attributes to an instance, and a [`ParsedEntry`] holds them typed.
//! - [`health_check`] and [`probe`] define an instance's health checks.
//! - [`state`] holds an instance's health and mode as types, and decides whether it may get traffic.
//! - [`plan`] turns each change into a transaction, from the guarded writes of [`registration`].
//! - [`service`] is an immutable view of one version of a service, with its hash ring.
//! - [`keys`] holds the policy's options for keys, and [`ownership`] finds where clients disagree on them.
//! - [`identity`] holds the names that a service's instances must prove.
//! - [`shards`] maps keys to shards, and shards to the instances that hold them.
//! - `address` checks that clients can dial an instance.
//! - `entries` stores a service's instances so that its versions share memory.
//! - [`catalog`] indexes all services, and follows the tree's changes.
//! - [`import`] stores the instances copied from linked clusters, and [`source`] marks those from Kubernetes.
//! - [`locality`] ranks instances by their distance from a caller.
//! - [`selection`] decides which instances receive a caller's traffic, and [`routes`] routes by path and
//!   header. [`routing`] puts the result into a table for callers in other languages.
//! - [`filter`] filters instances, and [`configuration`] stores named values with a history.
//!
//! The server, not this module, runs the health checks and manages leases.

mod address;
pub mod catalog;
#[doc(hidden)]
pub mod check_secrets;
pub mod configuration;
mod entries;
pub mod exclusion;
pub mod extensions;
pub mod filter;
pub mod health_check;
mod id_hashing;
pub mod identity;
pub mod import;
pub mod instance;
pub mod keys;
pub mod layout;
pub mod locality;
pub mod names;
pub mod ownership;
mod parsed;
pub mod plain_writes;
pub mod plan;
pub mod policy;
pub mod policy_edit;
pub mod probe;
pub mod registration;
pub mod routes;
pub mod routing;
pub mod selection;
pub mod service;
pub mod shards;
pub mod source;
pub mod state;

pub use catalog::Catalog;
pub use extensions::{Alias, CatalogCheck, CatalogEntry};
pub use filter::Filter;
pub use health_check::{CheckState, HealthCheck};
pub use identity::{PeerName, ServiceIdentity};
pub use import::{Import, Imported};
pub use instance::{Check, CheckKind, Health, Instance, Locality, Mode, Status};
pub use keys::{KeyOptions, PointsPerWeight, RingKey};
pub use layout::ServiceName;
pub use parsed::ParsedEntry;
pub use policy::{Balancing, Policy};
pub use probe::{HttpProbe, Probe, ProbeTls};
pub use selection::Selection;
pub use service::{Delta, Entry, PolicyEntry, Service, ServiceRing};
pub use state::{Departure, HealthState, InstanceState, Phase};
