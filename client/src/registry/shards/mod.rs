//! Exclusive ownership of keys: a placement proposes an instance for each shard, and a lock grants it.
//!
//! - [`lease`]: one grant of one shard; [`holdings`]: the leases and events that the application sees;
//! - [`driver`]: acquires and releases shards for one registration, in one session;
//! - [`writes`]: the transactions that it sends.
//!
//! `quorate_core::registry::shards` defines the nodes, and makes the decisions.

mod driver;
mod holdings;
mod lease;
mod writes;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::id::Zxid;
use quorate_core::registry::shards::planner::REVOCATION_TIMEOUT;
use quorate_core::registry::shards::{ShardPlacement, check_count};
use tokio::sync::watch;

pub use lease::Lease;

use super::{ManagedRegistration, Registration, RegistrationState, Registry, ServiceName, Shard, shard_of};
use crate::SessionState;
use crate::error::{Error, Result};
use crate::failover::Backoff;
use driver::Driver;
use holdings::Holdings;
use writes::Writer;

/// The response header that marks a request as rejected, without effect, by an instance that lacks its shard.
pub(crate) const SHARD_HEADER: &str = "quorate-shard";
/// The number of earlier sessions whose queue nodes an instance deletes. Older ones are left to expire.
const EARLIER_SESSIONS_MAX: usize = 16;

/// How an instance takes shards. A number of shards converts to the default options.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ShardOptions {
    count: u32,
    revocation_timeout: Duration,
    placement: ShardPlacement,
    confirms_explicitly: bool,
}

impl ShardOptions {
    /// Returns the default options for `count` shards, from 1 to 65,536.
    pub fn new(count: u32) -> ShardOptions {
        ShardOptions {
            count,
            revocation_timeout: REVOCATION_TIMEOUT,
            placement: ShardPlacement::Ring,
            confirms_explicitly: false,
        }
    }

    /// Asks for shards in proportion to the instances' weights, instead of by the ring. This applies while all
    /// instances that take shards ask for it. The service's policy must not balance by key, because xDS callers
    /// would follow the ring.
    pub fn with_even_placement(self) -> ShardOptions {
        ShardOptions { placement: ShardPlacement::Even, ..self }
    }

    /// Makes only [`Lease::confirm`] confirm a shard, for an application that loads shards in the background.
    pub fn with_explicit_confirmation(self) -> ShardOptions {
        ShardOptions { confirms_explicitly: true, ..self }
    }

    /// Sets how long a revoked lease stays held if it is not released: 10 s by default. The time counts from
    /// when the application reads the revocation, provided that it reads each earlier event within that time too.
    pub fn with_revocation_timeout(self, revocation_timeout: Duration) -> ShardOptions {
        ShardOptions { revocation_timeout, ..self }
    }
}

impl From<u32> for ShardOptions {
    fn from(count: u32) -> ShardOptions {
        ShardOptions::new(count)
    }
}

/// A change to one of this instance's leases.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ShardEvent {
    /// The instance holds the shard. All earlier leases on it have ended.
    Acquired(Lease),
    /// The shard must move. Finish its work and call [`Lease::release`]; the lease is held until then.
    Revoked(Lease),
    /// The lease has ended without a release. Stop the shard's work at once.
    Lost(Lease),
}

impl ShardEvent {
    /// Returns the lease that has changed.
    pub fn lease(&self) -> &Lease {
        let (ShardEvent::Acquired(lease) | ShardEvent::Revoked(lease) | ShardEvent::Lost(lease)) = self;
        lease
    }
}

/// The shards that a registered instance holds. Dropping this value releases them all in the background.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::registry::{Instance, ShardEvent};
///
/// let me = client.registry().keep_registered("store", Instance::new("store-1", "10.0.0.1", 8080)).await?;
/// let shards = me.shards(16).await?;
/// while let Some(event) = shards.next().await {
///     match event? {
///         ShardEvent::Acquired(lease) => println!("load shard {}", lease.shard()),
///         ShardEvent::Revoked(lease) => lease.release(),
///         lost => println!("discard shard {}", lost.lease().shard()),
///     }
/// #   shards.close().await;
/// }
/// # Ok(())
/// # });
/// ```
#[derive(Debug)]
#[must_use = "dropping this value releases the shards"]
pub struct Shards {
    count: NonZeroU32,
    holdings: Arc<Holdings>,
}

