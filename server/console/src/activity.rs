//! The API of the Activity page: the cluster's recent events, and its busiest clients and paths.

use axum::Json;
use quorate_core::access::roles::Role;
use quorate_proto::convert::diagnostics::{EventsJson, TopJson};
use quorate_proto::v1;

use crate::request::{JsonResult, NoQuery, Principal};

/// Returns the events of all members.
pub async fn events(principal: Principal, _: NoQuery) -> JsonResult<EventsJson> {
    let components = principal.require_role("list_events", Role::Operator).await?;
    Ok(Json(components.backend.diagnostics.events().await.into()))
}

/// Measures the load for the default duration.
pub async fn top(principal: Principal, _: NoQuery) -> JsonResult<TopJson> {
    let (scope, backend) = principal.scope("top").await?;
    Ok(Json(backend.diagnostics.top(&scope, v1::TopRequest::default()).await?.into()))
}
