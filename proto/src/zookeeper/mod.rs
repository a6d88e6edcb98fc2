//! The ZooKeeper wire protocol: one codec shared by the server's ZooKeeper frontend and the CLI's client.
//!
//! - [`jute`]: the encoding of integers, strings and vectors, and frames;
//! - [`records`]: the handshake, headers, events, ACLs and Stats;
//! - `digest_md5`: SASL's DIGEST-MD5 mechanism, with the feature `sasl`.
//!
//! Request bodies are handled elsewhere: the server decodes them and the client encodes them.

#[cfg(feature = "sasl")]
pub mod digest_md5;
pub mod jute;
pub mod records;
