//! The endpoint `kv/KEY`, and what it shares with [`txn`] and [`session`]. [`waiters`] wakes its blocking queries.
//! The rules are in [`quorate_core::kv`].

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
use quorate_core::state::{KvListing, State};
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

/// What a GET reads.
struct Selection<'a> {
    key: &'a [u8],
    is_prefix: bool,
    /// Set if only keys are listed.
    separator: Option<&'a [u8]>,
}

impl Selection<'_> {
    async fn inspect<T>(&self, call: &Call<'_>, inspect: impl Fn(&State) -> T) -> T {
        let (view, reads) = (call.coordinator().view(), call.coordinator().reads());
        let is_long = |state: &State| self.is_prefix && state.kv_prefix_exceeds(self.key, QUICK_NODES_MAX);
        match view.with_state(|state| (!is_long(state)).then(|| inspect(state))) {
            Some(result) => result,
            None => Box::pin(reads.run_long_read(|| view.with_state(&inspect))).await,
        }
    }

    fn changed(&self, state: &State) -> Zxid {
        if self.is_prefix { state.kv_prefix_changed(self.key) } else { state.kv_key_changed(self.key) }
    }

    /// Waits until the selected keys have changed since `index`.
    async fn until_changed(&self, call: &Call<'_>, index: u64) {
        let mut waiter = call.shared.kv_waiters.subscribe(self.key, self.is_prefix);
        while self.inspect(call, |state| self.changed(state).0 <= index).await {
            waiter.woken().await;
        }
    }

    /// Returns whether this may be a backup with `consul kv export`, which would not report omitted keys: a recursive
    /// read by a caller that may take a snapshot. If every client may, only a read of the whole store counts.
    fn is_export(&self, call: &Call<'_>, state: &State, is_administration_open: bool) -> bool {
        self.is_prefix
            && self.separator.is_none()
            && (state.has_role(&call.identities, Role::Operator)
                || is_administration_open && self.key.is_empty())
    }

    /// Returns the result and its index.
    async fn read(&self, call: &Call<'_>) -> Result<(KvListing, Zxid), Error> {
        let is_administration_open = !call.coordinator().authorizer().requires_roles();
        let read = |state: &State| {
            let listing = match self.is_prefix {
                // As in Consul, a denied prefix looks empty. Spring reads prefixes that usually do not exist, and does
                // not start after a denial. But a backup of the whole store must not succeed with nothing.
                true => match state.kv_list(self.key, self.separator, &call.identities, |_| Ok(())) {
                    Err(error) if error.kind == ErrorKind::NoAuth && !self.key.is_empty() => {
                        KvListing { entries: Vec::new(), is_filtered: true }
                    }
                    listing => listing?,
                },
                false => KvListing {
                    entries: Vec::from_iter(state.kv_get(self.key, &call.identities)?),
                    is_filtered: false,
                },
            };
            if listing.is_filtered && self.is_export(call, state, is_administration_open) {
                return Err(Error::new(ErrorKind::NoAuth, INCOMPLETE_EXPORT));
            }
            // Consul gives an empty result the index of the whole store. A listing with a separator gets it too,
            // because it does not visit all of its keys.
            let is_global = listing.entries.is_empty() || self.separator.is_some_and(|own| !own.is_empty());
            Ok((listing, if is_global { call.shared.kv_index.get(state) } else { self.changed(state) }))
        };
        self.inspect(call, read).await
    }
}

/// Handles `GET kv/KEY`.
pub async fn get(call: &Call<'_>, key: &[u8]) -> Result<Response, Failure> {
    // Consul still accepts its early misspelling.
    let separator = call.nonempty("separator").or(call.nonempty("seperator")).unwrap_or_default();
    let separator = call.has("keys").then_some(separator.as_bytes());
    let selection = Selection { key, is_prefix: separator.is_some() || call.has("recurse"), separator };
    let (path, wait) = (path_of(call, key, selection.is_prefix)?, Wait::parse(call)?);
    prepare_read(call).await?;
    let first = selection.read(call).await;
    let what = if selection.is_prefix { "list" } else { "get" };
    let rejection = match &first {
        Ok((listing, _)) => (listing.entries.is_empty() && listing.is_filtered).then_some(ErrorKind::NoAuth),
        Err(error) => Some(error.kind),
    };
    call.coordinator().authorizer().audit_read(what, &path, &call.identities, rejection);
    let (mut listing, mut index) = first?;
    let bytes = listing.entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum();
    call.coordinator().view().count_response(&call.identities, &path, bytes);
    // The time of a response must not show when keys change that the caller may not read.
    let is_denied = rejection.is_some();
    if wait.index > 0
        && (is_denied || selection.inspect(call, |state| selection.changed(state).0 <= wait.index).await)
    {
        // Spring watches its prefixes in turn, and relies on a missing one not to block once any key is newer.
        let follows_store = listing.entries.is_empty() && (selection.is_prefix || index.0 > wait.index);
        drop(listing);
        let changed = async {
            tokio::select! {
                () = selection.until_changed(call, wait.index), if !is_denied => {}
                () = until_store_changed(call, wait.index), if follows_store => {}
            }
        };
        wait.until(call, changed).await?;
        (listing, index) = selection.read(call).await?;
    }

    let entries = &listing.entries[..];
    let body = match entries {
        // As in Consul, the list of all keys exists even if it is empty.
        [] if !key.is_empty() || separator.is_none() => StatusCode::NOT_FOUND.into_response(),
        [entry] if !selection.is_prefix && call.has("raw") => {
            // A stored page must not run scripts in a browser.
            let headers =
                [(header::CONTENT_TYPE, "text/plain"), (header::CONTENT_SECURITY_POLICY, "sandbox")];
            call.backlog().admit(entry.value.len())?;
            (headers, call.backlog().hold(entry.value.clone())).into_response()
        }
        _ if separator.is_some() => {
            encode(call, entries, || {
                Vec::from_iter(entries.iter().map(|entry| String::from_utf8_lossy(&entry.key)))
            })
            .await?
        }
        _ => encode(call, entries, || Vec::from_iter(entries.iter().map(EntryJson::from))).await?,
    };
    Ok((blocking::headers(call, index.0)?, filter_mark(call, listing.is_filtered), body).into_response())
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

/// Encodes a response about `entries`, within the client's share of this member's memory.
async fn encode<T: Serialize>(
    call: &Call<'_>,
    entries: &[KvEntry],
    document: impl FnOnce() -> T,
) -> Result<Response, Failure> {
    let bytes: usize =
        entries.iter().map(|entry| ENTRY_BYTES + entry.key.len() + entry.value.len() / 3 * 4).sum();
    let mut charge = call.coordinator().request_budget().charge(call.client());
    charge.add(bytes)?;
    call.backlog().admit(bytes)?;
    let encode = || serde_json::to_vec(&document()).expect("a result has only string keys");
    let body = if bytes > BYTES_MAX { long_work(encode).await } else { encode() };
    Ok(([(header::CONTENT_TYPE, "application/json")], call.backlog().hold(body.into())).into_response())
}
