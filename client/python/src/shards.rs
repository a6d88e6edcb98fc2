//! The shards that a registered instance holds.

use std::num::NonZeroU32;
use std::sync::Arc;

use futures_util::{FutureExt, stream};
use pyo3::prelude::*;
use quorate::registry;

use crate::call::{Call, NONE};
use crate::error::Result;
use crate::process::ProcessLocal;
use crate::stream::Stream;
use crate::values::Export;

#[pyfunction]
pub fn shard_of(key: &[u8], count: NonZeroU32) -> u32 {
    registry::shard_of(key, count)
}

#[pyfunction]
pub fn shard_key(shard: u32) -> String {
    registry::shard_key(shard)
}

/// Ends all leases before it returns. The future waits until the cluster has freed their shards.
pub fn release_all(shards: Arc<registry::Shards>) -> impl Future<Output = ()> {
    shards.close().now_or_never();
    async move { shards.close().await }
}

/// Lookups stay valid after a close, so that a request handler gets no lease instead of an exception.
#[pyclass(frozen, module = "quorate._native")]
pub struct Shards(pub ProcessLocal<Arc<registry::Shards>>);

#[pymethods]
impl Shards {
    fn count(&self) -> Result<u32> {
        Ok(self.0.get()?.count())
    }

    fn events(&self) -> Result<Stream> {
        Ok(Stream::new(stream::unfold(self.0.get()?.clone(), |shards| async move {
            Some((shards.next().await?.map(Export), shards))
        })))
    }

    fn lease_for(&self, key: &[u8]) -> Result<Option<Lease>> {
        Ok(self.0.get()?.lease_for(key).map(Lease::new))
    }

    fn leases(&self) -> Result<Vec<Lease>> {
        Ok(self.0.get()?.leases().into_iter().map(Lease::new).collect())
    }

    fn rejection(&self, key: &[u8]) -> Result<Vec<(String, String)>> {
        let headers = self.0.get()?.rejection(key).metadata().clone().into_headers();
        Ok(headers
            .iter()
            .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.into())))
            .collect())
    }

    fn leave(&self) -> Result<()> {
        self.0.get()?.leave().now_or_never();
        Ok(())
    }

    fn close(&self) -> Call {
        let Ok(shards) = self.0.get() else { return Call::done() };
        Call::new(release_all(shards.clone()).map(|()| Ok(NONE)))
    }
}

/// The exclusive right to a shard. A lease that has ended is never held again.
#[pyclass(frozen, module = "quorate")]
pub struct Lease {
    /// The shard's number.
    #[pyo3(get)]
    shard: u32,
    /// The fencing token, which is greater than that of every earlier lease on the shard.
    #[pyo3(get)]
    token: u64,
    pub lease: ProcessLocal<registry::Lease>,
}

impl Lease {
    pub fn new(lease: registry::Lease) -> Lease {
        Lease { shard: lease.shard(), token: lease.token().0, lease: ProcessLocal::new(lease) }
    }
}

#[pymethods]
impl Lease {
    /// The path of the shard's lock, without regard to a chroot.
    #[getter]
    fn path(&self) -> Result<&str> {
        Ok(self.lease.get()?.path())
    }

    /// Whether the lease is held. It reads the clock, and so is right immediately after a pause of the process.
    #[getter]
    fn held(&self) -> Result<bool> {
        Ok(self.lease.get()?.is_held())
    }

    /// Whether the holder was asked to release the lease.
    #[getter]
    fn revoked(&self) -> Result<bool> {
        Ok(self.lease.get()?.is_revoked())
    }

    /// Report that the instance can serve the shard, and so is ready for another one.
    fn confirm(&self) -> Result<()> {
        self.lease.get().map(registry::Lease::confirm)
    }

    /// End the lease at once, unless it has ended. The shard is freed in the background.
    fn release(&self) -> Result<()> {
        self.lease.get().map(registry::Lease::release)
    }

    fn __eq__(&self, other: &Lease) -> Result<bool> {
        Ok(self.token == other.token && self.path()? == other.path()?)
    }

    fn __hash__(&self) -> u64 {
        self.token.rotate_left(16) ^ u64::from(self.shard)
    }

    fn __repr__(&self) -> String {
        format!("<Lease shard={} token={}>", self.shard, self.token)
    }
}