impl ManagedRegistration {
    /// Makes this instance take its part of the service's shards, also in later sessions. The first instance
    /// stores the number of shards, and gives a service without a policy the `ring-hash` policy.
    ///
    /// # Errors
    /// `BadArguments` if the number is out of range or is not the stored one, or if the service has a split or
    /// routes. `NoAuth` if the client may not write below the service. Also fails if the session has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the number may have been stored, but the instance takes no shards.
    pub fn shards<O: Into<ShardOptions>>(
        &self,
        options: O,
    ) -> impl Future<Output = Result<Shards>> + Send + use<O> {
        start(self.service.clone(), self.id.clone(), options.into(), self.latest.clone(), Some(self.state()))
    }
}

impl Registration {
    /// Like [`ManagedRegistration::shards`], but the events end with an error when the session does.
    ///
    /// # Errors
    /// Same as [`ManagedRegistration::shards`].
    ///
    /// # Cancel safety
    /// Same as [`ManagedRegistration::shards`].
    pub fn shards<O: Into<ShardOptions>>(
        &self,
        options: O,
    ) -> impl Future<Output = Result<Shards>> + Send + use<O> {
        let (_, latest) = watch::channel((self.registry.clone(), self.registered));
        start(self.service.clone(), self.id.clone(), options.into(), latest, None)
    }
}

impl Shards {
    /// Returns the error that has cost the instance its shards, such as a denial, for as long as it tries to recover.
    pub fn outage(&self) -> Option<Error> {
        self.holdings.outage.load().as_deref().cloned()
    }

    /// Returns the number of the service's shards.
    pub fn count(&self) -> u32 {
        self.count.get()
    }

    /// Waits for the next event. Returns `None` once the instance has left, or was deregistered or replaced, and
    /// all its leases have ended. It skips leases that ended before the application saw them.
    ///
    /// The call [confirms](Lease::confirm) the shard of the previous event.
    ///
    /// # Errors
    /// Fails once, as the last item, if the instance cannot go on, for example after a denial.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no event is lost.
    pub async fn next(&self) -> Option<Result<ShardEvent>> {
        self.holdings.next().await
    }

    /// Returns the lease on a key's shard if this instance holds it. Makes no request. The lease may be one whose
    /// [`ShardEvent::Acquired`] has not been read yet.
    pub fn lease_for(&self, key: impl AsRef<[u8]>) -> Option<Lease> {
        self.lease(shard_of(key, self.count))
    }

    /// Returns the lease on a shard if this instance holds it.
    pub fn lease(&self, shard: u32) -> Option<Lease> {
        self.holdings.lease(shard)
    }

    /// Returns all leases that this instance holds, in the order of their shards.
    pub fn leases(&self) -> Vec<Lease> {
        self.holdings.leases()
    }

    /// Returns a key's shard with its last known holder, or `None` while the service's shards are deleted.
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Option<Shard> {
        self.holdings.view.load().shards.as_ref().map(|map| map.locate(key))
    }

    /// Returns the status with which to reject a request for a key that this instance does not hold. Use it only
    /// if the request had no effect, because a [balanced channel](crate::balance) sends it again.
    ///
    /// The status is `UNAVAILABLE`. Its metadata has `quorate-shard` and, if another instance is known to hold
    /// the shard, `quorate-holder` and `quorate-holder-endpoint`.
    pub fn rejection(&self, key: impl AsRef<[u8]>) -> tonic::Status {
        let (shard, view) = (shard_of(&key, self.count), self.holdings.view.load());
        let holder = self.locate(key).and_then(|shard| shard.holder?.entry);
        let holder = holder.filter(|entry| entry.registered != self.holdings.registered());
        let mut metadata = tonic::metadata::MetadataMap::new();
        metadata.insert(SHARD_HEADER, shard.into());
        let mut message = format!("this instance does not hold shard {shard}");
        if let Some(entry) = holder {
            let (id, endpoint) = (&entry.instance.id, entry.instance.endpoint(&view.service.policy().port));
            message += &format!("; its holder is {id} at {endpoint}");
            if let (Ok(id), Ok(endpoint)) = (id.parse(), endpoint.parse()) {
                metadata.insert("quorate-holder", id);
                metadata.insert("quorate-holder-endpoint", endpoint);
            }
        }
        tonic::Status::with_metadata(tonic::Code::Unavailable, message, metadata)
    }

