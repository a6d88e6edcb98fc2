//! Counts this member's requests and events by client and by path prefix.
//!
//! Counting happens only while an operator has asked for a [`Sample`], and costs one atomic load otherwise. A sample
//! has a fixed number of rows. When they are full, the less busy half is added up as "other".

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::ops::AddAssign;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_core::access::Access;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::Caller;
use quorate_core::tree::path;

/// The maximum number of clients, and of prefixes, in one sample.
const ROWS_MAX: usize = 1024;
/// The maximum number of samples at the same time: for operators, and for each team. A further one is rejected.
const SAMPLES_MAX: usize = 4;
/// A longer prefix or client name is truncated.
const NAME_BYTES_MAX: usize = 256;
/// The root of the registry and the KV store.
const SYSTEM_ROOT: &str = "/quorate";
/// The names that clients choose lie this many levels deeper below [`SYSTEM_ROOT`] than elsewhere.
const SYSTEM_LEVELS: usize = 2;

/// An amount of load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
    /// The approximate size of values, lists and events.
    pub bytes: u64,
    /// The number of watch events.
    pub events: u64,
}

impl Usage {
    /// Returns the usage of one read with a response of `bytes`.
    pub fn read(bytes: usize) -> Usage {
        Usage { reads: 1, bytes: bytes as u64, ..Usage::default() }
    }

    /// Returns a measure of the work, in which a KiB counts as much as a request or an event.
    fn weight(self) -> u64 {
        self.reads + self.writes + self.events + (self.bytes >> 10)
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.bytes += other.bytes;
        self.events += other.events;
    }
}

/// The usage of a bounded number of names.
#[derive(Debug)]
pub struct Table<K> {
    /// The busiest names. Clients choose them, so the map keeps its seeded hasher.
    pub rows: HashMap<K, Usage>,
    /// The usage of the names that were evicted.
    pub other: Usage,
    /// The latest name, and its usage that is not in `rows` yet. A run of requests for one name needs no hashing.
    latest: Option<(K, Usage)>,
}

/// What was counted during one sample.
#[derive(Debug)]
pub struct Counts {
    depth: usize,
    team: Option<TeamFilter>,
    /// The usage by the caller's identities.
    pub clients: Table<Vec<Identity>>,
    /// The usage by session. `None` stands for the requests without one.
    pub sessions: Table<Option<SessionId>>,
    /// The usage by path prefix.
    pub paths: Table<String>,
}

/// Restricts a sample to the clients of one team.
#[derive(Debug)]
pub struct TeamFilter {
    /// The team's name.
    pub team: Arc<str>,
    /// The roles, which say who belongs to it.
    pub access: Arc<Access>,
}

impl Counts {
    fn new(depth: usize, team: Option<TeamFilter>) -> Counts {
        Counts { depth, team, clients: Table::new(), sessions: Table::new(), paths: Table::new() }
    }

    fn includes(&self, client: &[Identity]) -> bool {
        self.team.as_ref().is_none_or(|filter| filter.access.team_of(client) == Some(&filter.team))
    }
}

/// This member's samples in progress.
#[derive(Debug, Default)]
pub struct Load {
    is_counting: AtomicBool,
    samples: Mutex<BTreeMap<u64, Counts>>,
}

/// A sample in progress. Dropping it ends the counting.
#[derive(Debug)]
pub struct Sample<'a> {
    load: &'a Load,
    id: u64,
}

impl Load {
    /// Starts to count. A prefix has the first `depth` names of a path.
    ///
    /// # Errors
    /// `Overloaded` if too many samples are in progress.
    pub fn sample(&self, depth: usize, team: Option<TeamFilter>) -> Result<Sample<'_>, Error> {
        let mut samples = self.samples.lock();
        let name = |filter: &Option<TeamFilter>| filter.as_ref().map(|filter| filter.team.clone());
        if samples.values().filter(|counts| name(&counts.team) == name(&team)).count() >= SAMPLES_MAX {
            let detail = format!("{SAMPLES_MAX} measurements of the load are in progress; try again");
            return Err(Error::new(ErrorKind::Overloaded, detail));
        }
        let id = samples.last_key_value().map_or(0, |(id, _)| id + 1);
        samples.insert(id, Counts::new(depth, team));
        self.is_counting.store(true, Ordering::Relaxed);
        Ok(Sample { load: self, id })
    }

    /// Returns whether a sample is in progress. Check this before you compute a usage.
    #[inline]
    pub fn is_counting(&self) -> bool {
        self.is_counting.load(Ordering::Relaxed)
    }

    /// Counts one request or batch of events on one path.
    #[inline]
    pub fn count(&self, caller: Caller<'_>, path: &str, usage: Usage) {
        if self.is_counting() {
            self.count_parts(caller, &mut [(path, usage)].into_iter());
        }
    }

    /// Counts a request with several parts. Each counts for its path, and the whole as one request for the client.
    pub fn count_parts(&self, caller: Caller<'_>, parts: &mut dyn Iterator<Item = (&str, Usage)>) {
        let client = caller.identities;
        // The member's own reads and watches have no address or account.
        if client.is_empty() || matches!(client, [only] if only.scheme == Identity::SUPER) {
            return;
        }
        let mut samples = self.samples.lock();
        let mut total = Usage::default();
        for (path, usage) in parts {
            total += usage;
            for counts in samples.values_mut().filter(|counts| counts.includes(client)) {
                counts.paths.add(prefix(path, counts.depth), usage);
            }
        }
        let total = Usage { reads: total.reads.min(1), writes: total.writes.min(1), ..total };
        for counts in samples.values_mut().filter(|counts| counts.includes(client)) {
            counts.clients.add(client, total);
            counts.sessions.add(&caller.session, total);
        }
    }
}

