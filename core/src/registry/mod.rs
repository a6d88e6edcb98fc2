//! The service registry: namespaces, services and instances, stored in the tree.
//!
//! ```text
//!   /quorate/registry/<namespace>/<service>/instances/<id>    an instance: its data is the record
//!                                          /policy            the traffic policy; its child `routes` holds its routes
//!                                          /imports, /exports sharing with linked clusters
//! ```
//!
//! An instance is a znode. It is ephemeral if it belongs to a session or a lease; otherwise it is persistent,
//! and the cluster can check its health. So registering is an ordinary write, and a dead instance is removed
//! when its session expires.
//!
//! - [`names`]: name validation; [`layout`]: conversion between names and paths;
//! - [`instance`], [`policy`]: the records and their validation; [`record`]: their encoding;
//! - [`extensions`]: tags and other newer attributes; [`health_check`], [`probe`]: an instance's checks;
//! - [`withheld`]: critical instances that panic mode must not use;
//! - [`registration`]: the write that registers an instance;
//! - [`service`]: a service at a version, its ring, and the difference to another version;
//! - `entries`: the instances that the versions of a service share;
//! - [`catalog`]: all services, kept up to date with the tree's changes;
//! - [`import`]: instances of linked clusters; [`locality`]: how near an instance is to a caller;
//! - [`selection`]: which instances receive a caller's traffic; [`routes`]: routing by path and header;
//! - [`filter`]: instance filters; [`configuration`]: named values with a history.
//!
//! The server runs the health checks and manages leases.

pub mod catalog;
pub mod configuration;
mod entries;
pub mod extensions;
pub mod filter;
pub mod health_check;
pub mod import;
pub mod instance;
pub mod layout;
pub mod locality;
pub mod names;
pub mod policy;
pub mod probe;
pub mod record;
pub mod registration;
pub mod routes;
pub mod selection;
pub mod service;
pub mod withheld;

pub use catalog::Catalog;
pub use extensions::Alias;
pub use filter::Filter;
pub use health_check::{CheckState, HealthCheck};
pub use import::{Import, Imported};
pub use instance::{Check, CheckKind, Health, Instance, Locality, Mode, Status};
pub use layout::ServiceName;
pub use policy::{Balancing, Policy};
pub use probe::{HttpProbe, Probe, ProbeTls};
pub use selection::Selection;
pub use service::{Delta, Entry, PolicyEntry, Service, ServiceRing};
