//! Connections: listeners, connection limits, TLS and identities, and the transport between members.
//!
//! - [`listener`], [`admin_socket`]: accept connections; [`connection_limit`], [`permit`]: limit and time them out;
//! - [`connect`]: opens a connection to any address of a name;
//! - [`security`]: TLS and certificates; [`http_server`]: serves HTTP on a listener;
//! - [`peer`]: the interface that consensus uses, with its typed [`rejection`]s; [`frames`] implements it over TCP;
//! - [`pinned`]: keeps the connections to peers on the consensus thread.

pub mod admin_socket;
pub mod connect;
pub mod connection_limit;
pub mod frames;
pub mod http_server;
pub mod listener;
pub mod peer;
pub mod permit;
pub mod pinned;
pub mod rejection;
pub mod security;

pub use quorate_ca::crypto_provider;
