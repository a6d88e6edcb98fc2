//! Code that `proto/generate` generates from bench/proto. Lints and rustfmt are disabled for it.

#![allow(missing_docs, clippy::all)]

#[rustfmt::skip]
pub mod etcdserverpb;
#[rustfmt::skip]
pub mod v3lockpb;
