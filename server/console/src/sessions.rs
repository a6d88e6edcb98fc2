//! The API of the Sessions page. Listing sessions requires the operator role. Closing a session requires the
//! admin role.

use axum::Json;
use quorate_admin::sessions::SessionDetails;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::Error;
use quorate_core::id::SessionId;
use quorate_core::operations::reply::{ReadResult, SessionInfo};
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Caller, State};
use serde::{Deserialize, Serialize};

use crate::request::{JsonResult, Principal, WriteJson, unexpected};

/// The maximum number of sessions in one response.
const PAGE_SIZE: usize = 500;

/// The query of `GET /api/sessions`.
#[derive(Debug, Deserialize)]
pub struct SessionsQuery {
    /// Lists the sessions after this hexadecimal id (`0x…`).
    after: Option<String>,
}

/// One page of sessions, ordered by id.
#[derive(Debug, Serialize)]
pub struct SessionsJson {
    sessions: Vec<SessionJson>,
    /// The total number of sessions across all pages.
    count: usize,
    more: bool,
}

#[derive(Debug, Serialize)]
struct SessionJson {
    id: String,
    member: u64,
    timeout_ms: u32,
    ephemerals: u32,
    attached: u64,
    /// The client's addresses, user names and certificate subjects. Empty while the client is disconnected.
    client: Vec<String>,
    /// The number of locks that the session holds or waits for; `None` if it has too many nodes to scan.
    locks: Option<usize>,
    /// The time since the session's last heartbeat, in milliseconds; `None` while there is no leader.
    #[serde(rename = "silent_ms")]
    idle_ms: Option<u64>,
}

/// The query of `GET /api/session` and `DELETE /api/session`.
#[derive(Debug, Deserialize)]
pub struct SessionQuery {
    /// The session id in hexadecimal (`0x…`).
    id: String,
}

/// The nodes that are deleted when a session ends.
#[derive(Debug, Serialize)]
pub struct NodesJson {
    /// The paths of the session's ephemeral nodes, including locks and service instances.
    nodes: Vec<String>,
    more: bool,
}

/// The maximum number of a session's nodes in one response.
const NODES_MAX: usize = 500;
/// The maximum number of ephemeral nodes that one request scans to count locks. All sessions on the page
/// share this budget.
const SCANNED_NODES_MAX: u32 = 10_000;

/// Lists a session's ephemeral nodes.
pub async fn session(principal: Principal, query: SessionQuery) -> JsonResult<NodesJson> {
    let components = principal.require_role("list_sessions", Role::Operator).await?;
    let session = parse("id", &query.id)?;
    let superuser = [Identity::superuser()];
    let caller = Caller { identities: &superuser, session: Some(session) };
    let request = ReadRequest::Ephemerals { prefix: "/".into() };
    match components.backend.coordinator.view().with_state(|state| state.read(&request, &caller))? {
        ReadResult::Ephemerals(mut nodes) => {
            let more = nodes.len() > NODES_MAX;
            nodes.truncate(NODES_MAX);
            Ok(Json(NodesJson { nodes, more }))
        }
        other => Err(unexpected(&other).into()),
    }
}

/// Closes a session, which deletes its ephemeral nodes.
pub async fn close(principal: Principal, query: SessionQuery) -> JsonResult<WriteJson> {
    let components = principal.require_role("close_session", Role::Admin).await?;
    let ended = components.backend.admin.sessions.force_close(parse("id", &query.id)?).await?;
    Ok(Json(WriteJson { zxid: ended.0 }))
}

/// Returns one page of sessions.
pub async fn sessions(principal: Principal, query: SessionsQuery) -> JsonResult<SessionsJson> {
    let components = principal.require_role("list_sessions", Role::Operator).await?;
    let after = query.after.as_deref().map(|after| parse("after", after)).transpose()?;
    // The caller has the operator role and may see every session, so read as the superuser.
    let superuser = [Identity::superuser()];
    let sessions =
        match components.backend.coordinator.reads().read_local(&superuser, &ReadRequest::Sessions).await? {
            ReadResult::Sessions(sessions) => sessions,
            other => return Err(unexpected(&other).into()),
        };
    let count = sessions.len();
    let mut rest = sessions.into_iter().filter(|session| Some(session.session) > after);
    let page: Vec<SessionInfo> = rest.by_ref().take(PAGE_SIZE).collect();
    let locks = components.backend.coordinator.view().with_state(|state| locks_of(state, &page));
    let mut facts =
        components.backend.admin.sessions.details(page.iter().map(|info| info.session).collect()).await;
    let sessions = page.into_iter().zip(locks).map(|(session, locks)| {
        let SessionDetails { identities, silent_ms } = facts.remove(&session.session).unwrap_or_default();
        SessionJson {
            id: session.session.to_string(),
            member: session.member.0,
            timeout_ms: session.timeout_ms,
            ephemerals: session.ephemerals,
            attached: session.epoch.0,
            client: identities.iter().map(display_name).collect(),
            locks,
            idle_ms: silent_ms,
        }
    });
    Ok(Json(SessionsJson { sessions: sessions.collect(), count, more: rest.next().is_some() }))
}

/// Counts the locks that each session holds or waits for.
fn locks_of(state: &State, sessions: &[SessionInfo]) -> Vec<Option<usize>> {
    let mut left = SCANNED_NODES_MAX;
    let locks = |info: &SessionInfo| {
        left = left.checked_sub(info.ephemerals)?;
        Some(state.contender_count(info.session))
    };
    sessions.iter().map(locks).collect()
}

/// Returns an identity's display name.
fn display_name(identity: &Identity) -> String {
    match identity.scheme.as_str() {
        Identity::SUPER => "superuser".into(),
        "digest" => quorate_core::access::acl::digest_user(&identity.id).unwrap_or("(malformed)").into(),
        _ => identity.id.clone(),
    }
}

fn parse(field: &str, id: &str) -> Result<SessionId, Error> {
    SessionId::from_hex(id).ok_or_else(|| {
        Error::bad_arguments(format!("{field}: invalid session id {id:?}; expected an id such as 0x1f"))
    })
}
