//! Fair queuing of proposals by deficit round robin. The commands of one session stay in order.
//!
//! Commands are queued by tenant, which is a subtree that has a quota. Commands outside all such subtrees
//! share one default tenant. Each tenant has one queue for small commands and one for large ones, so a small
//! command waits for at most one large one.
//!
//! Each queue may send a fixed number of bytes per round. A queue that has sent more is skipped until the
//! other queues have caught up.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use quorate_core::access::tenants::{Tenants, deepest};
use quorate_core::id::SessionId;
use quorate_core::operations::command::Command;
use quorate_state::proposal::Proposal;

/// The number of bytes that one queue may send per round. The queue's last command in a round may exceed the
/// limit.
const QUANTUM: usize = 16 << 10;
/// Commands above this size in bytes count as large. Replicating one takes as long as hundreds of small
/// commands.
const LARGE_COMMAND_BYTES: usize = 64 << 10;

/// Waiting commands, by tenant and size.
#[derive(Debug, Default)]
pub(super) struct FairQueue {
    queues: BTreeMap<QueueKey, Queue>,
    /// The sessions that have waiting commands.
    session_queues: HashMap<SessionId, SessionQueue>,
    /// The queue that was served last.
    last: Option<QueueKey>,
    count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    tenant: Arc<str>,
    is_large: bool,
}

/// The queue that holds a session's commands. Further ones join them there, so that they stay in order.
#[derive(Debug)]
struct SessionQueue {
    key: QueueKey,
    waiting: usize,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<(Option<SessionId>, Proposal)>,
    /// The deficit counter: bytes that this queue may still send. Negative if it has exceeded its quantum.
    deficit: i64,
}

/// Returns whether a command is large enough that small ones should overtake it.
pub(super) fn is_large(proposal: &Proposal) -> bool {
    proposal.command.len() > LARGE_COMMAND_BYTES
}

impl FairQueue {
    pub fn count(&self) -> usize {
        self.count
    }

    /// Appends a command to its queue.
    pub fn push(&mut self, tenants: &Tenants, proposal: Proposal) {
        let session = Command::decode_origin(&proposal.command).ok().and_then(|origin| origin.session());
        let session_queue =
            session.and_then(|session| self.session_queues.get(&session)).map(|queue| queue.key.clone());
        let name = session_queue.unwrap_or_else(|| QueueKey {
            tenant: tenant_of(tenants, &proposal.command).unwrap_or_default().into(),
            is_large: is_large(&proposal),
        });
        if let Some(session) = session {
            let new = || SessionQueue { key: name.clone(), waiting: 0 };
            self.session_queues.entry(session).or_insert_with(new).waiting += 1;
        }
        self.queues.entry(name).or_default().waiting.push_back((session, proposal));
        self.count += 1;
    }

    /// Dequeues commands in round-robin order until they total at least `bytes_max` bytes.
    pub fn take(&mut self, bytes_max: usize) -> Vec<Proposal> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max {
            let after = self.last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let next = self.queues.range((after, Bound::Unbounded)).next();
            let Some((name, _)) = next.or_else(|| self.queues.first_key_value()) else { break };
            let name = name.clone();
            let Some(queue) = self.queues.get_mut(&name) else { break };
            queue.deficit = (queue.deficit + QUANTUM as i64).min(QUANTUM as i64);
            while bytes < bytes_max
                && queue.deficit > 0
                && let Some((session, proposal)) = queue.waiting.pop_front()
            {
                bytes += proposal.command.len();
                queue.deficit -= proposal.command.len() as i64;
                taken.push(proposal);
                leave(&mut self.session_queues, session);
            }
            if queue.waiting.is_empty() {
                self.queues.remove(&name);
            }
            self.last = Some(name);
        }
        self.count -= taken.len();
        taken
    }
}

/// Returns the root of the deepest subtree that has a quota and contains the path that `command` writes. That
/// subtree is the command's tenant.
fn tenant_of<'a>(tenants: &'a Tenants, command: &[u8]) -> Option<&'a str> {
    // Without quotas, skip decoding, which would copy the command's values.
    if tenants.is_empty() {
        return None;
    }
    let operation = Command::decode(command).ok()?.operation;
    deepest(tenants, operation.path()?, Some).map(|(tenant, _)| tenant)
}

