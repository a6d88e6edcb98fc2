//! Finds the nodes of the claims that a client sends again on a new stream.

use std::collections::BTreeMap;

use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::CONTENDER;
use quorate_core::operations::work_queue::{DELIVERY, ITEM};
use quorate_core::state::State;
use quorate_core::tree::path::{join, last_name, parent};

use super::{Claim, Extension, Node, Subject};

/// The number of digits that a sequential create appends.
const SEQUENCE_DIGITS: usize = 10;

/// The tokens of the nodes that a session had when it was attached, and that no claim has adopted yet.
pub(super) struct Unclaimed(BTreeMap<String, Zxid>);

impl Unclaimed {
    pub fn of(state: &State, session: SessionId) -> Unclaimed {
        let nodes = state.ephemeral_nodes(session, |_| true);
        Unclaimed(nodes.into_iter().map(|(path, stat)| (path, stat.czxid)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and returns the node that an earlier stream has created for `claim`.
    pub fn adopt<E: Extension>(&mut self, state: &State, claim: &Claim<E>) -> Option<Node> {
        let path = match &claim.known {
            Some(node) if self.0.get(&node.path) == Some(&node.token) => node.path.clone(),
            // The node was deleted, or another claim has adopted it.
            Some(_) => return None,
            None => self.find(state, &claim.subject)?,
        };
        self.0.remove_entry(&path).map(|(path, token)| Node { path, token })
    }

    /// Returns a path that a claim without a notice may have created. The client knows no node of such a claim, so
    /// it does not matter which of two equal claims gets which node.
    fn find<E: Extension>(&self, state: &State, subject: &Subject<E>) -> Option<String> {
        match subject {
            Subject::Lock(lock) => {
                self.find_sequential(state, join(&lock.path, CONTENDER), lock.data.as_deref())
            }
            Subject::Item(queue) => {
                let items = join(queue, ITEM);
                let paths = self.0.range(items.clone()..).map(|(path, _)| path);
                let mut below_items = paths.take_while(|path| path.starts_with(&items));
                below_items.find(|path| last_name(path) == DELIVERY && parent(parent(path)) == queue).cloned()
            }
            Subject::Node(node) if node.mode.is_sequential() => {
                self.find_sequential(state, node.path.clone(), node.data.as_deref())
            }
            Subject::Node(node) => Some(node.path.clone()),
            Subject::Other(subject) => {
                let path = E::path(subject);
                E::is_own(subject, state.peek(&path)?.1?).then_some(path)
            }
        }
    }

    fn find_sequential(&self, state: &State, prefix: String, data: Option<&[u8]>) -> Option<String> {
        let paths = self.0.range(prefix.clone()..).map(|(path, _)| path);
        let is_numbered = |path: &&String| {
            let suffix = &path[prefix.len()..];
            suffix.len() == SEQUENCE_DIGITS && suffix.bytes().all(|byte| byte.is_ascii_digit())
        };
        let mut siblings = paths.take_while(|path| path.starts_with(&prefix)).filter(is_numbered);
        // Another client may have set the node's data. The node must be adopted all the same, or it would stay for good.
        siblings
            .find(|path| state.peek(path).is_some_and(|(stat, stored)| stored == data || stat.version > 0))
            .cloned()
    }
}
