//! Locks and elections as people look at them: who holds one, who waits, and since when.
//!
//! Reads this member's copy of the state, so it answers without a quorum, too.

use bytes::Bytes;
use quorate_core::acl::Identity;
use quorate_core::command::queue_number;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Timestamp, Zxid};
use quorate_core::reply::ReadResult;
use quorate_core::request::ReadRequest;

use crate::Coordinator;

/// Contenders of one lock that are described; the others are counted.
const SHOWN_MAX: usize = 20;
/// Children of a lock's node that are looked through. Anybody may make more, and name one as a contender.
const CHILDREN_MAX: i32 = 10_000;

/// One lock, or one election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Its node.
    pub path: String,
    /// The holder, then those who wait, in their order: the first of them.
    pub queue: Vec<Contender>,
    /// How many wait behind the holder; `None` if the node has too many children to look through.
    pub waiting: Option<usize>,
}

/// One that holds a lock or waits for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// Its node's name.
    pub name: String,
    /// What the caller may know of it, if it may READ the node.
    pub known: Option<Known>,
}

/// What a contender's node says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// Its fencing token, once it holds the lock.
    pub token: Zxid,
    /// When it came.
    pub since: Timestamp,
    /// Its session.
    pub session: SessionId,
    /// What it says of itself.
    pub data: Option<Bytes>,
}

impl Coordinator {
    /// Some locks in path order, behind `after`, that the caller may READ; and whether more follow.
    ///
    /// # Errors
    /// As any read's.
    pub async fn locks(
        &self,
        identities: &[Identity],
        after: &str,
        most: usize,
    ) -> Result<(Vec<Lock>, bool), Error> {
        let paths = self.one_at_a_time(|| self.shared.local.with_state(|state| state.lock_paths())).await;
        let mut found = Vec::new();
        for path in paths.into_iter().filter(|path| path.as_str() > after) {
            if found.len() == most {
                return Ok((found, true));
            }
            match self.lock(identities, &path).await {
                Ok(lock) if !lock.queue.is_empty() || lock.waiting.is_none() => found.push(lock),
                // Given up meanwhile, or not for this caller.
                Ok(_) => {}
                Err(error) if matches!(error.kind, ErrorKind::NoNode | ErrorKind::NoAuth) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((found, false))
    }

    /// Who holds the lock at a node, and who waits for it.
    ///
    /// # Errors
    /// As any read's.
    pub async fn lock(&self, identities: &[Identity], path: &str) -> Result<Lock, Error> {
        let exists = ReadRequest::Exists { path: path.into(), watch: None };
        if let ReadResult::Exists(stat) = self.look(identities, &exists).await?
            && stat.num_children > CHILDREN_MAX
        {
            return Ok(Lock { path: path.into(), queue: Vec::new(), waiting: None });
        }
        let list = ReadRequest::List {
            path: path.into(),
            after: None,
            limit: 0,
            with_stat: false,
            with_data: false,
            watch: None,
        };
        let ReadResult::Children { children, .. } = self.look(identities, &list).await? else {
            return Err(Error::new(ErrorKind::Internal, "a list answered something else"));
        };
        let mut queue: Vec<(u32, String)> = children
            .into_iter()
            .filter_map(|child| queue_number(&child.name).map(|number| (number, child.name)))
            .collect();
        queue.sort_unstable();
        let waiting = queue.len().saturating_sub(1);
        let mut shown = Vec::new();
        for (_, name) in queue.into_iter().take(SHOWN_MAX) {
            let get =
                ReadRequest::Get { path: format!("{}/{name}", path.trim_end_matches('/')), watch: None };
            let known = match self.look(identities, &get).await {
                Ok(ReadResult::Data { data, stat }) => {
                    Some(Known { token: stat.czxid, since: stat.ctime, session: stat.ephemeral_owner, data })
                }
                Err(error) if error.kind == ErrorKind::NoNode => continue,
                _ => None,
            };
            shown.push(Contender { name, known });
        }
        Ok(Lock { path: path.into(), queue: shown, waiting: Some(waiting) })
    }
}
