//! Lets the queries for one prefix share their reads and their encoded bodies.
//!
//! The queries share a [`Prefix`] for as long as any of them runs. It remembers when the keys last changed, and a few
//! facts about each caller's result, so a query that only has to wait reads no key. A body lives only until the queries
//! that a change has woken have responded.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_coordination::client_memory::Charge;
use quorate_core::access::Access;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Position, Zxid};
use quorate_core::kv::layout;
use quorate_core::kv::session::CLIENT_ADDRESS;
use quorate_core::state::{KvListing, State};
use quorate_core::tree::path;
use xxhash_rust::xxh3::Xxh3;

use super::{EntryJson, QUICK_NODES_MAX, encode_charged};
use crate::body::SharedBody;
use crate::request::Call;

/// How many different sets of identities, and how many bodies, a prefix remembers. Then it starts afresh.
const SUMMARIES_MAX: usize = 256;
const BODIES_MAX: usize = 16;

/// What a query lists: a prefix, and the separator if it wants only keys.
type Selector = (Vec<u8>, Option<Vec<u8>>);
/// The bodies of one version of a prefix, by [`Summary::digest`].
type Bodies = Mutex<HashMap<u128, (SharedBody, Charge)>>;

#[derive(Default)]
pub struct Listings(Mutex<HashMap<Selector, Arc<Prefix>>>);

#[derive(Default)]
struct Prefix {
    /// Queries wait for this lock while the first of them reads.
    known: tokio::sync::Mutex<Known>,
    versions: Mutex<Versions>,
}

#[derive(Default)]
struct Versions {
    current: Weak<Bodies>,
    /// Waiting queries hold this while it is empty, so that it lives until the last of them has responded.
    next: Weak<Bodies>,
}

#[derive(Default)]
struct Known {
    /// The state for which the other fields hold, or `None` before the first read.
    basis: Option<Basis>,
    changed: Zxid,
    summaries: HashMap<Vec<Identity>, Summary>,
}

#[derive(Clone)]
struct Basis {
    zxid: Zxid,
    access: Arc<Access>,
    acl_changes: u64,
    store_index: Zxid,
}

/// What a query needs to know of its result in order to wait.
#[derive(Clone, Copy)]
pub struct Summary {
    pub is_empty: bool,
    /// Whether the caller may not read some keys.
    pub is_filtered: bool,
    /// The size of the keys and values.
    pub bytes: usize,
    /// Identifies the listed keys.
    digest: u128,
}

/// A caller's result.
pub struct Listed {
    pub summary: Summary,
    pub index: Zxid,
    pub changed: Zxid,
    /// Present if it was asked for and is not a 404.
    pub body: Option<SharedBody>,
}

/// One query's use of a prefix.
pub struct Listing<'a> {
    call: &'a Call<'a>,
    selector: Selector,
    prefix: Option<Arc<Prefix>>,
}

impl Listings {
    pub fn open<'a>(&self, call: &'a Call<'a>, key: &[u8], separator: Option<&[u8]>) -> Listing<'a> {
        let selector = (key.to_vec(), separator.map(<[u8]>::to_vec));
        let prefix = self.0.lock().entry(selector.clone()).or_default().clone();
        Listing { call, selector, prefix: Some(prefix) }
    }
}

impl Drop for Listing<'_> {
    fn drop(&mut self) {
        let mut prefixes = self.call.shared.kv_listings.0.lock();
        if self.prefix.take().is_some_and(|prefix| Arc::strong_count(&prefix) == 2) {
            prefixes.remove(&self.selector);
        }
    }
}

fn upgrade_or_create(weak: &mut Weak<Bodies>) -> Arc<Bodies> {
    let bodies = weak.upgrade().unwrap_or_default();
    *weak = Arc::downgrade(&bodies);
    bodies
}

