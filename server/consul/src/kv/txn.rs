//! The endpoint `txn`, with the verbs of the KV store.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::id::Zxid;
use quorate_core::kv::session::KvSessionId;
use quorate_core::kv::{Action, Condition, Conflict, KvOperation, KvTransaction, LockChange, Put, layout};
use serde::Serialize;
use serde_json::{Value, json};

use super::session::parse_id;
use super::{EntryJson, cas, encode, path_of, prepare_read};
use crate::blocking;
use crate::failure::{Failure, quoted, retry_transient};
use crate::fields::Fields;
use crate::request::Call;

/// Consul's maximum number of operations, since its release 1.14.
const OPERATIONS_MAX: usize = 128;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct OutcomeJson<'a> {
    results: Option<Vec<BTreeMap<&'static str, EntryJson<'a>>>>,
    errors: Option<Vec<Value>>,
}

/// Handles `txn`. A transaction without writes bypasses the log.
pub async fn run(call: &Call<'_>, body: &[u8]) -> Result<Response, Failure> {
    let items: Vec<Value> = serde_json::from_slice(body)
        .map_err(|error| Failure::invalid(format!("Failed to parse body: {error}")))?;
    if items.len() > OPERATIONS_MAX {
        let message =
            format!("Transaction contains too many operations ({} > {OPERATIONS_MAX})", items.len());
        return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    let operations = items.into_iter().enumerate().map(|(index, item)| parse(call, index, item));
    let operations = operations.collect::<Result<Vec<_>, _>>()?;
    let (coordinator, mut headers) = (call.coordinator(), None);
    let outcome = if operations.iter().any(|operation| operation.action.is_write()) {
        super::write(call, KvTransaction { operations: operations.clone(), returns_entries: true }).await?
    } else {
        prepare_read(call).await?;
        let read = || {
            coordinator
                .view()
                .with_state(|state| (state.zxid(), state.kv_query(&operations, &call.identities)))
        };
        let (zxid, outcome) = match operations.iter().any(|operation| operation.action == Action::GetTree) {
            true => coordinator.reads().run_long_read(read).await,
            false => read(),
        };
        for KvOperation { path, .. } in &operations {
            coordinator.authorizer().audit_read(
                "get",
                path,
                &call.identities,
                outcome.as_ref().err().map(|error| error.kind),
            );
        }
        headers = Some(blocking::headers(call, zxid.0)?);
        outcome?
    };
    match outcome {
        Ok(entries) => {
            let results =
                || entries.iter().map(|entry| BTreeMap::from([("KV", EntryJson::from(entry))])).collect();
            let document = || OutcomeJson { results: Some(results()), errors: None };
            // The transaction has been applied, so only its response may be retried, and a 429 would mislead.
            let response = retry_transient(|| encode(call, &entries, document)).await;
            let unsent = |_| {
                Failure::internal("the transaction succeeded, but its results do not fit in client_memory_mb")
            };
            Ok((headers, response.map_err(unsent)?).into_response())
        }
        Err(conflicts) => {
            let error = |(index, conflict): (usize, Conflict)| json!({ "OpIndex": index, "What": describe(&operations[index], conflict) });
            let errors = Vec::from_iter(conflicts.into_iter().map(error));
            Ok((StatusCode::CONFLICT, headers, Json(OutcomeJson { results: None, errors: Some(errors) }))
                .into_response())
        }
    }
}

fn parse(call: &Call<'_>, index: usize, item: Value) -> Result<KvOperation, Failure> {
    let mut item = Fields::nested(&format!("[{index}]"), item)?;
    item.reject(&["Node", "Service", "Check", "Session"], "transactions outside the KV store")?;
    let mut fields = Fields::nested(&format!("[{index}].KV"), item.value("KV").unwrap_or_default())?;
    fields.reject(&["Namespace", "Partition"], "namespaces or partitions for keys")?;
    let value = BASE64_STANDARD.decode(fields.text("Value")?.replace(['\r', '\n'], ""));
    let value = value.map_err(|_| fields.invalid("Value", "must be base64"))?.into();
    let (flags, index) =
        (fields.take("Flags", "an unsigned integer")?, fields.take("Index", "an unsigned integer")?);
    let (session, put) = (fields.text("Session")?, |lock| Action::Put(Put { value, flags, lock }));
    let (condition, action) = match fields.text("Verb")?.as_str() {
        "set" => (Condition::None, put(LockChange::Keep)),
        "cas" => (cas(index), put(LockChange::Keep)),
        "lock" => (Condition::None, put(LockChange::Acquire(parse_id(&session)?))),
        "unlock" => (Condition::None, put(LockChange::Release(parse_id(&session)?))),
        "get" => (Condition::Exists, Action::Get),
        "get-or-empty" => (Condition::None, Action::Get),
        "get-tree" => (Condition::None, Action::GetTree),
        "check-index" => (Condition::Modified(Zxid(index)), Action::Check),
        "check-session" if session.is_empty() => (Condition::HeldBy(None), Action::Check),
        "check-session" => (Condition::HeldBy(Some(parse_id(&session)?)), Action::Check),
        "check-not-exists" => (Condition::Absent, Action::Check),
        "delete" => (Condition::None, Action::Delete),
        "delete-cas" => (cas(index), Action::Delete),
        "delete-tree" => (Condition::None, Action::DeleteTree),
        other => return Err(fields.invalid("Verb", &format!("is the unknown KV verb {}", quoted(other)))),
    };
    let path = path_of(
        call,
        fields.text("Key")?.as_bytes(),
        matches!(action, Action::GetTree | Action::DeleteTree),
    )?;
    Ok(KvOperation { path, condition, action })
}

/// Describes a conflict in the words that Consul's clients match.
fn describe(operation: &KvOperation, conflict: Conflict) -> String {
    let key = quoted(&String::from_utf8_lossy(&layout::key_of(&operation.path).unwrap_or_default()));
    let session = |id: Option<KvSessionId>| quoted(&id.map(|id| id.to_string()).unwrap_or_default());
    match (&operation.action, operation.condition, conflict) {
        (Action::Put(put), ..) => match (put.lock, conflict) {
            (LockChange::Keep, _) => format!("failed to set key {key}, index is stale"),
            (LockChange::Acquire(id), Conflict::InvalidSession) => {
                format!("invalid session {}", session(Some(id)))
            }
            (LockChange::Acquire(_), Conflict::LockDelay) => {
                format!("failed to lock key {key} due to lock delay")
            }
            (LockChange::Acquire(_), _) => format!("failed to lock key {key}, lock is already held"),
            (LockChange::Release(_), _) => {
                format!("failed to unlock key {key}, lock isn't held, or is held by another session")
            }
        },
        (Action::Delete, ..) => format!("failed to delete key {key}, index is stale"),
        (_, Condition::Modified(expected), Conflict::Modified(actual)) => {
            format!("failed index check for key {key}, current modify index {actual} != {expected}")
        }
        (_, Condition::Modified(_), _) => format!("failed to check index, key {key} doesn't exist"),
        (_, Condition::HeldBy(expected), Conflict::HeldBy(actual)) => {
            format!(
                "failed session check for key {key}, current session {} != {}",
                session(actual),
                session(expected)
            )
        }
        (_, Condition::HeldBy(_), _) => format!("failed to check session, key {key} doesn't exist"),
        (_, Condition::Absent, _) => format!("key {key} exists"),
        _ => format!("key {key} doesn't exist"),
    }
}
