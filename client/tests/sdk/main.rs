//! Tests of the SDK against an in-process fake member with fault injection, and against a real cluster.

mod balance;
mod cancel_safety;
mod failover;
mod real_cluster;
mod recipes;
mod registry;
mod session;
mod shards;
mod succession;
mod tree_cache;
mod watches;

use quorate_fake as support;
