//! Responds to catalog and health queries. A *blocking query* names the index of the result that its client has,
//! and waits until the result differs or its `wait` time ends.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_coordination::access::revocation::{Dependency, Grant};
use quorate_coordination::client_memory::{Charge, client_share};
use quorate_coordination::serving::Serving;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::kv::session::CLIENT_ADDRESS;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::{Service, layout};
use quorate_discovery::Directory;
use quorate_discovery::directory::pacing::{Api, DELAY_MAX};
use quorate_discovery::directory::subscribers::Subscriber;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::body::JSON;
use crate::failure::Failure;
use crate::query::{Query, Selection, Shape};
use crate::request::Call;
use crate::views::{Encoded, View};

/// Consul's default for `wait`.
const WAIT: Duration = Duration::from_secs(5 * 60);
/// Consul's maximum for `wait`. A longer one is lowered to it.
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);
/// The delay before a blocking query returns once this member is out of date. It applies only to queries that
/// accept stale data. Without this delay, a client that cannot switch to another member would repeat its
/// query in a tight loop.
const STALE_WAIT: Duration = Duration::from_secs(1);
/// The longest wait of a query with a rounded index, which cannot say whether its client has the latest changes.
const ROUNDED_WAIT: Duration = Duration::from_secs(1);
/// A blocking query recomputes its result after a registry change. If the result is unchanged, the query
/// pauses for this many times the duration of the computation, clamped to [`PAUSE`]. This limits the cost of
/// queries over a large registry that changes constantly.
const PAUSE_FACTOR: u32 = 10;
/// The minimum and maximum pause of a blocking query after a registry change that left its result the same.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// A compressed response is this many times cheaper than a plain one, including its share of the compression.
const GZIP_SAVING: usize = 6;

/// Returns the result of `query`, after waiting for a change if the request has an index.
pub async fn respond(call: &Call<'_>, query: &Query) -> Result<Response, Failure> {
    let wait @ Wait { index, .. } = Wait::parse(call)?;
    let (coordinator, consistency) = (call.coordinator(), call.consistency()?);
    call.directory().wait_fresh(consistency).await?;
    if coordinator.view().last_zxid() == Zxid(0) {
        // The lowest index is 1, so the client would miss a registration with that zxid. A new cluster's leader soon
        // uses it to publish the membership.
        call.directory().wait_fresh(Consistency::AtLeast(Zxid(1))).await?;
    }
    let path =
        || query.service().map_or_else(|| format!("{}/{}", layout::ROOT, query.namespace), |own| own.path());
    coordinator.authorizer().audit_registry_read(path, &call.identities);
    let check_access = || match query.service() {
        Some(name) => call
            .directory()
            .check_access(&call.directory().service(name), &call.identities)
            .map_err(|error| call.explain(error, name, "r")),
        None => Ok(()),
    };
    if let Err(denial) = check_access() {
        // Spring's actuator reads its own checks without its token, and relies on Consul's empty list.
        if index == 0 && matches!(query.selection, Selection::Service { shape: Shape::Checks, .. }) {
            return Ok((JSON, headers(call, 1)?, filter_mark(call, true), "[]").into_response());
        }
        return Err(denial);
    }
    // On an error, a client keeps the result that it has from before the restore.
    if let Some(grace) = call.directory().restore_grace().filter(|grace| (2..grace.zxid.0).contains(&index)) {
        return Err(Error::from(grace).into());
    }

    let version = match query.service() {
        Some(name) => call.directory().service(name).version(),
        None => call.directory().registry_version(),
    };
    let view = call.shared.views.get(query);
    // The result may have changed again while the client received the last one. If too many queries are waiting,
    // respond at once instead of rejecting a query that has a result.
    if (1..version.0).contains(&index)
        && let Ok(slot) = reserve_slot(call)
    {
        wait.until_with_slot(call, slot, pace(call, query, &view)).await?;
    }
    let mut result = view.read(call, query).await?;
    if result.changed <= index {
        drop(result);
        result = match wait.until(call, next_result(call, query, &view, index)).await? {
            Some(result) => result?,
            None => view.read(call, query).await?,
        };
    }
    if result.is_filtered {
        check_access()?;
    }
    if query.service().is_some() && result.body.json.trim_ascii() == b"[]" {
        call.directory().check_absence()?;
    }
    let body = result.body.respond(call, call.accepts_gzip()).await?;
    Ok((headers(call, result.index)?, filter_mark(call, result.is_filtered), body).into_response())
}

