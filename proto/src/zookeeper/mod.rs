//! The ZooKeeper wire protocol: one codec shared by the server's ZooKeeper frontend and the CLI's client.
//!
//! - [`jute`]: the encoding of integers, strings and vectors, and frames;
//! - [`records`]: the handshake, headers, events, ACLs and Stats.
//!
//! Request bodies are handled elsewhere: the server decodes them and the client encodes them.

pub mod jute;
pub mod records;
