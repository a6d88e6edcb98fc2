//! The gRPC API of Quorate, and its conversion to the core's types.
//!
//! - [`v1`]: the public API, generated from `proto/quorate/v1/*.proto`, clients and servers;
//! - [`quorate`]: all packages, including the peer protocol between members;
//! - [`xds`]: the xDS API, for Envoy and proxyless gRPC clients;
//! - [`keda`]: KEDA's external scaler API;
//! - [`rpc`]: the code that generated clients and servers share;
//! - [`convert`]: messages to the core's types and back, and gRPC statuses to errors and back;
//! - [`zookeeper`]: ZooKeeper's protocol, for the server's port and the CLI's client.
//!
//! This crate opens no sockets: the server and the SDK do.

pub mod convert;
mod foreign;
mod generated;
pub mod rpc;
pub mod zookeeper;

pub use foreign::envoy::service::discovery::v3 as xds;
pub use foreign::externalscaler as keda;
pub use generated::quorate;
pub use generated::quorate::v1;

/// All services' descriptors, for gRPC reflection: an encoded `google.protobuf.FileDescriptorSet`.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");
