//! The service registry: namespaces, services and instances, stored in the tree.
//!
//! ```text
//!   /quorate/registry/<namespace>/<service>/instances/<id>    an instance: its data is the record
//!                                          /policy            the traffic policy
//!                                          /imports, /exports sharing with linked clusters
//! ```
//!
//! An instance is a znode. It is ephemeral if it belongs to a session or a lease; otherwise it is persistent,
//! and the cluster can check its health. So registering is an ordinary write, and a dead instance is removed
//! when its session expires.
//!
//! - [`names`]: name validation; [`layout`]: conversion between names and paths;
//! - [`instance`], [`policy`]: the records and their validation; [`record`]: their encoding;
//! - [`registration`]: the write that registers an instance;
//! - [`service`]: a service at a version, its ring, and the difference to another version;
//! - [`catalog`]: all services, kept up to date with the tree's changes;
//! - [`import`]: instances of linked clusters; [`locality`]: locality-aware failover tiers;
//! - [`filter`]: instance filters; [`configuration`]: named values with a history.
//!
//! The server runs the health checks and manages leases.

pub mod catalog;
pub mod configuration;
pub mod filter;
pub mod import;
pub mod instance;
pub mod layout;
pub mod locality;
pub mod names;
pub mod policy;
pub mod record;
pub mod registration;
pub mod service;

pub use catalog::Catalog;
pub use filter::Filter;
pub use import::{Import, Imported};
pub use instance::{Check, CheckKind, Health, Instance, Locality, Mode, Status};
pub use layout::ServiceName;
pub use policy::{Balancing, Policy};
pub use service::{Delta, Entry, PolicyEntry, Service, ServiceRing};
