//! The endpoint `kv/KEY`, and what it shares with [`txn`] and [`session`]. [`waiters`] wakes its blocking queries,
//! and those for a prefix share their [`listings`].
//! The rules are in [`quorate_core::kv`].

pub mod listings;
pub mod session;
pub mod store_index;
pub mod txn;
pub mod waiters;

use std::borrow::Cow;
use std::time::Duration;

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_coordination::client_memory::Charge;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::kv::{
    Action, Condition, Conflict, KvEntry, KvOperation, KvOutcome, KvTransaction, LockChange, Put, layout,
};
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::WriteResult;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::layout::NAMESPACE;
use quorate_runtime::threads::long_work;
use serde::Serialize;

use crate::blocking::{self, Wait, filter_mark};
use crate::failure::{Failure, quoted};
use crate::request::Call;

/// Consul's maximum size of a value, and of a transaction's JSON.
pub const BYTES_MAX: usize = 512 << 10;
/// A read of more nodes takes turns with other long reads, so that writes get the state's lock in between.
const QUICK_NODES_MAX: usize = 1000;
/// The approximate size of an entry's JSON, without its key and value.
const ENTRY_BYTES: usize = 128;
/// The least time that a query for missing keys waits for changes of other keys, so that a busy store cannot make its
/// client spin.
const OTHER_KEYS_DELAY: Duration = Duration::from_millis(250);
const INCOMPLETE_EXPORT: &str = "the result would omit keys that roles or ACLs hide from this caller; allow it to read \
     them (`quorate role allow ROLE r /quorate/kv/PREFIX`), read a narrower prefix, or use `quorate snapshot save`";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EntryJson<'a> {
    lock_index: u64,
    key: Cow<'a, str>,
    flags: u64,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    create_index: Zxid,
    modify_index: Zxid,
}

impl<'a> From<&'a KvEntry> for EntryJson<'a> {
    fn from(entry: &'a KvEntry) -> EntryJson<'a> {
        EntryJson {
            lock_index: entry.lock_index,
            key: String::from_utf8_lossy(&entry.key),
            flags: entry.flags,
            value: (!entry.value.is_empty()).then(|| BASE64_STANDARD.encode(&entry.value)),
            session: entry.holder.map(|id| id.to_string()),
            create_index: entry.created,
            modify_index: entry.modified,
        }
    }
}

/// Handles `GET kv/KEY`.
pub async fn get(call: &Call<'_>, key: &[u8]) -> Result<Response, Failure> {
    // Consul still accepts its early misspelling.
    let separator = call.nonempty("separator").or(call.nonempty("seperator")).unwrap_or_default();
    let separator = call.has("keys").then_some(separator.as_bytes());
    let is_prefix = separator.is_some() || call.has("recurse");
    let (path, wait) = (path_of(call, key, is_prefix)?, Wait::parse(call)?);
    prepare_read(call).await?;
    match is_prefix {
        true => get_prefix(call, key, separator, &path, wait).await,
        false => get_key(call, key, &path, wait).await,
    }
}

async fn get_key(call: &Call<'_>, key: &[u8], path: &str, wait: Wait) -> Result<Response, Failure> {
    let view = call.coordinator().view();
    let read = || {
        view.with_state(|state| {
            let entry = state.kv_get(key, &call.identities)?;
            // Consul gives an empty result the index of the whole store.
            let index =
                if entry.is_some() { state.kv_key_changed(key) } else { call.shared.kv_index.get(state) };
            Ok::<_, Error>((entry, index))
        })
    };
    let is_unchanged = || view.with_state(|state| state.kv_key_changed(key).0 <= wait.index);
    let first = read();
    call.coordinator().authorizer().audit_read(
        "get",
        path,
        &call.identities,
        first.as_ref().err().map(|error| error.kind),
    );
    let (mut entry, mut index) = first?;
    view.count_response(
        &call.identities,
        path,
        entry.as_ref().map_or(0, |entry| entry.key.len() + entry.value.len()),
    );
    if wait.index > 0 && is_unchanged() {
        // Spring watches its keys in turn, and relies on a missing one not to block once any key is newer.
        let follows_store = entry.take().is_none() && index.0 > wait.index;
        let until_changed = async {
            let mut waiter = call.shared.kv_waiters.subscribe(key, false);
            while is_unchanged() {
                waiter.woken().await;
            }
        };
        let changed = async {
            tokio::select! {
                () = until_changed => {}
                () = until_store_changed(call, wait.index), if follows_store => {}
            }
        };
        wait.until(call, changed).await?;
        (entry, index) = read()?;
    }
    let body = match entry {
        None => StatusCode::NOT_FOUND.into_response(),
        Some(entry) if call.has("raw") => {
            // A stored page must not run scripts in a browser.
            let headers =
                [(header::CONTENT_TYPE, "text/plain"), (header::CONTENT_SECURITY_POLICY, "sandbox")];
            call.backlog().admit(entry.value.len())?;
            (headers, call.backlog().hold(entry.value)).into_response()
        }
        Some(entry) => encode(call, std::slice::from_ref(&entry), || [EntryJson::from(&entry)]).await?,
    };
    Ok((blocking::headers(call, index.0)?, body).into_response())
}

