//! The API of the Activity page: the cluster's recent events, and its busiest clients and paths.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;
use quorate_admin::diagnostics::Scope;
use quorate_core::access::roles::Role;
use quorate_core::error::Error;
use quorate_proto::convert::diagnostics::{EventsJson, TopJson};
use quorate_proto::v1;
use serde::Deserialize;
use tokio::time::Instant;

use crate::request::{JsonResult, NoQuery, Principal};

/// How long one measurement of the load takes. The page starts the next one at once.
const MEASUREMENT_MS: u32 = 1000;
/// A page that polls an operator's call causes one audit record in this time.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);

type Measurement = WeakShared<BoxFuture<'static, Result<v1::TopResponse, Error>>>;

/// Keeps open pages from using up the member's few concurrent measurements, and from filling its audit log.
#[derive(Clone, Debug, Default)]
pub struct Polls {
    /// The measurements in progress, by team and depth.
    measurements: Arc<Mutex<HashMap<(String, u32), Measurement>>>,
    audited: Arc<Mutex<HashMap<String, Instant>>>,
}

impl Polls {
    /// Returns whether this caller's `operation` was audited recently. If not, the caller must audit it now.
    pub(crate) fn was_audited(&self, operation: &str, names: &[String]) -> bool {
        let mut audited = self.audited.lock();
        audited.retain(|_, time| time.elapsed() < AUDIT_INTERVAL);
        let key = format!("{operation} {names:?}");
        audited.contains_key(&key) || audited.insert(key, Instant::now()).is_some()
    }
}

/// The query of `GET /api/top`.
#[derive(Debug, Deserialize)]
pub struct TopQuery {
    /// How many names of a path form a row.
    #[serde(default)]
    depth: u32,
}

/// Returns the events of all members.
pub async fn events(principal: Principal, _: NoQuery) -> JsonResult<EventsJson> {
    let components = principal.require_role("list_events", Role::Operator).await?;
    Ok(Json(components.backend.diagnostics.events().await.into()))
}

/// Measures the load, or joins an equal measurement that is in progress.
pub async fn top(principal: Principal, TopQuery { depth }: TopQuery) -> JsonResult<TopJson> {
    let (scope, backend) = principal.scope("top").await?;
    let team = match &scope {
        Scope::All => String::new(),
        Scope::Team(team) => team.to_string(),
    };
    let measurement = {
        let mut measurements = principal.frontend.polls.measurements.lock();
        measurements.retain(|_, weak| weak.upgrade().is_some_and(|shared| shared.peek().is_none()));
        let key = (team, depth);
        measurements.get(&key).and_then(WeakShared::upgrade).unwrap_or_else(|| {
            let backend = backend.clone();
            let request = v1::TopRequest { duration_ms: MEASUREMENT_MS, depth };
            let started = async move { backend.diagnostics.top(&scope, request).await }.boxed().shared();
            measurements.extend(started.downgrade().map(|weak| (key, weak)));
            started
        })
    };
    Ok(Json(measurement.await?.into()))
}
