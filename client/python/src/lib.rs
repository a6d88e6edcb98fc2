//! `quorate._native`: the Rust SDK as a Python module. The package beside this crate gives it its public API.
//!
//! Sessions run on one background thread, which never calls Python, so neither the GIL nor the interpreter's
//! exit affects it. Python threads poll their own [calls](call).

mod cache;
mod call;
mod checks;
mod client;
mod config;
mod connect;
mod error;
mod lock;
mod logging;
mod process;
mod recipes;
mod registry;
mod resource;
mod shards;
mod stream;
mod testing;
mod values;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::cache::Cache;
    #[pymodule_export]
    use crate::call::{Call, Notifier};
    #[pymodule_export]
    use crate::client::{Client, close_all};
    #[pymodule_export]
    use crate::config::Config;
    #[pymodule_export]
    use crate::connect::{connect, named_cluster};
    #[pymodule_export]
    use crate::lock::Lock;
    #[pymodule_export]
    use crate::process::start;
    #[pymodule_export]
    use crate::recipes::{Barrier, Counter, Delivery, DoubleBarrier, Group, KeptNode, Queue};
    #[pymodule_export]
    use crate::registry::{Pick, Registration, Service};
    #[pymodule_export]
    use crate::shards::{Lease, Shards, shard_key, shard_of};
    #[pymodule_export]
    use crate::stream::Stream;
    #[pymodule_export]
    use crate::testing::{Cluster, start_cluster};

    #[pymodule_init]
    fn init(_module: &pyo3::Bound<'_, pyo3::types::PyModule>) -> pyo3::PyResult<()> {
        quorate::tls::prefer_fast_key_exchange();
        Ok(())
    }
}
