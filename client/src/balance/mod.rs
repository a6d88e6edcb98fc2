//! Client-side load balancing: a gRPC channel that discovers a service's instances through the registry.
//!
//! ```no_run
//! # async fn example(client: quorate::Client) -> quorate::Result<()> {
//! use quorate::balance;
//!
//! let orders = balance::channel(&client, "orders").await?;
//! // Give `orders.clone()` to any generated client: OrdersClient::new(orders.clone()).
//! # drop(orders);
//! # Ok(())
//! # }
//! ```
//!
//! [`Balanced`] is a `tower::Service`, like tonic's `Channel`. The service's policy, which is stored in the
//! registry, determines how an instance is picked. The channel watches the policy, so a change needs no
//! restart.
//!
//! - The channel keeps one connection per instance, and reopens it when it fails.
//! - It uses TLS if the service has an [identity](crate::registry::ServiceIdentity), or the instance a protocol such
//!   as `grpcs`. That needs the files of `Builder::tls`; the channel never falls back to plaintext.
//! - An instance is ejected after several consecutive failures, for longer each time. Afterwards it regains
//!   its weight gradually (slow start).
//! - [`selection`] determines which instances are eligible, by zone, cluster, priority and version.
//! - [`picker`] picks an eligible instance for each request. Implement [`Picker`] for a custom algorithm.
//! - If the client's session expires, the channel keeps using the known instances, opens a new session
//!   ([`Client::ensure_session`]) and watches the service again.
//! - A request that was never sent is retried on another instance, within the policy's retry budget. With
//!   [`Builder::assume_idempotent`], a request that was sent but got no response is retried too.
//! - With `ring-hash` or `maglev`, a request with a [`Key`] goes only to the key's owner, and no instance is
//!   ejected, unless the policy [allows failover](crate::registry::KeyOptions::failover).
//! - In a [sharded](crate::registry::Shards) service, a request with a key goes to the holder of its shard, whatever
//!   the policy. It waits during a hand-over, and is sent again after a [rejection](crate::registry::Shards::rejection).

mod body;
mod call;
mod dialer;
pub mod picker;
mod queue;
mod resolver;
#[cfg(test)]
mod script_tests;
pub mod selection;
mod target;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
mod tls;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::{Notify, watch};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::failover::Backoff;
use crate::registry::{ServiceFollower, View};
use crate::sync::OwnedTask;
use dialer::DialOptions;
pub use picker::{Choice, Picker};
pub use resolver::{Pick, Resolver};
pub use selection::{Candidate, Selection};
use target::{Connections, Targets};

/// The default time that a request waits for an available instance.
const WAIT_DEFAULT: Duration = Duration::from_secs(5);

/// A request's key, for ring hash, Maglev and shards. Put it into the request's extensions.
///
/// ```
/// let mut request = tonic::Request::new(());
/// request.extensions_mut().insert(quorate::balance::Key("customer-42".into()));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Key(pub bytes::Bytes);

/// Opens a load-balanced channel to a service. The service's policy in the registry determines how an
/// instance is picked for each request.
///
/// # Errors
/// Fails with `BadArguments` if the service name is invalid, and with `NoAuth` if the client may not read the
/// service. Also fails if the session has ended.
///
/// # Cancel safety
/// Dropping the future leaves nothing behind, but the next call starts over.
pub async fn channel(client: &Client, service: &str) -> Result<Balanced> {
    Builder::new(client, service).connect().await
}

/// A builder for a [`Balanced`] channel.
#[derive(Debug)]
pub struct Builder {
    client: Client,
    service: String,
    picker: Option<Arc<dyn Picker>>,
    locale: selection::Locale,
    header: Option<http::HeaderName>,
    is_idempotent: bool,
    wait: Duration,
    #[cfg(feature = "tls")]
    tls: Option<crate::tls::TlsFiles>,
}