    /// Revokes all leases, takes no more, and waits until their release is committed or the session has ended.
    /// Keep handling events meanwhile. The instance stays registered.
    ///
    /// # Cancel safety
    /// Once the future was polled, the instance leaves even if the future is dropped.
    pub async fn leave(&self) {
        self.holdings.leave();
        self.holdings.ended().await;
    }

    /// Like [`Shards::leave`], but releases all leases at once, without events.
    ///
    /// # Cancel safety
    /// Same as [`Shards::leave`].
    pub async fn close(&self) {
        self.holdings.close();
        self.holdings.ended().await;
    }
}

impl Drop for Shards {
    fn drop(&mut self) {
        self.holdings.close();
    }
}

/// The session and zxid of an instance's latest registration.
type Latest = watch::Receiver<(Registry, Zxid)>;

async fn start(
    service: ServiceName,
    id: String,
    options: ShardOptions,
    mut latest: Latest,
    state: Option<watch::Receiver<RegistrationState>>,
) -> Result<Shards> {
    let (registry, registered) = latest.borrow_and_update().clone();
    let count = check_count(options.count).map_err(|error| registry.rejected(error))?;
    let runtime = registry.client.handle.runtime.clone();
    let mut writer =
        Writer { registry, service, id, registered, count, options, earlier_sessions: Vec::new() };
    let subscriber = writer.prepare().await?;
    let holdings = Arc::new(Holdings::new(count, options.confirms_explicitly, subscriber.view.load_full()));
    let shards = Shards { count, holdings: holdings.clone() };
    // The task ends after `shards` is dropped, once its queue nodes are deleted or the session has ended.
    runtime.spawn(async move {
        let mut prepared = Ok(subscriber);
        let error = loop {
            let error = match prepared {
                Ok(subscriber) => {
                    holdings.outage.store(None);
                    Driver::new(&writer, &holdings).run(subscriber).await
                }
                Err(error) => Some(error),
            };
            let Some(state) = state.as_ref().filter(|_| error.as_ref().is_none_or(|error| !error.is_final()))
            else {
                break error;
            };
            holdings.outage.store(error.clone().map(Arc::new));
            prepared = tokio::select! {
                () = holdings.leaving() => break None,
                next = prepare_next(&mut writer, &mut latest, error) => match (next, &*state.borrow()) {
                    (Some(prepared), _) => prepared,
                    (None, RegistrationState::Failed(error)) => break Some(error.clone()),
                    (None, _) => break None,
                },
            };
        };
        holdings.end(error);
    });
    Ok(shards)
}

/// Prepares the instance's next run, after one that has ended with `error`, or with the loss of its registration.
/// Returns `None` if the instance will not be registered again.
async fn prepare_next(
    writer: &mut Writer,
    latest: &mut Latest,
    mut error: Option<Error>,
) -> Option<Result<super::ServiceFollower>> {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(2));
    loop {
        let has_session = *writer.registry.client.state().borrow() != SessionState::Expired;
        if let Some(error) = error.filter(|_| has_session)
            && !latest.has_changed().ok()?
        {
            tracing::warn!(service = %writer.service, id = writer.id, %error, "cannot own shards; retrying");
            backoff.wait().await;
        } else {
            latest.changed().await.ok()?;
            writer.earlier_sessions.insert(0, writer.registry.client.session_id());
            writer.earlier_sessions.truncate(EARLIER_SESSIONS_MAX);
            (writer.registry, writer.registered) = latest.borrow_and_update().clone();
        }
        match writer.prepare().await {
            Err(failure) if !failure.is_final() => error = Some(failure),
            prepared => return Some(prepared),
        }
    }
}