async fn get_prefix(
    call: &Call<'_>,
    key: &[u8],
    separator: Option<&[u8]>,
    path: &str,
    wait: Wait,
) -> Result<Response, Failure> {
    let listing = call.shared.kv_listings.open(call, key, separator);
    let read = async |index| {
        let listed = listing.read(index).await?;
        if listed.summary.is_filtered && separator.is_none() && may_be_export(call, key) {
            return Err(Error::new(ErrorKind::NoAuth, INCOMPLETE_EXPORT));
        }
        Ok(listed)
    };
    let first = read(wait.index).await;
    let rejection = match &first {
        Ok(listed) => (listed.summary.is_empty && listed.summary.is_filtered).then_some(ErrorKind::NoAuth),
        Err(error) => Some(error.kind),
    };
    call.coordinator().authorizer().audit_read("list", path, &call.identities, rejection);
    let mut listed = first?;
    call.coordinator().view().count_response(&call.identities, path, listed.summary.bytes);
    // The time of a response must not show when keys change that the caller may not read.
    let is_denied = rejection.is_some();
    if wait.index > 0 && (is_denied || listed.changed.0 <= wait.index) {
        // Spring watches its prefixes in turn, and relies on a missing one not to block once any key is newer.
        let follows_store = listed.summary.is_empty;
        drop(listed);
        let changed = async {
            tokio::select! {
                bodies = listing.until_changed(wait.index), if !is_denied => Some(bodies),
                () = until_store_changed(call, wait.index), if follows_store => None,
            }
        };
        let _bodies = wait.until(call, changed).await?;
        listed = read(0).await?;
    }
    let body = match &listed.body {
        // Compressing pays only if several clients get the result.
        Some(body) => body.respond(call, call.accepts_gzip() && listing.is_shared()).await?,
        None => StatusCode::NOT_FOUND.into_response(),
    };
    Ok((blocking::headers(call, listed.index.0)?, filter_mark(call, listed.summary.is_filtered), body)
        .into_response())
}

/// Returns whether a recursive read may be a backup with `consul kv export`, which would not report omitted keys. That
/// is so if its caller may take a snapshot. Unless the policy denies by default, so is any read of the whole store.
fn may_be_export(call: &Call<'_>, key: &[u8]) -> bool {
    call.coordinator().view().with_state(|state| state.has_role(&call.identities, Role::Operator))
        || key.is_empty() && !call.access.policy().denies_by_default
}

async fn until_store_changed(call: &Call<'_>, index: u64) {
    tokio::time::sleep(OTHER_KEYS_DELAY).await;
    let mut waiter = call.shared.kv_waiters.subscribe(b"", true);
    while call.coordinator().view().with_state(|state| call.shared.kv_index.get(state)).0 <= index {
        waiter.woken().await;
    }
}

/// Handles `PUT kv/KEY`.
pub async fn put(call: &Call<'_>, key: &[u8], value: Bytes) -> Result<Response, Failure> {
    reject_combination(call, &["cas", "acquire", "release"])?;
    let lock = match (call.values("acquire").next(), call.values("release").next()) {
        (Some(id), _) => LockChange::Acquire(session::parse_id(id)?),
        (_, Some(id)) => LockChange::Release(session::parse_id(id)?),
        _ => LockChange::Keep,
    };
    let action = Action::Put(Put { value, flags: call.number("flags")?.unwrap_or(0), lock });
    write_one(call, path_of(call, key, false)?, action).await
}

