//! The endpoints below `session/`.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse, Response};
use quorate_core::access::roles::Role;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::kv::session::{KvSession, KvSessionId, KvSessionOptions};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::health_check::CHECKS_MAX;
use quorate_core::registry::names::{check_count, check_text};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{check_namespace, prepare_read};
use crate::blocking::{self, Wait, filter_mark};
use crate::duration;
use crate::failure::{Failure, quoted};
use crate::fields::Fields;
use crate::record::NODE_CHECK;
use crate::registration::in_namespace;
use crate::request::Call;

/// Consul's range of TTLs.
const TTL: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(24 * 60 * 60);
/// Consul's default lock-delay.
const LOCK_DELAY: Duration = Duration::from_secs(15);
/// The maximum length of a session's texts, in bytes.
const TEXT_BYTES_MAX: usize = 1024;
/// How often a blocking query checks for changes. Sessions fire no watches.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The sessions that a query reads.
#[derive(Clone, Copy)]
pub enum Scope {
    Id,
    Node,
    All,
}

pub fn parse_id(text: &str) -> Result<KvSessionId, Failure> {
    KvSessionId::parse(text)
        .ok_or_else(|| Failure::internal(format!("invalid session {}: not a UUID", quoted(text))))
}

/// Handles `session/create`.
pub async fn create(call: &Call<'_>, body: &[u8]) -> Result<Response, Failure> {
    check_namespace(call)?;
    let mut fields = Fields::parse(if body.is_empty() { b"{}" } else { body })?;
    let (name, mut node, ttl) = (fields.text("Name")?, fields.text("Node")?, fields.text("TTL")?);
    for (field, text) in [("Name", &name), ("Node", &node), ("TTL", &ttl)] {
        check_text(field, text, TEXT_BYTES_MAX)?;
    }
    if node.is_empty() {
        node = call.node()?.name;
    }
    let ttl_ms = match duration::parse("TTL", if ttl.is_empty() { "0" } else { &ttl }) {
        Ok(Duration::ZERO) => None,
        Ok(given) if TTL.contains(&given) => Some(given.as_micros().div_ceil(1000) as u32),
        // Patroni reads the minimum from this text.
        _ => {
            return Err(Failure::internal(format!(
                "Invalid Session TTL {}, must be between [10s=24h0m0s]",
                quoted(&ttl)
            )));
        }
    };
    let deletes_keys = match fields.text("Behavior")?.as_str() {
        "" | "release" => false,
        "delete" => true,
        other => {
            return Err(Failure::internal(format!(
                "Invalid Behavior setting {}: use release or delete",
                quoted(other)
            )));
        }
    };
    let lock_delay_ns = u64::try_from(lock_delay(&mut fields)?.as_nanos()).unwrap_or(u64::MAX);
    let mut options =
        KvSessionOptions { name, node, ttl, ttl_ms, lock_delay_ns, deletes_keys, ..Default::default() };
    bind_checks(call, &mut fields, &mut options).await?;
    if ttl_ms.is_none() && options.checks.is_empty() {
        return Err(Failure::invalid(
            "a session needs a TTL or a service's check: Quorate does not monitor nodes, so a session that \
             depends only on its node's health would never release its locks",
        ));
    }
    // A leak does not pass in a moment, and the client would time out before it learns the reason.
    let budget = call.coordinator().view().with_state(|state| state.check_session_budget(&call.identities));
    budget.map_err(|full| Failure::from(full).without_retries())?;
    let id = call.coordinator().sessions().open_kv_session(options, call.identities.clone()).await?;
    Ok(Json(json!({ "ID": id.to_string() })).into_response())
}

fn lock_delay(fields: &mut Fields) -> Result<Duration, Failure> {
    match fields.value("LockDelay") {
        None => Ok(LOCK_DELAY),
        Some(Value::String(text)) => duration::parse("LockDelay", &text),
        Some(number) => match number.as_f64() {
            Some(seconds @ 0.0..1000.0) => Ok(Duration::from_secs(seconds as u64)),
            Some(nanoseconds @ 1000.0..) => Ok(Duration::from_nanos(nanoseconds as u64)),
            _ => Err(fields.invalid("LockDelay", "must be a duration, such as \"15s\"")),
        },
    }
}

/// Consumes the fields that name health checks, and finds those checks on the session's node.
async fn bind_checks(
    call: &Call<'_>,
    fields: &mut Fields,
    options: &mut KvSessionOptions,
) -> Result<(), Failure> {
    let mut list = |name| fields.take::<Option<Vec<String>>>(name, "a list of strings");
    let mut ids = match [list("Checks")?, list("NodeChecks")?] {
        [None, None] => vec![NODE_CHECK.to_owned()],
        lists => lists.into_iter().flatten().flatten().collect(),
    };
    for check in fields.take::<Vec<Value>>("ServiceChecks", "a list of objects")? {
        ids.push(Fields::nested("ServiceChecks", check)?.text("ID")?);
    }
    check_count("Checks", ids.len(), CHECKS_MAX)?;
    options.has_node_check = ids.extract_if(.., |id| id == NODE_CHECK).count() > 0;
    let directory = call.directory();
    if !ids.is_empty() {
        directory.wait_fresh(Consistency::Linearizable).await?;
    }
    for id in ids {
        let found = in_namespace(call, directory.find_by_check(&options.node, &id));
        let (service, entry) = found
            .first()
            .ok_or_else(|| Failure::internal(format!("Missing check {} registration", quoted(&id))))?;
        call.check_visible(service, entry)?;
        options.checks.push((entry.path(service), id));
    }
    match call.coordinator().view().with_state(|state| state.failed_check(options, state.zxid())) {
        Some(id) => Err(Failure::internal(format!("Check {} is in critical state", quoted(id)))),
        None => Ok(()),
    }
}

