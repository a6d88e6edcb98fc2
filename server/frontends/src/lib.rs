//! Frontends: one wire protocol each, translated to the core's types.
//!
//! A frontend uses the coordinator and nothing behind it, and frontends do not use each other. A new one
//! needs a folder here and one line in server.rs. [`connection_limit`] bounds how many clients connect to all of them,
//! [`administration`] says who may look after the cluster, and [`requests`] counts what clients ask.

pub mod administration;
pub mod console;
pub mod dns;
pub mod grpc;
pub mod hosts;
pub mod http;
pub mod linkerd;
pub mod peer_port;
pub mod requests;
pub mod scaler;
pub mod targets;
pub mod xds;
pub mod zookeeper;