impl Listing<'_> {
    fn prefix(&self) -> &Arc<Prefix> {
        self.prefix.as_ref().expect("only `drop` takes it")
    }

    /// Returns whether other queries list the same keys.
    pub fn is_shared(&self) -> bool {
        // The table of all prefixes holds one reference.
        Arc::strong_count(self.prefix()) > 2
    }

    /// Waits until the keys have changed since `index`. The result keeps their bodies for this query.
    pub async fn until_changed(&self, index: u64) -> impl Send + use<> {
        let mut waiter = self.call.shared.kv_waiters.subscribe(&self.selector.0, true);
        let mut woken_for = None;
        loop {
            let known = self.lock_current().await;
            if known.changed.0 > index {
                return woken_for;
            }
            woken_for = Some(upgrade_or_create(&mut self.prefix().versions.lock().next));
            drop(known);
            waiter.woken().await;
        }
    }

    /// Returns the caller's result. It needs no body if the keys have not changed since the positive `index`.
    pub async fn read(&self, index: u64) -> Result<Listed, Error> {
        // The queries ahead in the queue leave their bodies here.
        let _queued_for = {
            let mut versions = self.prefix().versions.lock();
            [upgrade_or_create(&mut versions.current), upgrade_or_create(&mut versions.next)]
        };
        let mut known = self.lock_current().await;
        let own = &self.call.identities[..];
        let credentials =
            own.iter().filter(|identity| !matches!(identity.scheme.as_str(), "ip" | CLIENT_ADDRESS));
        // More identities never see less, so whoever sees every key with fewer of them has the same result.
        if self.is_shared() {
            for fewer in [Vec::new(), credentials.cloned().collect()] {
                if let Ok(listed) = self.read_as(&mut known, &fewer, index, false).await
                    && !listed.summary.is_filtered
                {
                    return Ok(listed);
                }
            }
        }
        self.read_as(&mut known, own, index, true).await
    }

    async fn read_as(
        &self,
        known: &mut Known,
        identities: &[Identity],
        index: u64,
        encodes_filtered: bool,
    ) -> Result<Listed, Error> {
        let (key, separator) = (&self.selector.0[..], self.selector.1.as_deref());
        let needs_body = |known: &Known, summary: &Summary| {
            // As in Consul, the list of all keys exists even if it is empty.
            let is_found = !summary.is_empty || key.is_empty() && separator.is_some();
            is_found && (index == 0 || known.changed.0 > index) && (encodes_filtered || !summary.is_filtered)
        };
        if let Some(summary) = known.summaries.get(identities) {
            let body = self.bodies().lock().get(&summary.digest).map(|(body, _)| body.clone());
            if body.is_some() || !needs_body(known, summary) {
                return Ok(self.listed(known, *summary, body));
            }
        }
        let listing = self.inspect(known, |state| list(state, key, separator, identities)).await?;
        let summary = summarize(&listing);
        if known.summaries.len() >= SUMMARIES_MAX {
            known.summaries.clear();
        }
        known.summaries.insert(identities.to_vec(), summary);
        if !needs_body(known, &summary) {
            return Ok(self.listed(known, summary, None));
        }
        let bodies = self.bodies();
        let mut body = bodies.lock().get(&summary.digest).map(|(body, _)| body.clone());
        if body.is_none() {
            let entries = &listing.entries[..];
            let keys = || Vec::from_iter(entries.iter().map(|entry| String::from_utf8_lossy(&entry.key)));
            let (json, charge) = match separator {
                Some(_) => encode_charged(self.call, entries, keys).await?,
                None => {
                    encode_charged(self.call, entries, || Vec::from_iter(entries.iter().map(EntryJson::from)))
                        .await?
                }
            };
            let mut bodies = bodies.lock();
            if bodies.len() >= BODIES_MAX {
                bodies.clear();
            }
            bodies.insert(summary.digest, (body.insert(SharedBody::new(json)).clone(), charge));
        }
        Ok(self.listed(known, summary, body))
    }

    fn bodies(&self) -> Arc<Bodies> {
        upgrade_or_create(&mut self.prefix().versions.lock().current)
    }

    fn listed(&self, known: &Known, summary: Summary, body: Option<SharedBody>) -> Listed {
        // Consul gives an empty result the index of the whole store. A listing with a separator gets it too,
        // because it does not visit all of its keys.
        let is_global = summary.is_empty || self.selector.1.as_ref().is_some_and(|own| !own.is_empty());
        let store_index = known.basis.as_ref().map(|basis| basis.store_index).filter(|_| is_global);
        Listed { summary, index: store_index.unwrap_or(known.changed), changed: known.changed, body }
    }

    /// Locks what is known, once that is at least as recent as the state at the time of the call.
    async fn lock_current(&self) -> tokio::sync::MutexGuard<'_, Known> {
        let view = self.call.coordinator().view();
        let arrived_at = view.last_zxid();
        let mut known = self.prefix().known.lock().await;
        // During a burst of changes, one read thus serves the whole queue.
        if known.basis.as_ref().is_some_and(|basis| basis.zxid >= arrived_at) {
            return known;
        }
        match view.with_state(|state| self.is_unchanged(&known, state).then(|| self.basis(state))) {
            Some(basis) => known.basis = Some(basis),
            None => self.inspect(&mut known, |_| ()).await,
        }
        known
    }

    /// Runs `read` on the present state, and brings `known` up to that state.
    async fn inspect<T>(&self, known: &mut Known, read: impl Fn(&State) -> T) -> T {
        let key = &self.selector.0;
        let (view, reads) = (self.call.coordinator().view(), self.call.coordinator().reads());
        let inspect = |state: &State| {
            let changed = (!self.is_unchanged(known, state)).then(|| state.kv_prefix_changed(key));
            (read(state), self.basis(state), changed)
        };
        let quick =
            view.with_state(|state| (!state.kv_prefix_exceeds(key, QUICK_NODES_MAX)).then(|| inspect(state)));
        let (result, basis, changed) = match quick {
            Some(inspected) => inspected,
            None => Box::pin(reads.run_long_read(|| view.with_state(inspect))).await,
        };
        let has_same_rights = known.basis.replace(basis.clone()).is_some_and(|earlier| {
            Arc::ptr_eq(&earlier.access, &basis.access) && earlier.acl_changes == basis.acl_changes
        });
        if let Some(changed) = changed.filter(|changed| *changed != known.changed) {
            known.changed = changed;
            known.summaries.clear();
            let mut versions = self.prefix().versions.lock();
            versions.current = std::mem::take(&mut versions.next);
        } else if !has_same_rights {
            // A body stays right for the keys that it lists.
            known.summaries.clear();
        }
        result
    }

    fn basis(&self, state: &State) -> Basis {
        let store_index = self.call.shared.kv_index.get(state);
        Basis {
            zxid: state.zxid(),
            access: state.access().clone(),
            acl_changes: state.acl_changes(),
            store_index,
        }
    }

    /// Returns true if it is cheap to tell that neither the keys nor the rights have changed.
    fn is_unchanged(&self, known: &Known, state: &State) -> bool {
        let Some(basis) = &known.basis else { return false };
        let path = layout::path_of(&self.selector.0);
        let changes = state.changes_within(path::parent(&path), Position::after(basis.zxid));
        Arc::ptr_eq(&basis.access, state.access())
            && basis.acl_changes == state.acl_changes()
            && changes.is_ok_and(|mut changes| changes.next().is_none())
    }
}

fn list(
    state: &State,
    key: &[u8],
    separator: Option<&[u8]>,
    identities: &[Identity],
) -> Result<KvListing, Error> {
    match state.kv_list(key, separator, identities, |_| Ok(())) {
        // As in Consul, a denied prefix looks empty. Spring reads prefixes that usually do not exist, and does not
        // start after a denial. But a backup of the whole store must not succeed with nothing.
        Err(error) if error.kind == ErrorKind::NoAuth && !key.is_empty() => {
            Ok(KvListing { entries: Vec::new(), is_filtered: true })
        }
        listing => listing,
    }
}

fn summarize(listing: &KvListing) -> Summary {
    let mut digest = Xxh3::new();
    let mut bytes = 0;
    for entry in &listing.entries {
        // No key contains NUL.
        digest.update(&entry.key);
        digest.update(&[0]);
        bytes += entry.key.len() + entry.value.len();
    }
    Summary {
        is_empty: listing.entries.is_empty(),
        is_filtered: listing.is_filtered,
        bytes,
        digest: digest.digest128(),
    }
}
