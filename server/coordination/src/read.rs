//! Serves reads on any member, at the consistency level that the client requests:
//!
//! - linearizable: after one read barrier, which all waiting reads share;
//! - session: after the session's own writes (see [`crate::connection`]);
//! - at least zxid N: once this member has applied N.
//!
//! [`quorate_consensus`] runs the read barrier, and [`quorate_state::local_state`] executes the read.

use std::time::Duration;

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_core::operations::reply::{ReadReply, ReadResult};
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_runtime::threads::{long_work, offload};
use quorate_runtime::traces::TARGET;
use quorate_state::load::path_of;
use quorate_state::local_state::LocalState;
use tokio::time::{Instant, sleep, timeout};
use tracing::{Instrument, trace_span};

use crate::Reads;
use crate::limits::Limits;

/// The resolution of tokio's timers. Shorter pauses yield instead of sleeping.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

impl Reads {
    /// Executes a read without a session.
    ///
    /// # Errors
    /// `Unavailable` or `MemberBehind` if the requested consistency could not be reached in time. Errors of
    /// the state machine, such as `NoNode`, are inside the reply.
    pub async fn read(
        &self,
        identities: &[Identity],
        request: &ReadRequest,
        consistency: Consistency,
    ) -> Result<ReadReply, Error> {
        let _started = self.metrics.read.start_timer();
        check_paths(&self.limits, request)?;
        let began = Instant::now();
        self.wait_fresh(required_consistency(request, consistency)).await?;
        self.slow.read(&self.replica, identities, path_of(request), began.elapsed());
        if !self.local.is_expensive(request) {
            return Ok(self.local.read(identities, request));
        }
        let identities = identities.to_vec();
        Ok(Box::pin(self.run_expensive(request, move |local, request| local.read(&identities, request)))
            .await)
    }

    /// Reads this member's local state, which may be stale. Works without a quorum.
    ///
    /// # Errors
    /// The errors of [`Reads::read`]. Errors of the state machine, such as `NoNode`, are returned
    /// directly too.
    pub async fn read_local(
        &self,
        identities: &[Identity],
        request: &ReadRequest,
    ) -> Result<ReadResult, Error> {
        self.read(identities, request, Consistency::Session).await?.result
    }

    /// Calls `read`, which executes a connection's `request`, so that it does not stall other tasks.
    pub(super) async fn run_read<T: Send + 'static>(
        &self,
        request: &ReadRequest,
        read: impl FnOnce(&LocalState, &ReadRequest) -> T + Send + 'static,
    ) -> T {
        // After a watch has fired, thousands of connections request the same list. They share one result.
        if !self.local.is_expensive(request) || self.local.is_cached(request) {
            return read(&self.local, request);
        }
        Box::pin(self.run_expensive(request, read)).await
    }

    /// Calls `read` on another thread. A request that scans a whole subtree is also [throttled](Self::run_long_read).
    async fn run_expensive<T: Send + 'static>(
        &self,
        request: &ReadRequest,
        read: impl FnOnce(&LocalState, &ReadRequest) -> T + Send + 'static,
    ) -> T {
        let local = self.local.clone();
        let owned = request.clone();
        let read = move || read(&local, &owned);
        match request {
            ReadRequest::CountDescendants { .. } => self.throttle(offload(|| timed(read))).await,
            _ => offload(read).await,
        }
    }

    /// Runs long reads one at a time. Each is followed by a pause as long as the read itself, so that writes
    /// and other reads get the state lock at least half of the time.
    pub async fn run_long_read<T>(&self, read: impl FnOnce() -> T) -> T {
        self.throttle(long_work(|| timed(read))).await
    }

    async fn throttle<T>(&self, timed_read: impl Future<Output = (T, Duration)>) -> T {
        let _permit = self.long_read.acquire().await;
        let (found, took) = timed_read.await;
        match took {
            took if took < TIMER_RESOLUTION => tokio::task::yield_now().await,
            took => sleep(took).await,
        }
        found
    }

    /// Checks that this member can serve requests: a leader is known and a quorum responds.
    ///
    /// # Errors
    /// `Overloaded` if writes are being rejected; `Unavailable` if no quorum responds in time.
    pub async fn wait_ready(&self) -> Result<(), Error> {
        if let Some(reason) = self.replica.write_rejection() {
            return Err(Error::new(ErrorKind::Overloaded, reason));
        }
        let confirmed =
            timeout(self.replica.timing().of_quorum().responsive(), self.replica.read_barrier()).await;
        confirmed.unwrap_or_else(|_| {
            Err(Error::new(
                ErrorKind::Unavailable,
                "no quorum responded in time; check that a majority of the members are running",
            ))
        })
    }

    /// Waits until this member's state is fresh enough for a read at `consistency`.
    pub async fn wait_fresh(&self, consistency: Consistency) -> Result<(), Error> {
        self.authorizer.wait_policy_known().await?;
        match consistency {
            // A member that has applied nothing must not serve its empty tree, which was never the cluster's
            // state.
            Consistency::Session if self.local.progress_now().index == 0 => {
                self.availability.ensure_serving().await
            }
            Consistency::Session => Ok(()),
            Consistency::Linearizable if is_injected(InjectedBug::StaleReads) => Ok(()),
            Consistency::Linearizable => {
                self.availability.ensure_serving().await?;
                tokio::select! {
                    biased;
                    result = self.replica.read_barrier().instrument(trace_span!(target: TARGET, "read barrier")) => result,
                    reason = self.availability.until_stale() => Err(reason.into()),
                }
            }
            Consistency::AtLeast(zxid) if self.local.progress_now().zxid >= zxid => Ok(()),
            Consistency::AtLeast(zxid) => tokio::select! {
                biased;
                result = self.wait_zxid(zxid, self.replica.timing().of_quorum().catch_up()) => result,
                // Stop waiting as soon as this member is stale, because it is unlikely to catch up.
                _ = async { if self.availability.ensure_serving().await.is_ok() { self.availability.until_stale().await; } } => {
                    self.wait_zxid(zxid, Duration::ZERO).await
                }
            },
        }
    }

    /// Waits until this member has applied `zxid`.
    pub async fn wait_zxid(&self, zxid: Zxid, wait_max: Duration) -> Result<(), Error> {
        let mut progress = self.local.progress();
        match timeout(wait_max, progress.wait_for(|progress| progress.zxid >= zxid)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Error::new(
                ErrorKind::MemberBehind,
                format!(
                    "this member is behind: it has applied zxid {}, but the request needs {zxid}",
                    self.local.progress_now().zxid
                ),
            )),
        }
    }
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let began = Instant::now();
    let result = work();
    (result, began.elapsed())
}

/// Returns the consistency that a request needs, given the requested one. A sync is always linearizable.
pub(super) fn required_consistency(request: &ReadRequest, requested: Consistency) -> Consistency {
    match request {
        ReadRequest::Sync { .. } => Consistency::Linearizable,
        // Watches and identities are local to the connection, so they cannot be stale.
        ReadRequest::RemoveWatch { .. } | ReadRequest::CheckWatch { .. } | ReadRequest::WhoAmI => {
            Consistency::Session
        }
        _ => requested,
    }
}

/// Rejects a read whose paths exceed the admission limits.
pub(super) fn check_paths(limits: &Limits, request: &ReadRequest) -> Result<(), Error> {
    match request {
        ReadRequest::Multi(requests) => requests.iter().try_for_each(|request| check_paths(limits, request)),
        single => limits.check_path(path_of(single)),
    }
}
