//! The API of the Sessions page. An operator sees all sessions, and a team its own. Closing a session requires the
//! admin role.

use axum::Json;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::reply::SessionInfo;
use quorate_core::state::State;
use quorate_proto::convert::diagnostics;
use serde::Deserialize;
use serde_json::json;

use crate::request::{JsonResult, Principal, WriteJson};

/// The maximum number of sessions in one response.
const PAGE_SIZE: usize = 200;

/// The query of `GET /api/sessions`.
#[derive(Debug, Deserialize)]
pub struct SessionsQuery {
    /// Lists the sessions after this hexadecimal id (`0x…`).
    after: Option<String>,
}

/// The query of `GET /api/session` and `DELETE /api/session`.
#[derive(Debug, Deserialize)]
pub struct SessionQuery {
    /// The session id in hexadecimal (`0x…`).
    id: String,
}

/// The maximum number of ephemeral nodes that one request scans to count locks. All sessions on the page
/// share this budget.
const SCANNED_NODES_MAX: u32 = 10_000;

/// Describes one session, or says why it has ended.
pub async fn session(principal: Principal, query: SessionQuery) -> JsonResult<diagnostics::SessionJson> {
    let (scope, backend) = principal.scope("get_session").await?;
    let session = backend.diagnostics.session(&scope, parse("id", &query.id)?).await;
    Ok(Json(session.map_err(|unknown| Error::new(ErrorKind::NoNode, unknown.detail))?.into()))
}

/// Closes a session, which deletes its ephemeral nodes.
pub async fn close(principal: Principal, query: SessionQuery) -> JsonResult<WriteJson> {
    let components = principal.require_role("close_session", Role::Admin).await?;
    let ended = components.backend.admin.sessions.force_close(parse("id", &query.id)?).await?;
    Ok(Json(WriteJson { zxid: ended.0 }))
}

/// Returns one page of sessions.
pub async fn sessions(principal: Principal, query: SessionsQuery) -> JsonResult {
    let (scope, backend) = principal.scope("list_sessions").await?;
    let after = query.after.as_deref().map(|after| parse("after", after)).transpose()?;
    let sessions = backend.admin.sessions.list(&scope);
    let count = sessions.len();
    let mut rest = sessions.into_iter().filter(|session| Some(session.session) > after);
    let page: Vec<SessionInfo> = rest.by_ref().take(PAGE_SIZE).collect();
    let locks = backend.coordinator.view().with_state(|state| locks_of(state, &page));
    let clients =
        backend.admin.sessions.clients(&scope, page.iter().map(|info| info.session).collect()).await;
    let sessions = page.into_iter().zip(locks).zip(clients).map(|((session, locks), client)| {
        let address = Some(client.address).filter(|address| !address.is_empty());
        let names = address.into_iter().chain(client.identities.iter().map(|name| display_name(name)));
        json!({
            "id": session.session.to_string(),
            "member": session.member.0,
            "timeout_ms": session.timeout_ms,
            "ephemerals": session.ephemerals,
            "attached": session.epoch.0,
            "client": Vec::from_iter(names),
            "label": client.label,
            "connected": client.is_connected,
            "team": client.team,
            "locks": locks,
            // Null while there is no leader.
            "silent_ms": client.idle_ms,
        })
    });
    Ok(Json(json!({ "sessions": Vec::from_iter(sessions), "count": count, "more": rest.next().is_some() })))
}

/// Counts the locks that each session holds or waits for, unless it has too many nodes to scan.
fn locks_of(state: &State, sessions: &[SessionInfo]) -> Vec<Option<usize>> {
    let mut left = SCANNED_NODES_MAX;
    let locks = |info: &SessionInfo| {
        left = left.checked_sub(info.ephemerals)?;
        Some(state.contender_count(info.session))
    };
    sessions.iter().map(locks).collect()
}

/// Returns an identity's name without its scheme.
fn display_name(name: &str) -> String {
    match name {
        Identity::SUPER => "superuser".into(),
        name => name.split_once(':').map_or(name, |(_, id)| id).into(),
    }
}

fn parse(field: &str, id: &str) -> Result<SessionId, Error> {
    SessionId::from_hex(id).ok_or_else(|| {
        Error::bad_arguments(format!("{field}: invalid session id {id:?}; expected an id such as 0x1f"))
    })
}