impl Builder {
    /// Returns a builder for a channel to `service`, with the default options.
    pub fn new(client: &Client, service: &str) -> Builder {
        Builder {
            client: client.clone(),
            service: service.into(),
            picker: None,
            locale: selection::Locale::default(),
            header: None,
            is_idempotent: false,
            wait: WAIT_DEFAULT,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// Uses `picker` instead of the balancing algorithm that the service's policy specifies.
    pub fn picker(mut self, picker: impl Picker + 'static) -> Builder {
        self.picker = Some(Arc::new(picker));
        self
    }

    /// Sets the caller's zone. If the service's policy is zone-aware, instances in this zone are preferred.
    pub fn zone(mut self, zone: impl Into<String>) -> Builder {
        self.locale.zone = zone.into();
        self
    }

    /// Sets the caller's cluster, whose instances are preferred.
    pub fn cluster(mut self, cluster: impl Into<String>) -> Builder {
        self.locale.cluster = cluster.into();
        self
    }

    /// Sets the header whose value is hashed to pick an instance when a request has no [`Key`].
    pub fn key_header(mut self, header: http::HeaderName) -> Builder {
        self.header = Some(header);
        self
    }

    /// Declares the service's calls idempotent, so that the channel also retries requests that were sent but
    /// got no response or `UNAVAILABLE`. Such a request may be executed twice. A request is not retried once its
    /// response headers have arrived.
    pub fn assume_idempotent(mut self) -> Builder {
        self.is_idempotent = true;
        self
    }

    /// Sets how long a request waits for an available instance: 5 s by default.
    pub fn wait(mut self, wait: Duration) -> Builder {
        self.wait = wait;
        self
    }

    /// Sets the CAs that verify instances, and the certificate to present to them. The files are read for each new
    /// connection, so renewing them needs no restart.
    ///
    /// An instance must prove the service's [identity](crate::registry::ServiceIdentity). If the service has none, an
    /// instance that uses TLS must prove the [server name](crate::tls::TlsFiles::server_name), which defaults to
    /// `SERVICE.NAMESPACE`. Without files, calls that need TLS fail with `UNAUTHENTICATED`.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, files: crate::tls::TlsFiles) -> Builder {
        self.tls = Some(files);
        self
    }

    /// Starts watching the service and connecting to its instances, and returns the channel.
    ///
    /// # Errors
    /// Same as [`channel`]. Also fails with `BadArguments` if a TLS file is unusable.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn connect(self) -> Result<Balanced> {
        let options = DialOptions {
            #[cfg(feature = "tls")]
            tls: self.tls.clone().map(tls::InstanceTls::new).transpose()?.map(Arc::new),
        };
        self.start(Connections::Managed(options)).await
    }

    /// Starts watching the service, and leaves connecting, waiting and retrying to the application. It must also
    /// verify the service's [identity](crate::registry::Service::identity).
    ///
    /// # Errors
    /// Same as [`channel`].
    ///
    /// # Cancel safety
    /// Same as [`channel`].
    pub async fn resolver(self) -> Result<Resolver> {
        self.start(Connections::External).await.map(Resolver)
    }

    async fn start(self, connections: Connections) -> Result<Balanced> {
        let denial = Arc::new(ArcSwapOption::empty());
        let subscription = Subscription {
            client: self.client.attached().await?,
            service: self.service,
            denial: denial.clone(),
        };
        let subscriber = subscription.follow().await?;
        let changed = Arc::new(Notify::new());
        let freed = Arc::new(Notify::new());
        let mut targets = Targets::new(connections, changed.clone(), freed.clone());
        let view = subscriber.view.load_full();
        let first =
            Arc::new(targets.select(&view.service, view.shards.as_ref(), &self.locale, self.picker.as_ref()));
        let current = Arc::new(ArcSwap::new(first));
        let queue = queue::Queue::new(current.clone());
        let (sender, ready) = watch::channel(Followed { view, is_followed: true });
        let updater = SelectionTask {
            subscription,
            subscriber,
            targets,
            locale: self.locale,
            picker: self.picker,
            current: current.clone(),
            changed: changed.clone(),
            queue: queue.clone(),
            updated: sender,
        };
        let task = OwnedTask(tokio::spawn(updater.run()));
        let shared = Shared {
            current,
            queue,
            ready,
            changed,
            freed,
            denial,
            header: self.header,
            is_idempotent: self.is_idempotent,
            wait: self.wait,
            budget: call::Budgets::default(),
            _task: task,
        };
        Ok(Balanced { shared: Arc::new(shared) })
    }
}

/// A load-balanced channel to a service. Pass clones of it to generated gRPC clients. The connections close
/// when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Balanced {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    current: Arc<ArcSwap<Selection>>,
    queue: Arc<queue::Queue>,
    ready: watch::Receiver<Followed>,
    /// Wakes the background task that recomputes the set of eligible instances.
    changed: Arc<Notify>,
    /// Notified when a request completes.
    freed: Arc<Notify>,
    denial: Arc<ArcSwapOption<Error>>,
    header: Option<http::HeaderName>,
    is_idempotent: bool,
    wait: Duration,
    budget: call::Budgets,
    _task: OwnedTask,
}