/// Handles `session/renew/ID`. It succeeds only after the leader has restarted the timer and reached a quorum.
pub async fn renew(call: &Call<'_>, id: &str) -> Result<Response, Failure> {
    let ended = || Failure::not_found(format!("Session id '{id}' not found"));
    let (session, password) = find_own(call, id).await?.ok_or_else(ended)?;
    match call.coordinator().sessions().keep_alive(session.id.session, password).await {
        Ok(_) => Ok(Json([describe(&session)]).into_response()),
        Err(error) if error.kind == ErrorKind::SessionExpired => Err(ended()),
        Err(error) => Err(error.into()),
    }
}

/// Handles `session/destroy/ID`. An unknown session is not an error.
pub async fn destroy(call: &Call<'_>, id: &str) -> Result<Response, Failure> {
    if let Some((session, password)) = find_own(call, id).await? {
        let close = Operation::CloseSession {
            session: session.id.session,
            reason: CloseReason::ByPassword(password),
        };
        let reply = call.coordinator().writes().write(call.identities.clone(), close, None).await?;
        if let Err(error) = reply.result
            && error.kind != ErrorKind::SessionExpired
        {
            return Err(error.into());
        }
    }
    Ok(Json(true).into_response())
}

/// Returns a session that the caller may use, with its password.
async fn find_own(call: &Call<'_>, id: &str) -> Result<Option<(KvSession, [u8; 16])>, Failure> {
    let (id, view) = (parse_id(id)?, call.coordinator().view());
    if view.with_state(|state| state.kv_session(id).is_none()) {
        // The session may have just been created through another member.
        call.coordinator().reads().wait_fresh(Consistency::Linearizable).await?;
    }
    view.with_state(|state| {
        Ok(state.kv_session(id).cloned().zip(state.authorize_kv_session(id, &call.identities)?))
    })
}

/// Handles `session/info/ID`, `session/node/NODE` and `session/list`. The lists have the sessions that the caller
/// may use, or all for an operator. An id is enough for `info`, with which contenders identify a key's holder.
pub async fn list(call: &Call<'_>, scope: Scope, name: &str) -> Result<Response, Failure> {
    let id = matches!(scope, Scope::Id).then(|| parse_id(name)).transpose()?;
    let (wait, view) = (Wait::parse(call)?, call.coordinator().view());
    prepare_read(call).await?;
    let index = || {
        view.with_state(|state| {
            state.cluster().indexes.sessions.max(state.cluster().indexes.floor()).0.max(1)
        })
    };
    if index() <= wait.index {
        let changed = async {
            while index() <= wait.index {
                sleep(POLL_INTERVAL).await;
            }
        };
        wait.until(call, changed).await?;
    }
    let headers = blocking::headers(call, index())?;
    let (sessions, is_filtered) = match id {
        Some(id) => (Vec::from_iter(view.with_state(|state| state.kv_session(id).map(describe))), false),
        None => call.coordinator().reads().run_long_read(|| visible(call, name)).await,
    };
    let body = serde_json::to_string(&sessions).expect("a session has only string keys");
    call.backlog().admit(body.len())?;
    Ok((
        headers,
        [("content-type", "application/json")],
        filter_mark(call, is_filtered),
        call.backlog().hold(body.into()),
    )
        .into_response())
}

/// Describes the sessions of `node`, or of all nodes if it is empty. Also returns whether any are hidden.
fn visible(call: &Call<'_>, node: &str) -> (Vec<SessionJson>, bool) {
    let (mut shown, hidden): (Vec<_>, Vec<_>) = call.coordinator().view().with_state(|state| {
        let is_operator = state.has_role(&call.identities, Role::Operator);
        let of_node = state
            .kv_sessions()
            .filter(|session| node.is_empty() || session.options.node.eq_ignore_ascii_case(node));
        of_node.cloned().partition(|session| {
            is_operator || state.authorize_kv_session(session.id, &call.identities).is_ok()
        })
    });
    shown.sort_by_key(|session| session.id);
    (shown.iter().map(describe).collect(), !hidden.is_empty())
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionJson {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    node: String,
    lock_delay: u64,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: String,
    node_checks: Vec<&'static str>,
    service_checks: Option<Vec<Value>>,
    create_index: Zxid,
    modify_index: Zxid,
}

fn describe(KvSession { id, created, options, .. }: &KvSession) -> SessionJson {
    let checks = Vec::from_iter(options.checks.iter().map(|(_, id)| json!({ "ID": id })));
    SessionJson {
        id: id.to_string(),
        name: options.name.clone(),
        node: options.node.clone(),
        lock_delay: options.lock_delay_ns,
        behavior: if options.deletes_keys { "delete" } else { "release" },
        ttl: options.ttl.clone(),
        node_checks: Vec::from_iter(options.has_node_check.then_some(NODE_CHECK)),
        service_checks: (!checks.is_empty()).then_some(checks),
        create_index: *created,
        modify_index: *created,
    }
}
