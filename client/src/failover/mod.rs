//! Chooses a cluster member to connect to, and fails over to another when it fails. The CLI's calls and
//! a client's first connection use this module.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! use quorate::failover::{Retry, Timeouts};
//! use quorate::proto::{GetRequest, znodes_client::ZnodesClient};
//!
//! let mut failover = quorate::Client::builder().endpoints(["10.0.0.1:7400", "10.0.0.2:7400"]).failover()?;
//! let request = GetRequest { path: "/greeting".into(), ..Default::default() };
//! let timeouts = Timeouts::new(Duration::from_secs(10));
//! let node = failover
//!     .call(Retry::Read, timeouts, async |member| ZnodesClient::new(member.channel()).get(request.clone()).await)
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! - Endpoints are tried in order, 250 ms apart, or immediately after the previous one fails.
//! - An endpoint that does not respond is dialled again, because it may be a proxy that has chosen a frozen member.
//! - A sync request checks whether each member can reach a quorum. The first member that can is used until it
//!   fails, and then moves to the end of the order.
//! - If no member can reach a quorum, any member that responds is used, because some requests need no quorum.
//! - A [`Connection`] fails when its member stops responding, even if the socket stays open.
//! - [`Failover::call`] retries a request if its [`Retry`] policy allows it.

mod backoff;
mod call;
mod connection;
mod socket;

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};

pub use backoff::{Backoff, backoff};
pub use call::{CallError, Retry, Timeouts, classify, is_transient};
pub use connection::Connection;
use connection::Target;
#[doc(hidden)]
pub use connection::connect_any;

use crate::error::{Error, Result};
use crate::tls::Tls;

/// The delay before a connection attempt to the next endpoint starts in parallel.
const STAGGER: Duration = Duration::from_millis(250);
/// The maximum number of further attempts beside slow ones in one search. Each waits [`STAGGER`] longer than the last.
const REDIALS_MAX: usize = 4;
/// How long the client searches for a member that can reach a quorum of the cluster. After this time, it uses
/// any member that responds.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1500);

/// No member could be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Unreachable {
    /// A description of the failure, with the endpoint's address if it is known.
    pub reason: String,
    /// Why the TLS handshake failed, if that was the cause.
    pub tls: Option<String>,
}

/// A failure to connect, with what the released [`Unreachable`] has only as text.
#[derive(Clone, Debug)]
pub(crate) struct ConnectError {
    pub(crate) cause: Unreachable,
    /// Whether a member has rejected the client's certificate.
    pub(crate) is_denied: bool,
}

/// The endpoints of a cluster, and the connection in use. [`crate::ClientBuilder::failover`] creates one.
#[derive(Clone, Debug)]
pub struct Failover {
    targets: Vec<Target>,
    /// Indexes of `targets`, preferred ones first.
    order: Vec<usize>,
    last_failed: Option<usize>,
    current: Option<Connection>,
    /// Whether the latest search failed because a member rejected the client's certificate.
    is_denied: bool,
}

/// The state of the connection attempt to one endpoint, while the client searches for a member to use.
enum Candidate {
    Connecting,
    Unreachable(ConnectError),
    /// The member responds, and a sync request is checking whether it has a quorum.
    Syncing(Connection),
    /// The member responds, but has no quorum.
    Stale(Connection),
    /// The member has a quorum, or has returned an error that every member would return.
    Current(Connection),
}

impl Failover {
    pub(crate) fn new(endpoints: &[String], tls: &Tls, keep_alive_timeout: Duration) -> Result<Failover> {
        if endpoints.is_empty() {
            return Err(Error::BadArguments("no endpoints were configured: add a member's address".into()));
        }
        let targets = endpoints.iter().map(|name| Target::parse(name, tls, keep_alive_timeout));
        let targets = targets.collect::<Result<Vec<Target>>>()?;
        Ok(Failover {
            order: (0..targets.len()).collect(),
            targets,
            last_failed: None,
            current: None,
            is_denied: false,
        })
    }

    /// Sets how long a connection may be silent.
    pub(crate) fn with_keep_alive_timeout(mut self, timeout: Duration) -> Failover {
        self.targets =
            self.targets.into_iter().map(|target| target.with_keep_alive_timeout(timeout)).collect();
        self
    }

    /// Rotates the order so that the endpoint of `connection` is first.
    pub(crate) fn starting_at(mut self, connection: &Connection) -> Failover {
        let rank = self.order.iter().position(|index| *index == connection.index);
        self.order.rotate_left(rank.unwrap_or(0));
        self
    }

