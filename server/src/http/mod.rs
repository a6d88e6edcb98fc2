//! The HTTP frontend: `/metrics` for Prometheus, `/healthz` and `/readyz` for supervisors and load balancers.
//!
//! - `/healthz`: the process is running and its disk has not failed;
//! - `/commands/ruok`: the same check, for probes written for ZooKeeper;
//! - `/commands/…`: other commands of ZooKeeper's AdminServer ([`admin_server`]);
//! - `/v1/prometheus/targets`: service instances for Prometheus to scrape ([`targets`]);
//! - `/readyz`: this member is known to be current (up to date with the
//!   cluster) and is not stopping.
//!
//! The port opens before the member has joined its cluster. A member that is waiting for its peers is healthy
//! but not ready.

mod targets;

use std::sync::{Arc, OnceLock};

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Router, middleware};
use quorate_frontends::Backend;
use quorate_frontends::hosts::{self, AllowedHosts};
use quorate_runtime::metrics::Metrics;
use quorate_transport::http_server;
use quorate_transport::listener::Listener;
use quorate_transport::peer::PeerSwitch;
use quorate_zookeeper::{ZooKeeperFrontend, admin_server};
use tokio::sync::watch;

/// State shared by the HTTP handlers.
#[derive(Clone)]
pub struct HttpFrontend {
    /// The member's metrics registry.
    pub metrics: Metrics,
    /// The member's components. Unset until the member has joined its cluster.
    pub backend: Arc<OnceLock<Backend>>,
    /// The ZooKeeper frontend. Unset until the member has joined its cluster.
    pub zookeeper: Arc<OnceLock<ZooKeeperFrontend>>,
    /// While the member has not joined its cluster yet, reports which peers it is waiting for.
    pub switch: PeerSwitch,
    /// Becomes true when shutdown begins. A dropped sender also means shutdown.
    pub stopping: watch::Receiver<bool>,
}

/// Serves HTTP requests until the future is dropped.
pub async fn serve(listener: Listener, hosts: AllowedHosts, frontend: HttpFrontend) {
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/commands/ruok", get(zookeeper_ruok))
        .route("/commands", get(admin_server::list))
        .route("/commands/", get(admin_server::list))
        .route("/commands/{*name}", get(admin_server::run).with_state(frontend.zookeeper.clone()))
        .route("/v1/prometheus/targets", get(targets::targets))
        .with_state(frontend)
        .layer(middleware::from_fn_with_state(hosts, hosts::guard));
    http_server::serve(
        listener,
        router,
        http_server::HEADERS_TIMEOUT,
        http_server::HeaderCase::Lower,
        |socket| socket.caller().clone(),
    )
    .await;
}

/// Mimics the `ruok` command of ZooKeeper's AdminServer, which Helm charts and probes written for ZooKeeper
/// call.
async fn zookeeper_ruok() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], "{\"command\":\"ruok\",\"error\":null}\n")
}

async fn metrics(State(frontend): State<HttpFrontend>) -> impl IntoResponse {
    if let Some(backend) = frontend.backend.get() {
        backend.monitor.refresh_gauges();
        backend.discovery.directory().refresh_gauges();
    }
    let text = frontend.metrics.show();
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text)
}

async fn ready(State(frontend): State<HttpFrontend>) -> impl IntoResponse {
    match frontend.readiness() {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
    }
}

impl HttpFrontend {
    /// Checks whether this member can serve clients.
    ///
    /// # Errors
    /// A human-readable reason why the member is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        if *self.stopping.borrow() || self.stopping.has_changed().is_err() {
            return Err("this member is stopping".to_owned());
        }
        match self.backend.get() {
            Some(backend) => {
                backend.coordinator.availability().check_ready().map_err(|error| error.to_string())
            }
            None => Err(self.switch.unready_reason()),
        }
    }
}