/// Returns the headers of a result with this index.
pub fn headers(call: &Call<'_>, index: u64) -> Result<[(&'static str, String); 4], Failure> {
    let coordinator = call.coordinator();
    let is_current = coordinator.availability().serving() == Serving::Current;
    let (age, mode) = match call.consistency()? {
        Consistency::Linearizable if call.has("consistent") => (Duration::ZERO, "consistent"),
        Consistency::Linearizable => (Duration::ZERO, "leader"),
        // A member that has not been current since it started does not know the age of its data.
        _ => (
            coordinator
                .availability()
                .data_age()
                .unwrap_or(Duration::from_millis(i32::MAX.unsigned_abs().into())),
            "stale",
        ),
    };
    Ok([
        ("x-consul-index", index.max(1).to_string()),
        ("x-consul-knownleader", is_current.to_string()),
        ("x-consul-lastcontact", age.as_millis().to_string()),
        ("x-consul-effective-consistency", mode.to_owned()),
    ])
}

/// The header that marks a list from which unreadable items were removed.
pub type FilterMark = Option<[(&'static str, &'static str); 1]>;

/// Returns the mark of a list. As in Consul, an anonymous caller does not learn that hidden items exist.
pub fn filter_mark(call: &Call<'_>, is_filtered: bool) -> FilterMark {
    let is_authenticated = call
        .identities
        .iter()
        .any(|identity| !matches!(identity.scheme.as_str(), "ip" | "world" | CLIENT_ADDRESS));
    (is_filtered && is_authenticated).then_some([("x-consul-results-filtered-by-acls", "true")])
}

/// The parameters of a blocking query.
#[derive(Clone, Copy)]
pub struct Wait {
    /// The index of the result that the client has, or 0.
    pub index: u64,
    timeout: Duration,
}

/// Parses an index such as `1.8423297620285e+15`. Lua prints 14 digits, and a restored cluster's index has 16.
fn highest_index_printed_as(text: &str) -> Option<u64> {
    // A plus sign that the client has not escaped arrives as a space.
    let (digits, exponent) = text.split_once(['e', 'E'])?;
    let rounded: f64 = format!("{digits}e{}", exponent.trim_start()).parse().ok()?;
    (1e14..1e19).contains(&rounded).then_some((rounded * (1.0 + 1e-13)) as u64)
}

impl Wait {
    pub fn parse(call: &Call<'_>) -> Result<Wait, Failure> {
        let timeout = call.duration("wait")?.filter(|wait| !wait.is_zero()).unwrap_or(WAIT).min(WAIT_MAX);
        if let Some(index) = call.nonempty("index").and_then(highest_index_printed_as) {
            return Ok(Wait { index, timeout: timeout.min(ROUNDED_WAIT) });
        }
        let index = if call.nonempty("index").is_some() { call.number("index")? } else { None };
        Ok(Wait { index: index.unwrap_or(0), timeout })
    }

    /// Waits for `change`. Returns `None` when the timeout has passed, when the caller's roles change, or when
    /// this member becomes out of date.
    pub async fn until<T>(
        self,
        call: &Call<'_>,
        change: impl Future<Output = T>,
    ) -> Result<Option<T>, Failure> {
        self.until_with_slot(call, reserve_slot(call)?, change).await
    }

    async fn until_with_slot<T>(
        self,
        call: &Call<'_>,
        _slot: Charge,
        change: impl Future<Output = T>,
    ) -> Result<Option<T>, Failure> {
        let coordinator = call.coordinator();
        let grant = Grant {
            caller: call.caller.clone(),
            identities: call.identities.clone(),
            dependency: Dependency::View,
            access: call.access.clone(),
        };
        let changed = tokio::select! {
            result = change => Some(result),
            () = sleep(self.timeout) => None,
            outcome = until_stale(call) => {
                outcome?;
                None
            }
            error = coordinator.authorizer().until_revoked(grant) => match error.kind {
                // The caller's roles have changed. Respond with what it may see now.
                ErrorKind::Unavailable => None,
                _ => return Err(error.into()),
            },
        };
        coordinator.authorizer().check_credentials(&call.identities)?;
        Ok(changed)
    }
}