fn leave(session_queues: &mut HashMap<SessionId, SessionQueue>, session: Option<SessionId>) {
    let Some(session) = session else { return };
    if let Some(SessionQueue { waiting, .. }) = session_queues.get_mut(&session) {
        *waiting -= 1;
        if *waiting == 0 {
            session_queues.remove(&session);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{AttachEpoch, WriteNumber};
    use quorate_core::operations::command::{Operation, Origin};

    use super::*;

    fn write(session: u64, number: u64, path: &str, bytes: usize) -> Proposal {
        let number = WriteNumber(number);
        let (session, epoch) = (SessionId(session), AttachEpoch(1));
        let origin = Origin::Session { session, epoch, number, acknowledged: WriteNumber(0) };
        let data = Some(vec![0; bytes].into());
        let operation = Operation::SetData { path: path.into(), data, version: -1 };
        let mut encoded = Vec::new();
        Command { origin, identities: [].into(), operation }.encode(&mut encoded);
        bytes::Bytes::from(encoded).into()
    }

    fn sessions(commands: &[Proposal]) -> Vec<(u64, u64)> {
        let origin = |proposal: &Proposal| match Command::decode(&proposal.command).expect("a command").origin
        {
            Origin::Session { session, number, .. } => (session.0, number.0),
            other => panic!("{other:?}"),
        };
        commands.iter().map(origin).collect()
    }

    #[test]
    fn one_tenants_many_writes_do_not_keep_another_waiting() {
        let tenants = Tenants::from([("/a".into(), Default::default()), ("/b".into(), Default::default())]);
        let mut queues = FairQueue::default();
        for number in 0..100 {
            queues.push(&tenants, write(1, number, "/a/x", QUANTUM));
        }
        queues.push(&tenants, write(2, 0, "/b", 1));
        queues.push(&tenants, write(3, 0, "/other", 1));
        let first = sessions(&queues.take(3 * QUANTUM));
        assert_eq!(first, [(3, 0), (1, 0), (2, 0), (1, 1), (1, 2)]);
        assert_eq!(queues.count(), 97);
        assert_eq!(queues.take(usize::MAX).len(), 97);
        assert!(queues.session_queues.is_empty() && queues.queues.is_empty() && queues.take(1).is_empty());
    }

    #[test]
    fn a_session_that_writes_for_two_tenants_keeps_its_order() {
        let tenants = Tenants::from([("/a".into(), Default::default()), ("/b".into(), Default::default())]);
        let mut queues = FairQueue::default();
        for number in 0..10 {
            queues.push(&tenants, write(1, number, ["/b", "/a"][number as usize % 2], QUANTUM));
            queues.push(&tenants, write(2, number, "/a", QUANTUM));
        }
        let all = sessions(&queues.take(usize::MAX));
        for session in [1, 2] {
            let numbers: Vec<u64> =
                all.iter().filter(|(of, _)| *of == session).map(|(_, number)| *number).collect();
            assert_eq!(numbers, (0..10).collect::<Vec<_>>(), "session {session}");
        }
    }

    #[test]
    fn a_small_command_waits_for_one_large_one_and_both_get_their_share() {
        let mut queues = FairQueue::default();
        for number in 0..10 {
            queues.push(&Tenants::new(), write(1, number, "/large", 1 << 20));
        }
        for number in 0..4000 {
            queues.push(&Tenants::new(), write(2, number, "/small", 1 << 10));
        }
        let mut taken = Vec::new();
        while taken.iter().filter(|(session, _)| *session == 1).count() < 3 {
            taken.extend(sessions(&queues.take(1 << 20)));
        }
        assert!(taken.iter().position(|(session, _)| *session == 1) > Some(0), "a small command comes first");
        assert!(taken.len() > 1800, "small commands get as many bytes as large ones: {}", taken.len());
        queues.push(&Tenants::new(), write(1, 10, "/small", 1));
        let last = sessions(&queues.take(usize::MAX)).into_iter().rfind(|(session, _)| *session == 1);
        assert_eq!(last, Some((1, 10)), "a session's commands stay in order");
    }
}
