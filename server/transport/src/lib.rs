//! Connections: listeners, connection limits, TLS and identities, and the transport between members.
//!
//! - [`listener`], [`connection_limit`], [`admin_socket`]: accept connections; [`security`]: TLS and certificates;
//! - [`peer`]: the interface that consensus uses, with its typed [`rejection`]s; [`frames`] implements it over TCP;
//! - [`grpc_client`], [`grpc_server`]: the same interface over gRPC, for peers of release 0.1.0.

pub mod admin_socket;
pub mod connection_limit;
pub mod frames;
pub mod grpc_client;
pub mod grpc_server;
pub mod listener;
pub mod peer;
pub mod rejection;
pub mod security;