/// Counts a query against `consul_blocking_queries` until the result is dropped.
fn reserve_slot(call: &Call<'_>) -> Result<Charge, Failure> {
    let mut slot = call.shared.waiters.charge(call.client());
    slot.add(1).map_err(|_| too_many(call.shared.settings.blocking_queries_max))?;
    Ok(slot)
}

fn too_many(limit: usize) -> Failure {
    let message = format!(
        "too many blocking queries: consul_blocking_queries allows {limit} on this member, and {} from one address or team",
        client_share(limit)
    );
    Failure::new(StatusCode::TOO_MANY_REQUESTS, message)
}

/// Waits until `query` has a result that is newer than the client's result at `index` and differs from it in
/// content, and returns the new result.
async fn next_result(
    call: &Call<'_>,
    query: &Query,
    view: &Arc<View>,
    index: u64,
) -> Result<Encoded, Failure> {
    let mut changes = Changes::subscribe(call.directory(), query);
    // The digest of the client's result. It is unknown while `index` is ahead of this member.
    let (mut known, mut has_woken) = (None, false);
    loop {
        let started = Instant::now();
        let result = view.read(call, query).await?;
        if result.changed > index && known != Some(result.digest) {
            return Ok(result);
        }
        if (result.changed..=result.index).contains(&index) {
            known = Some(result.digest);
        }
        drop(result);
        call.shared.views.limit_waiting(view).await;
        if has_woken {
            sleep((started.elapsed() * PAUSE_FACTOR).clamp(PAUSE.0, PAUSE.1)).await;
        }
        changes.next().await;
        // A query that has already waited this long for a change needs no pacing.
        if started.elapsed() < DELAY_MAX {
            pace(call, query, view).await;
        }
        has_woken = true;
    }
}

async fn pace(call: &Call<'_>, query: &Query, view: &View) {
    let _timer = call.coordinator().metrics().consul_pacing.start_timer();
    let turn = async {
        if let Some(name) = query.service() {
            let saving = if call.accepts_gzip() { GZIP_SAVING } else { 1 };
            call.directory().pacer().wait(Api::Consul, name, view.bytes().await / saving).await;
        }
        call.shared.pacer.wait().await;
    };
    // The two waits together must not exceed the limit of each.
    let _ = timeout(DELAY_MAX, turn).await;
}

/// Waits until this member is out of date, plus a short delay if the request accepts stale data. A blocking
/// query uses this to return early, so that its client can retry on another member.
///
/// # Errors
/// Fails if this member can no longer provide the consistency that the request asks for.
async fn until_stale(call: &Call<'_>) -> Result<(), Failure> {
    call.coordinator().availability().until_stale().await;
    if call.consistency()? != Consistency::Linearizable {
        sleep(STALE_WAIT).await;
    }
    // The data may have become older than `max_stale` meanwhile.
    if call.consistency()? == Consistency::Linearizable {
        call.coordinator().availability().ensure_serving().await?;
    }
    Ok(())
}

/// Notifies of the changes that may affect a query.
enum Changes {
    Service(watch::Receiver<Arc<Service>>),
    Namespace(Subscriber),
}

impl Changes {
    fn subscribe(directory: &Directory, query: &Query) -> Changes {
        match query.service() {
            Some(name) => Changes::Service(directory.subscribe(name)),
            None => {
                let mut subscriber = directory.subscriber();
                subscriber.follow_namespace(&query.namespace);
                Changes::Namespace(subscriber)
            }
        }
    }

    /// Waits for a change, and marks all changes so far as seen.
    async fn next(&mut self) {
        let is_open = match self {
            Changes::Service(service) => service.changed().await.is_ok(),
            Changes::Namespace(subscriber) => {
                subscriber.changed().await;
                subscriber.take();
                true
            }
        };
        if !is_open {
            std::future::pending::<()>().await;
        }
    }
}