impl Sample<'_> {
    /// Ends the counting, and returns its result.
    pub fn finish(self) -> Counts {
        let empty = Counts::new(0, None);
        let mut samples = self.load.samples.lock();
        let mut counts =
            std::mem::replace(samples.get_mut(&self.id).expect("only its drop removes a sample"), empty);
        counts.clients.flush();
        counts.sessions.flush();
        counts.paths.flush();
        counts
    }
}

impl Drop for Sample<'_> {
    fn drop(&mut self) {
        let mut samples = self.load.samples.lock();
        samples.remove(&self.id);
        self.load.is_counting.store(!samples.is_empty(), Ordering::Relaxed);
    }
}

impl<K: Eq + Hash> Table<K> {
    fn new() -> Table<K> {
        Table { rows: HashMap::new(), other: Usage::default(), latest: None }
    }

    fn add<Q: Eq + ToOwned<Owned = K> + ?Sized>(&mut self, name: &Q, usage: Usage)
    where
        K: std::borrow::Borrow<Q>,
    {
        if let Some((_, run)) = self.latest.as_mut().filter(|(latest, _)| latest.borrow() == name) {
            *run += usage;
            return;
        }
        let key = self.flush().map_or_else(
            || name.to_owned(),
            |mut reused| {
                name.clone_into(&mut reused);
                reused
            },
        );
        self.latest = Some((key, usage));
    }

    /// Adds the latest run to its row. Returns its name for reuse, unless that has become a new row's key.
    fn flush(&mut self) -> Option<K> {
        let (name, usage) = self.latest.take()?;
        if let Some(row) = self.rows.get_mut(&name) {
            *row += usage;
            return Some(name);
        }
        if self.rows.len() == ROWS_MAX {
            let mut rows: Vec<(K, Usage)> = self.rows.drain().collect();
            rows.select_nth_unstable_by_key(ROWS_MAX / 2, |(_, usage)| Reverse(usage.weight()));
            rows.drain(ROWS_MAX / 2..).for_each(|(_, usage)| self.other += usage);
            self.rows.extend(rows);
        }
        self.rows.insert(name, usage);
        None
    }
}

/// Names a client for operators, by its address and then its other identities.
pub fn client_name(identities: &[Identity]) -> String {
    let (addresses, others): (Vec<&Identity>, Vec<&Identity>) =
        identities.iter().partition(|identity| identity.scheme == "ip");
    let addresses = addresses.into_iter().map(|address| address.id.clone());
    let names: Vec<String> = addresses.chain(others.into_iter().map(Identity::public_name)).collect();
    if names.is_empty() { "(unknown)".into() } else { truncated(&names.join(" ")).into() }
}

/// Returns the path that a read names, or the first one of several.
pub fn path_of(request: &ReadRequest) -> &str {
    match request {
        ReadRequest::Get { path, .. }
        | ReadRequest::Exists { path, .. }
        | ReadRequest::GetAcl { path }
        | ReadRequest::List { path, .. }
        | ReadRequest::ListExcept { path, .. }
        | ReadRequest::CountDescendants { path }
        | ReadRequest::Sync { path }
        | ReadRequest::AddWatch { path, .. }
        | ReadRequest::RemoveWatch { path, .. }
        | ReadRequest::CheckWatch { path, .. }
        | ReadRequest::Ephemerals { prefix: path } => path,
        ReadRequest::Multi(requests) => requests.first().map_or("/", path_of),
        ReadRequest::WhoAmI | ReadRequest::Sessions => "/",
    }
}

fn prefix(path: &str, depth: usize) -> &str {
    let depth = if path::is_within(path, SYSTEM_ROOT) { depth + SYSTEM_LEVELS } else { depth };
    let end = path.match_indices('/').nth(depth).map_or(path.len(), |(end, _)| end);
    if end <= NAME_BYTES_MAX {
        return &path[..end];
    }
    // Cut between two names, so that the prefix is still a path whose permissions can be checked.
    truncated(path)
        .rsplit_once('/')
        .map(|(parent, _)| parent)
        .filter(|parent| !parent.is_empty())
        .unwrap_or("/")
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(NAME_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_path_survives_any_number_of_rare_ones() {
        let (load, client) = (Load::default(), [Identity { scheme: "ip".into(), id: "10.0.0.1".into() }]);
        let sample = load.sample(2, None).expect("the first sample");
        for rare in 0..20_000 {
            load.count(
                Caller { identities: &client, session: None },
                &format!("/orders/{rare}/lock"),
                Usage::read(0),
            );
            if rare % 100 == 0 {
                load.count(
                    Caller { identities: &client, session: None },
                    &format!("/app/hot/{rare}"),
                    Usage::read(0),
                );
            }
        }
        let Counts { paths, clients, .. } = sample.finish();
        assert!(paths.rows.len() <= ROWS_MAX && !load.is_counting());
        assert_eq!(paths.rows["/app/hot"].reads, 200);
        assert_eq!(paths.rows.values().map(|usage| usage.reads).sum::<u64>() + paths.other.reads, 20_200);
        assert_eq!(clients.rows[&client[..]].reads, 20_200);
    }
}
