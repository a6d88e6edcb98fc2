//! Finds the holders in a lock's queue, from the marks that the known recipes leave on their contenders.

use super::command::queue_number;
use crate::error::Error;

/// The data of a reader's node in the SDK's read-write lock.
pub const READER: &[u8] = b"r";
/// What the names of readers contain in the read-write locks of kazoo and Curator.
const READER_MARKERS: [&str; 2] = ["__rlock__", "__READ__"];
/// Precedes the number of permits in the data of a semaphore's contender.
const PERMITS: &str = "permits=";

/// How a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockKind {
    /// By the first contender. Elections and the writers of a read-write lock are of this kind.
    Exclusive,
    /// By the readers before the first writer.
    Shared,
    /// By as many contenders as it has permits.
    Semaphore,
    /// By a session of Consul's API. Waiters do not queue.
    Consul,
}

impl LockKind {
    /// Returns the stable name used in gRPC and JSON.
    pub fn name(self) -> &'static str {
        match self {
            LockKind::Exclusive => "exclusive",
            LockKind::Shared => "shared",
            LockKind::Semaphore => "semaphore",
            LockKind::Consul => "consul",
        }
    }
}

/// Returns the data of a semaphore's contender.
pub fn semaphore_data(permits: usize) -> String {
    format!("{PERMITS}{permits}")
}

/// Returns the contenders among a lock's `children` in queue order, each with its number. The first one always holds the
/// lock.
pub fn in_order<T>(children: impl IntoIterator<Item = T>, name: impl Fn(&T) -> &str) -> Vec<(u32, T)> {
    let numbered = children.into_iter().filter_map(|child| Some((queue_number(name(&child))?, child)));
    let mut queue = Vec::from_iter(numbered);
    queue.sort_by_key(|(number, _)| *number);
    queue
}

/// Returns whether a contender shares its lock with other readers.
pub fn is_reader(name: &str, data: &[u8]) -> bool {
    data == READER || READER_MARKERS.iter().any(|marker| name.contains(marker))
}

/// Returns the number of permits in a contender's data, if the contender is a semaphore's.
fn permits_in(data: &[u8]) -> Option<usize> {
    str::from_utf8(data).ok()?.strip_prefix(PERMITS)?.parse().ok()
}

/// Checks that a semaphore with these `permits` agrees with the data of the `first` contender at `path`.
///
/// # Errors
/// `BadArguments` if the first contender has another limit.
pub fn check_permits(path: &str, permits: usize, first: &[u8]) -> Result<(), Error> {
    let holder = match permits_in(first) {
        Some(used) if used == permits => return Ok(()),
        Some(used) => format!("a semaphore whose holders use {used}"),
        // A lock admits one holder too.
        None if permits == 1 => return Ok(()),
        None => "a lock".to_owned(),
    };
    Err(Error::bad_arguments(format!("permits: is {permits}, but {path} is in use as {holder}")))
}

/// Returns the kind of a lock and the number of its holders. `queue` has each contender's name and data, in order.
pub fn holders<'a>(queue: impl Iterator<Item = (&'a str, &'a [u8])>) -> (LockKind, usize) {
    let mut queue = queue.peekable();
    let Some((name, data)) = queue.peek().copied() else { return (LockKind::Exclusive, 0) };
    if permits_in(data).is_some() {
        // Each contender counts with its own number, because the libraries of 0.9.1 do not compare them.
        let has_permit = |(ahead, (_, data)): &(usize, (&str, &[u8]))| permits_in(data) > Some(*ahead);
        return (LockKind::Semaphore, queue.enumerate().take_while(has_permit).count().max(1));
    }
    if is_reader(name, data) {
        return (LockKind::Shared, queue.take_while(|(name, data)| is_reader(name, data)).count());
    }
    (LockKind::Exclusive, 1)
}

/// How a contender shares its lock with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// With other readers.
    Reader,
    /// With the other holders of a semaphore that has this many permits.
    Permits(usize),
}

impl Sharing {
    /// Returns the data that marks such a contender.
    pub fn data(self) -> Vec<u8> {
        match self {
            Sharing::Reader => READER.into(),
            Sharing::Permits(permits) => semaphore_data(permits).into(),
        }
    }

    /// Returns whether the contender at `position` in the queue, counted from 0, keeps a later one of this kind
    /// waiting. So all holders of a semaphore have the same number of permits.
    pub fn waits_for(self, position: usize, name: &str, data: &[u8]) -> bool {
        match self {
            Sharing::Reader => !is_reader(name, data),
            Sharing::Permits(permits) => position + 1 >= permits || permits_in(data) != Some(permits),
        }
    }
}

/// Returns the position of a lease among its siblings, if `name` is that of a lease of Curator's semaphore.
pub fn curator_lease(name: &str) -> Option<u32> {
    name.rsplit_once("-lease-").and_then(|(_, number)| number.parse().ok())
}

/// Returns whether `name` is that of a lease of kazoo's semaphore: a UUID below a node that holds the number of permits.
pub fn is_kazoo_lease(name: &str, parent_data: &[u8]) -> bool {
    let is_uuid = name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_uuid && !parent_data.is_empty() && parent_data.iter().all(u8::is_ascii_digit)
}
