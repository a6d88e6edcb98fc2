//! Finds the holders in a lock's queue, from the marks that the known recipes leave on their contenders.

use super::command::queue_number;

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

/// Returns the data with which a semaphore's contender shows the number of permits to operators.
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

/// Returns the kind of a lock and the number of its holders. `queue` has each contender's name and data, in order.
pub fn holders<'a>(queue: impl ExactSizeIterator<Item = (&'a str, &'a [u8])>) -> (LockKind, usize) {
    let (length, mut queue) = (queue.len(), queue.peekable());
    let permits = |data| str::from_utf8(data).ok()?.strip_prefix(PERMITS)?.parse::<usize>().ok();
    if let Some(permits) = queue.peek().and_then(|(_, data)| permits(*data)) {
        return (LockKind::Semaphore, permits.clamp(1, length));
    }
    match queue.take_while(|(name, data)| is_reader(name, data)).count() {
        0 => (LockKind::Exclusive, length.min(1)),
        readers => (LockKind::Shared, readers),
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