    pub(crate) fn endpoints(&self) -> usize {
        self.order.len()
    }

    /// Connects to the endpoint at `rank` in the order, which wraps around.
    pub(crate) fn dial(&self, rank: usize) -> impl Future<Output = Result<Connection, ConnectError>> + use<> {
        let index = self.order[rank % self.order.len()];
        let target = self.targets[index].clone();
        async move { target.connect(index).await }
    }

    /// Shuffles the endpoint order, which spreads clients over the members.
    pub(crate) fn shuffled(mut self) -> Failover {
        fastrand::shuffle(&mut self.order);
        self
    }

    /// Returns the connection in use, or connects to a member.
    ///
    /// # Errors
    /// Fails if no member responds within `timeout`, or if the TLS handshake fails with all members.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn connection(&mut self, timeout: Duration) -> Result<Connection, Unreachable> {
        self.connection_except(&[], timeout).await
    }

    /// Stops using a member whose request or stream has failed. The others are tried first from now on.
    pub fn abandon(&mut self, connection: &Connection) {
        self.current.take_if(|current| current.index == connection.index);
        self.order.retain(|index| *index != connection.index);
        // The caller may pass a connection of another `Failover`, which has more endpoints.
        if connection.index < self.targets.len() {
            self.order.push(connection.index);
        }
        self.last_failed = Some(connection.index);
    }

    /// Connects once to every endpoint, and returns the connections of the members that respond.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn connect_all(&self) -> Vec<Connection> {
        let attempts = self.targets.iter().enumerate().map(|(index, target)| target.connect(index));
        join_all(attempts).await.into_iter().flatten().collect()
    }

    async fn connection_except(
        &mut self,
        excluded: &[usize],
        timeout: Duration,
    ) -> Result<Connection, Unreachable> {
        match self.current.take() {
            Some(current) if current.is_open() => return Ok(self.current.insert(current).clone()),
            Some(closed) => self.abandon(&closed),
            None => {}
        }
        let found = self.search(excluded, timeout).await;
        self.is_denied = found.as_ref().is_err_and(|error| error.is_denied);
        Ok(self.current.insert(found.map_err(|error| error.cause)?).clone())
    }

    pub(crate) fn is_denied(&self) -> bool {
        self.is_denied
    }

    /// Opens a connection to the first member that is found to reach a quorum. If there is none, uses any
    /// member that responds. Skips the endpoints in `excluded`, and does not cache the connection.
    pub(crate) async fn search(
        &self,
        excluded: &[usize],
        timeout: Duration,
    ) -> Result<Connection, ConnectError> {
        let order: Vec<usize> =
            self.order.iter().copied().filter(|index| !excluded.contains(index)).collect();
        let mut candidates: Vec<Candidate> = order.iter().map(|_| Candidate::Connecting).collect();
        let mut backoffs = vec![Backoff::default(); order.len()];
        let connect = |rank: usize, pause: Duration| {
            let index = order[rank];
            async move {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                let connected = self.targets[index].connect(index).await;
                (rank, connected.map_or_else(Candidate::Unreachable, Candidate::Syncing))
            }
        };
        // A redial never reports a failure, because the endpoint's first attempt is still in flight and may succeed.
        let redial = |rank: usize| {
            connect(rank, Duration::ZERO).then(async |(rank, candidate)| match candidate {
                Candidate::Unreachable(_) => std::future::pending().await,
                connected => (rank, connected),
            })
        };
        let mut steps: FuturesUnordered<BoxFuture<'_, (usize, Candidate)>> = FuturesUnordered::new();
        let starts_max = if order.is_empty() { 0 } else { order.len() + REDIALS_MAX };
        let mut started = 0;
        let mut next_start = Instant::now();
        let deadline = next_start + timeout;
        let fallback_at = next_start + QUORUM_TIMEOUT.min(timeout / 2);
        let mut may_fall_back = false;
        loop {
            if started < starts_max && next_start <= Instant::now() {
                let rank = started % order.len();
                if started < order.len() {
                    steps.push(connect(rank, Duration::ZERO).boxed());
                } else if matches!(candidates[rank], Candidate::Connecting) {
                    steps.push(redial(rank).boxed());
                }
                started += 1;
                let redials = started.saturating_sub(order.len()) as u32;
                next_start = Instant::now() + STAGGER.min(timeout / 8) * (1 + redials);
            }
            tokio::select! {
                biased;
                Some((rank, candidate)) = steps.next() => {
                    match &candidate {
                        Candidate::Current(connection) => return Ok(connection.clone()),
                        // There is no other member to choose, so its quorum needs no check.
                        Candidate::Syncing(connection) if order.len() == 1 => return Ok(connection.clone()),
                        Candidate::Syncing(connection) => steps.push(probe(rank, connection.clone()).boxed()),
                        Candidate::Unreachable(_) => steps.push(connect(rank, backoffs[rank].next_delay()).boxed()),
                        Candidate::Stale(_) | Candidate::Connecting => {}
                    }
                    // This endpoint is unreachable or has no quorum, so the next one need not wait.
                    if started < order.len() && !matches!(candidate, Candidate::Syncing(_)) {
                        next_start = Instant::now();
                    }
                    candidates[rank] = candidate;
                }
                () = sleep_until(next_start), if started < starts_max => {}
                () = sleep_until(fallback_at), if !may_fall_back => may_fall_back = true,
                () = sleep_until(deadline) => return Err(unreachable(&candidates)),
            }
            if let Some(found) = self.fallback(&candidates, may_fall_back) {
                return Ok(found);
            }
            let is_tls_error = |candidate: &_| matches!(candidate, Candidate::Unreachable(error) if error.cause.tls.is_some());
            // A member that is down must not make a rejected certificate look like an outage.
            let is_denied = candidates.iter().all(|candidate| matches!(candidate, Candidate::Unreachable(_)))
                && unreachable(&candidates).is_denied;
            if is_denied || candidates.iter().all(is_tls_error) {
                return Err(unreachable(&candidates));
            }
        }
    }

    /// Picks a member that responds, for use when no member is known to reach a quorum. `is_due` is true once
    /// the search for a member with a quorum has timed out. While `is_due` is false, this returns `None` if
    /// any endpoint is still being tried.
    ///
    /// The member that failed most recently is skipped while others are still connecting. Otherwise a nearby
    /// faulty member would always be chosen over a more distant healthy one.
    fn fallback(&self, candidates: &[Candidate], is_due: bool) -> Option<Connection> {
        let is_connecting = candidates.iter().any(|candidate| matches!(candidate, Candidate::Connecting));
        let syncing = candidates.iter().filter_map(|candidate| match candidate {
            Candidate::Syncing(connection) => Some(connection),
            _ => None,
        });
        let stale = candidates.iter().filter_map(|candidate| match candidate {
            Candidate::Stale(connection) => Some(connection),
            _ => None,
        });
        if !is_due && (is_connecting || syncing.clone().next().is_some()) {
            return None;
        }
        syncing.chain(stale).find(|found| !is_connecting || Some(found.index) != self.last_failed).cloned()
    }
}

