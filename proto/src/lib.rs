//! The gRPC API of Quorate, and conversions between its messages and the types of `quorate_core`.
//!
//! - [`v1`]: the public API's messages, clients and servers, generated from `proto/quorate/v1/*.proto`;
//! - [`quorate`]: all of Quorate's protobuf packages, including the protocol between cluster members;
//! - [`xds`]: the xDS API, for Envoy and proxyless gRPC clients;
//! - [`keda`]: KEDA's external scaler API;
//! - [`rpc`]: the code that generated clients and servers share;
//! - [`convert`]: conversions between messages and `quorate_core` types, and between gRPC statuses and
//!   errors;
//! - [`zookeeper`]: ZooKeeper's wire protocol, which both the server and the CLI speak.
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
