//! A held lock, permit, leadership or membership.

use std::sync::Arc;

use pyo3::prelude::*;
use quorate::Error::Closed;
use quorate::recipes::MonitoredGuard;

use crate::call::{Call, NONE};
use crate::client::Session;
use crate::error::{Error, Result};
use crate::resource::Resource;
use crate::values::time_limit;

#[pyclass(frozen, module = "quorate._native")]
pub struct Lock {
    #[pyo3(get)]
    path: String,
    #[pyo3(get)]
    node: String,
    #[pyo3(get)]
    token: u64,
    guard: Resource<MonitoredGuard>,
    session: Arc<Session>,
}

impl Lock {
    pub fn new(session: Arc<Session>, path: String, guard: MonitoredGuard) -> Lock {
        Lock { path, node: guard.path().into(), token: guard.token().0, guard: Resource::new(guard), session }
    }

    fn held_guard(&self) -> Result<Arc<MonitoredGuard>> {
        let guard = self.session.client.get().and(self.guard.get());
        guard.and_then(|guard| Ok(guard.check().map(|()| guard)?)).map_err(|error| match error {
            Error::Sdk(cause) => Error::LockLost { path: self.path.clone(), cause },
            error => error,
        })
    }
}

#[pymethods]
impl Lock {
    fn check(&self) -> Result<()> {
        self.held_guard().map(drop)
    }

    fn wait_lost(&self, timeout: Option<f64>) -> Result<Call> {
        let timeout = time_limit(timeout)?;
        let guard = self.held_guard();
        let is_lost = self.session.client.until_closed(async move {
            let guard = guard?;
            let _ = tokio::time::timeout(timeout, guard.lost()).await;
            Ok(guard.check().is_err())
        })?;
        Ok(Call::new(async move { Ok(is_lost.await.unwrap_or(true)) }))
    }

    fn proclaim(&self, value: &[u8]) -> Result<Call> {
        let (guard, value) = (self.held_guard()?, value.to_vec());
        Ok(Call::new(async move { Ok(guard.proclaim(value).await.map(|()| NONE)?) }))
    }

    fn close(&self) -> Call {
        let Some(guard) = self.guard.close() else { return Call::done() };
        let (is_open, release, path) =
            (self.session.client.get().is_ok(), guard.release(), self.path.clone());
        Call::new(async move {
            let released = if is_open { release.await } else { Err(Closed) };
            released.map(|()| NONE).map_err(|cause| Error::LockLost { path, cause })
        })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.held_guard().is_ok() {
            tracing::warn!(
                path = self.path,
                "releasing a lock that was garbage-collected: hold it in a `with` block"
            );
        }
    }
}