/// Checks whether a member that responds has a quorum. `rank` is its position in the search's order.
async fn probe(rank: usize, connection: Connection) -> (usize, Candidate) {
    let Err(status) = connection.sync().await else { return (rank, Candidate::Current(connection)) };
    // With TLS 1.3, a client learns that its certificate is rejected only from its first request.
    let error = classify(&status);
    let tls = crate::tls::explain(&status);
    if tls.is_some() || is_transient(&error) && !connection.is_open() {
        let cause = Unreachable { reason: error.detail, tls };
        let is_denied = crate::tls::is_denial(&status);
        return (rank, Candidate::Unreachable(ConnectError { cause, is_denied }));
    }
    // Every member would return a permanent error. Use this one, so that the caller sees the error.
    (rank, if is_transient(&error) { Candidate::Stale(connection) } else { Candidate::Current(connection) })
}

/// Returns whether a member can reach a quorum. An error that every member would return counts as success.
async fn is_current(connection: &Connection) -> bool {
    !connection.sync().await.is_err_and(|status| is_transient(&classify(&status)))
}

/// Returns the most informative connection error, preferring a TLS failure.
fn unreachable(candidates: &[Candidate]) -> ConnectError {
    let errors = candidates.iter().filter_map(|candidate| match candidate {
        Candidate::Unreachable(error) => Some(error),
        _ => None,
    });
    let error = errors.min_by_key(|error| error.cause.tls.is_none()).cloned();
    let cause = Unreachable { reason: "no member responded in time".into(), tls: None };
    error.unwrap_or(ConnectError { cause, is_denied: false })
}