/// The newest known state of the service.
#[derive(Clone, Debug)]
struct Followed {
    view: Arc<View>,
    /// Whether the watch that produced `view` is still running.
    is_followed: bool,
}

impl Balanced {
    /// Returns the instances that are currently eligible.
    pub fn selection(&self) -> Arc<Selection> {
        self.shared.current.load_full()
    }

    /// Returns the error with which the cluster denies this client access to the service, if it currently does.
    /// The channel then keeps calling the instances that it knew, and fails with `PERMISSION_DENIED` once none of
    /// them is available.
    pub fn denial(&self) -> Option<Error> {
        self.shared.denial.load().as_deref().cloned()
    }
}

/// The name of the watched service, and the client whose session watches it.
#[derive(Clone)]
struct Subscription {
    client: Client,
    service: String,
    denial: Arc<ArcSwapOption<Error>>,
}

impl Subscription {
    /// Follows the service in a new session. After a restore, first lets its instances register again.
    async fn follow_again(&self) -> Result<ServiceFollower> {
        tokio::time::sleep(self.client.registry().restore_grace().await?).await;
        self.follow().await.inspect(|_| self.denial.store(None))
    }

    async fn follow(&self) -> Result<ServiceFollower> {
        self.client.registry().follow(&self.service).await
    }

    /// Watches the service again after the session has ended, retrying indefinitely. Returns `None` if the
    /// client was closed.
    async fn rewatch(mut self) -> Option<(Subscription, ServiceFollower)> {
        let mut backoff = Backoff::default();
        loop {
            let error = match self.client.ensure_session().await {
                Ok(client) => {
                    self.client = client;
                    match self.follow_again().await {
                        Ok(subscriber) => return Some((self, subscriber)),
                        Err(error) => error,
                    }
                }
                Err(Error::Closed) => return None,
                Err(error) => error,
            };
            if error.is_denial() && self.denial.swap(Some(Arc::new(error.clone()))).is_none() {
                tracing::warn!(service = self.service, %error, "access to the service is denied; keeping its last known instances");
            }
            tracing::debug!(service = self.service, %error, "failed to watch the service; retrying");
            backoff.wait().await;
        }
    }
}

/// A pending attempt to watch the service again.
type Rewatch = BoxFuture<'static, Option<(Subscription, ServiceFollower)>>;

/// The background task that watches a service and keeps the channel's set of eligible instances up to date.
struct SelectionTask {
    subscription: Subscription,
    subscriber: ServiceFollower,
    targets: Targets,
    locale: selection::Locale,
    picker: Option<Arc<dyn Picker>>,
    current: Arc<ArcSwap<Selection>>,
    changed: Arc<Notify>,
    queue: Arc<queue::Queue>,
    updated: watch::Sender<Followed>,
}

impl SelectionTask {
    async fn run(mut self) {
        let mut is_followed = true;
        let mut rewatch: Option<Rewatch> = None;
        loop {
            let wake = self.targets.next_change();
            tokio::select! {
                // After the session ends, the last known instances stay in use until the watch is restored.
                changed = self.subscriber.changed(), if is_followed => if let Err(error) = changed {
                    tracing::info!(service = self.subscription.service, %error, "the service watch ended; restarting it");
                    is_followed = false;
                    rewatch = Some(Box::pin(self.subscription.clone().rewatch()));
                },
                Some(renewed) = OptionFuture::from(rewatch.as_mut()) => {
                    rewatch = None;
                    if let Some((subscription, subscriber)) = renewed {
                        (self.subscription, self.subscriber, is_followed) = (subscription, subscriber, true);
                    }
                }
                () = self.changed.notified() => {}
                Some(()) = OptionFuture::from(wake.map(tokio::time::sleep_until)) => {}
            }
            let view = self.subscriber.view.load_full();
            let selection =
                self.targets.select(&view.service, view.shards.as_ref(), &self.locale, self.picker.as_ref());
            self.current.store(Arc::new(selection));
            self.updated.send_replace(Followed { view, is_followed });
            self.queue.serve();
        }
    }
}
