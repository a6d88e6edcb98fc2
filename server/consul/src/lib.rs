//! Serves Consul's HTTP API: service discovery from Quorate's registry, and the KV store from its tree.
//!
//! Consul expects an agent on every host, and its service and check ids are unique only per agent. Here any
//! member acts as the agent of the host that calls it, and derives that host's Consul [`node`] from the
//! caller's address.
//!
//! - [`routes`] selects the endpoint, [`request`] authenticates and parses a request, and [`failure`] reports
//!   errors;
//! - [`registration`] changes the registry, as described by a [`service_definition`] or a
//!   [`check_definition`], which are parsed with [`fields`] and [`duration`];
//! - [`catalog`] registers external services and their nodes, with their [`catalog_checks`];
//! - [`agent`] lists the caller's own instances, and describes the cluster;
//! - [`query`] encodes the catalog and health results from [`record`]s, [`items`] reuses their unchanged
//!   parts, [`views`] shares them between callers, [`blocking`] waits until they change, and [`pacing`] combines
//!   rapid changes;
//! - [`kv`] serves keys, transactions and sessions.
//! - [`filter`] evaluates filter expressions.
//!
//! Connect is deliberately absent.

mod agent;
mod blocking;
mod body;
mod catalog;
mod catalog_checks;
mod check_definition;
mod duration;
mod failure;
mod fields;
pub mod filter;
mod items;
mod kv;
mod node;
mod pacing;
mod query;
mod record;
mod registration;
mod request;
mod routes;
mod service_definition;
mod views;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_coordination::auth::Authenticator;
use quorate_coordination::client_memory::RequestBudget;
use quorate_core::access::acl::Identity;
use quorate_frontends::Backend;
use quorate_frontends::administration::Administration;
use quorate_frontends::hosts::AllowedHosts;
use quorate_transport::http_server::{self, HeaderCase};
use quorate_transport::listener::Listener;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::security::socket::Socket;

use self::kv::listings::Listings;
use self::kv::waiters::KvWaiters;
use self::pacing::Pacer;
use self::views::Views;
use crate::kv::store_index::StoreIndex;

/// Clients do not repeat a heartbeat that meets a closing connection, so they must close idle ones first. The JDK's
/// client waits longest, for 20 minutes. This timeout only frees the connections of hosts that have disappeared.
const IDLE_TIMEOUT: Duration = Duration::from_secs(23 * 60);

/// The `consul_*` settings.
#[derive(Clone, Debug)]
pub struct ConsulSettings {
    /// The listen address, as `HOST:PORT`.
    pub listen: String,
    /// The accepted values of the `Host` header.
    pub hosts: AllowedHosts,
    /// The name of the only datacenter.
    pub datacenter: String,
    /// The networks of the proxies whose `X-Forwarded-For` header is trusted, as `ip` identities.
    pub proxies: Vec<Identity>,
    /// Whether all callers are treated as one Consul node, so that service and check ids are unique across
    /// the cluster instead of per host.
    pub has_shared_ids: bool,
    /// The maximum number of blocking queries that wait on this member.
    pub blocking_queries_max: usize,
}

/// The state shared by all requests. Cheap to clone.
#[derive(Clone)]
pub struct ConsulFrontend(Arc<Shared>);

struct Shared {
    settings: ConsulSettings,
    /// Provides the startup status text, which says what this member is still waiting for in order to join
    /// its cluster.
    switch: PeerSwitch,
    components: OnceLock<Components>,
    views: Views,
    pacer: Pacer,
    kv_waiters: KvWaiters,
    kv_listings: Listings,
    kv_index: StoreIndex,
    /// Counts the blocking queries, in total and by client address.
    waiters: RequestBudget,
}

/// The components that become available once the member has joined its cluster.
struct Components {
    backend: Backend,
    authenticator: Authenticator,
    administration: Administration,
}

impl ConsulFrontend {
    /// Creates a frontend for the current runtime. It responds with 503 until [`ConsulFrontend::start`] is called.
    pub fn new(settings: ConsulSettings, switch: PeerSwitch) -> ConsulFrontend {
        let waiters = RequestBudget::new(settings.blocking_queries_max);
        let (components, views) = (OnceLock::new(), Views::default());
        ConsulFrontend(Arc::new(Shared {
            settings,
            switch,
            components,
            views,
            pacer: Pacer::new(tokio::runtime::Handle::current().metrics().num_workers()),
            kv_waiters: KvWaiters::default(),
            kv_listings: Listings::default(),
            kv_index: StoreIndex::default(),
            waiters,
        }))
    }

    /// Starts serving clients from `backend`.
    pub fn start(&self, backend: Backend, authenticator: Authenticator, administration: Administration) {
        self.0.components.get_or_init(|| Components { backend, authenticator, administration });
    }

    /// Serves requests until the future is dropped.
    pub async fn serve(self, listener: Listener) {
        let router = routes::router(self.0.clone());
        let caller = |socket: &Socket| socket.caller().clone();
        let wake_kv_queries = async {
            self.0.kv_waiters.first_use().await;
            let components = self.0.components.get().expect("queries are served only after the start");
            self.0.kv_waiters.run(&components.backend.coordinator).await;
        };
        tokio::select! {
            () = wake_kv_queries => {}
            () = http_server::serve(listener, router, IDLE_TIMEOUT, HeaderCase::Title, caller) => {}
            () = self.0.views.run_eviction() => {}
        }
    }
}
