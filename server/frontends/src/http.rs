//! The HTTP frontend: `/metrics` for Prometheus, `/healthz` and `/readyz` for supervisors and load balancers.
//!
//! - `/healthz`: the process runs and its disk has not failed;
//! - `/commands/ruok`: the same for probes made for ZooKeeper;
//! - `/v1/prometheus/targets`: services for Prometheus to scrape ([`targets`]);
//! - `/readyz`: this member is [current](quorate_consensus::serving) and is not stopping.
//!
//! The port is open before the member has joined its cluster. A member that waits for others is healthy, but
//! not ready.

use std::sync::{Arc, OnceLock};

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Router, middleware};
use tokio::sync::watch;

use crate::Backend;
use crate::hosts::{self, Hosts};
use crate::targets;
use quorate_runtime::metrics::Metrics;
use quorate_transport::listener::Arrivals;
use quorate_transport::peer::PeerSwitch;

/// What the HTTP frontend shows.
#[derive(Clone)]
pub struct Door {
    /// The member's meters.
    pub metrics: Metrics,
    /// Empty until the member is part of its cluster.
    pub backend: Arc<OnceLock<Backend>>,
    /// Says for whom the member waits until then.
    pub switch: PeerSwitch,
    /// True once the member stops; so it does when the sender has gone.
    pub stopping: watch::Receiver<bool>,
}

/// Serves until the future is dropped.
pub async fn serve(arrivals: Arrivals, hosts: Hosts, door: Door) {
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/commands/ruok", get(zookeeper_ruok))
        .route("/v1/prometheus/targets", get(targets::targets))
        .with_state(door)
        .layer(middleware::from_fn_with_state(hosts, hosts::guard));
    if let Err(error) = axum::serve(arrivals, router).await {
        tracing::error!(%error, "the HTTP port has closed");
    }
}

/// What ZooKeeper's admin server says there: charts and probes made for it ask.
async fn zookeeper_ruok() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], "{\"command\":\"ruok\",\"error\":null}\n")
}

async fn metrics(State(door): State<Door>) -> impl IntoResponse {
    if let Some(backend) = door.backend.get() {
        backend.monitor.refresh_gauges();
    }
    let text = door.metrics.show();
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text)
}

async fn ready(State(door): State<Door>) -> impl IntoResponse {
    match door.readiness() {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
    }
}

impl Door {
    /// Whether this member can serve clients.
    ///
    /// # Errors
    /// Why not, for people.
    pub fn readiness(&self) -> Result<(), String> {
        if *self.stopping.borrow() || self.stopping.has_changed().is_err() {
            return Err("this member is stopping".to_owned());
        }
        match self.backend.get() {
            Some(backend) => backend.coordinator.check_ready().map_err(|error| error.to_string()),
            None => Err(format!("this member is not part of its cluster yet: {}", self.switch.waits_for())),
        }
    }
}