/// Handles `DELETE kv/KEY`.
pub async fn delete(call: &Call<'_>, key: &[u8]) -> Result<Response, Failure> {
    reject_combination(call, &["recurse", "cas"])?;
    let is_prefix = call.has("recurse");
    write_one(
        call,
        path_of(call, key, is_prefix)?,
        if is_prefix { Action::DeleteTree } else { Action::Delete },
    )
    .await
}

async fn write_one(call: &Call<'_>, path: String, action: Action) -> Result<Response, Failure> {
    let operations =
        vec![KvOperation { path, condition: call.number("cas")?.map_or(Condition::None, cas), action }];
    match write(call, KvTransaction { operations, returns_entries: false }).await? {
        Err(conflicts) if conflicts == [(0, Conflict::InvalidSession)] => Err(Failure::internal(format!(
            "invalid session {}",
            quoted(call.nonempty("acquire").unwrap_or_default())
        ))),
        outcome => Ok(Json(outcome.is_ok()).into_response()),
    }
}

async fn write(call: &Call<'_>, transaction: KvTransaction) -> Result<KvOutcome, Failure> {
    check_namespace(call)?;
    let reply =
        call.coordinator().writes().write(call.identities.clone(), Operation::Kv(transaction), None).await?;
    match reply.result? {
        WriteResult::Kv(outcome) => Ok(outcome),
        _ => Err(Failure::internal("a KV transaction returned the result of another operation")),
    }
}

fn cas(index: u64) -> Condition {
    if index == 0 { Condition::Absent } else { Condition::Modified(Zxid(index)) }
}

fn reject_combination(call: &Call<'_>, names: &[&'static str]) -> Result<(), Failure> {
    match names.iter().filter(|name| call.has(name)).count() {
        0 | 1 => Ok(()),
        _ => Err(Failure::invalid(format!("Conflicting flags: use only one of {}", names.join(", ")))),
    }
}

/// Validates a key or prefix, and returns its path.
fn path_of(call: &Call<'_>, key: &[u8], is_prefix: bool) -> Result<String, Failure> {
    if key.is_empty() && !is_prefix {
        return Err(Failure::invalid("Missing key name"));
    }
    if key.contains(&0) {
        return Err(Failure::invalid("a key must not contain NUL"));
    }
    let path = layout::path_of(key);
    call.coordinator().limits().check_path(&path)?;
    Ok(path)
}

/// Checks that the client does not expect one store per namespace.
fn check_namespace(call: &Call<'_>) -> Result<(), Failure> {
    if call.namespace != NAMESPACE {
        return Err(Failure::invalid("keys and sessions have no namespaces: omit ns, and use a key prefix"));
    }
    Ok(())
}

async fn prepare_read(call: &Call<'_>) -> Result<(), Failure> {
    call.coordinator().reads().wait_fresh(call.consistency()?).await?;
    check_namespace(call)?;
    // The lowest index is 1, so a client that read the empty store would miss a write with that zxid. A new cluster's
    // leader soon uses it to publish the membership.
    Ok(call.coordinator().reads().wait_fresh(Consistency::AtLeast(Zxid(1))).await?)
}

/// Encodes a response about `entries`.
async fn encode<T: Serialize>(
    call: &Call<'_>,
    entries: &[KvEntry],
    document: impl FnOnce() -> T,
) -> Result<Response, Failure> {
    let (body, _) = encode_charged(call, entries, document).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], call.backlog().hold(body)).into_response())
}

/// Encodes a document about `entries`, within the client's share of this member's memory.
async fn encode_charged<T: Serialize>(
    call: &Call<'_>,
    entries: &[KvEntry],
    document: impl FnOnce() -> T,
) -> Result<(Bytes, Charge), Error> {
    let bytes: usize =
        entries.iter().map(|entry| ENTRY_BYTES + entry.key.len() + entry.value.len() / 3 * 4).sum();
    let mut charge = call.coordinator().request_budget().charge(call.client());
    charge.add(bytes)?;
    call.backlog().admit(bytes)?;
    let encode = || serde_json::to_vec(&document()).expect("a result has only string keys");
    let body = if bytes > BYTES_MAX { long_work(encode).await } else { encode() };
    Ok((body.into(), charge))
}
