//! Decides, pair by pair, which writes make the target a copy of the source. It does no I/O, and remembers only
//! the ancestors of the current node.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::access::acl::{AclEntry, masked};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::kv::layout::{META, Meta};
use quorate_core::operations::bulk::{NodeImage, next_version};
use quorate_core::registry::Instance;
use quorate_core::registry::layout::{RegistryPath, classify};
use quorate_core::tree::path::{self, is_within, parent};
use xxhash_rust::xxh3::Xxh3;

use crate::consul::{is_key, is_lock_state, key_with};
use crate::node::kind_without_versions;
use crate::pairs::Pair;
use crate::write::{Edit, Write};
use crate::{
    Action, Change, Failure, Mode, Node, Options, Origin, Plan, Writer, is_masked, is_user_path, rights,
};

/// Why a node of the target cannot be deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Keeps {
    #[default]
    Nothing,
    /// A descendant is meant to stay.
    Descendant,
    /// A descendant is ephemeral.
    Ephemeral,
}

/// A node whose descendants are being visited.
#[derive(Debug, Default)]
struct Frame {
    path: String,
    /// The node in the target.
    live: Option<Node>,
    /// The node once it is written, if it is copied.
    copy: Option<Node>,
    /// Whether the node counts as created or changed.
    is_counted: bool,
    /// Whether the node is deleted, unless it `keeps` a descendant.
    is_obsolete: bool,
    keeps: Keeps,
    has_live_child: bool,
    /// Whether the target has a child that stays, although the source lacks it.
    has_extra_child: bool,
    /// Whether the target's versions are higher than the source's, and whether its counters for children are.
    is_raised: (bool, bool),
    /// The number of children that are created, and the highest sequence number in their names.
    created_children: u32,
    sequence_max: Option<u32>,
    /// Whether nothing is written in this subtree.
    is_skipped: bool,
    /// Whether the target's node is unreadable, which is a problem only once the source has a descendant.
    hides_target: bool,
    /// Whether the source's nodes in this subtree cannot be written, because the target has an ephemeral node.
    is_blocked: bool,
    /// Whether the creation of a child depends on a write that cannot be tried beforehand.
    hinders_probe: bool,
}

impl Frame {
    fn is_new(&self) -> bool {
        self.live.is_none() && self.copy.is_some()
    }

    /// Returns the node as its children will find it.
    fn written(&self) -> Option<&Node> {
        self.copy.as_ref().or(self.live.as_ref()).filter(|node| !node.is_denied)
    }
}

pub(crate) struct Planner<'a, E> {
    options: &'a Options<'a>,
    writer: &'a dyn Writer<E>,
    /// The target's keys that are held.
    held: BTreeSet<String>,
    frames: Vec<Frame>,
    digests: [Xxh3; 2],
    pub plan: Plan,
    /// The writes that the caller has not taken yet. A deletion follows those of its descendants.
    pub writes: Vec<Write>,
}

impl<'a, E: Failure> Planner<'a, E> {
    pub fn new(options: &'a Options<'a>, writer: &'a dyn Writer<E>, held: BTreeSet<String>) -> Self {
        let (frames, writes, digests) = (Vec::new(), Vec::new(), [Xxh3::new(), Xxh3::new()]);
        Planner { options, writer, held, frames, digests, plan: Plan::default(), writes }
    }

    /// Visits the nearest ancestor of a subtree that exists in the target.
    pub fn existing_ancestor(&mut self, live: Node) {
        let (path, is_blocked) = (live.path().to_owned(), live.is_ephemeral());
        self.frames.push(Frame { path, live: Some(live), is_blocked, ..Frame::default() });
    }

    /// Visits an ancestor of a subtree that the target lacks. `source` is the source's node at that path.
    pub fn missing_ancestor(&mut self, path: &str, source: Option<Node>) {
        let mut frame = Frame { path: path.into(), ..Frame::default() };
        frame.is_blocked = self.frames.last().is_some_and(|above| above.is_blocked);
        if source.is_none() && !self.options.creates_parents {
            self.reject(
                path,
                None,
                Error::new(ErrorKind::NoNode, "this ancestor does not exist; create it, or pass --parents"),
            );
            frame.is_skipped = true;
        } else if !frame.is_blocked {
            if source.as_ref().is_some_and(|node| node.is_denied || is_masked(&node.image.acl)) {
                self.plan.placeholders.push(path);
            }
            let node = source.filter(|node| !node.is_denied && !is_masked(&node.image.acl));
            // In the KV store, a node with any data is a key.
            let data = (!is_key(path)).then(Bytes::new);
            let empty = NodeImage { path: path.into(), data, ..NodeImage::default() };
            let node = self.completed(node.unwrap_or(Node { image: empty, ..Node::default() }), None);
            self.count(&mut frame, Action::Create);
            self.create(&mut frame, node);
        }
        self.frames.push(frame);
    }

    pub fn visit(&mut self, Pair { path, source, target }: Pair) {
        while self.frames.last().is_some_and(|frame| !is_within(&path, &frame.path)) {
            self.leave();
        }
        let (is_skipped, is_blocked) =
            self.frames.last().map_or((false, false), |above| (above.is_skipped, above.is_blocked));
        let mut frame = Frame { path, live: target, is_skipped, is_blocked, ..Frame::default() };
        if !is_skipped {
            self.decide(&mut frame, source);
        } else if source.is_some()
            && let Some(above) = self.frames.iter_mut().find(|above| above.hides_target)
        {
            above.hides_target = false;
            let path = above.path.clone();
            self.reject_unreadable(&path, "target");
        }
        self.frames.push(frame);
    }

    /// Ends the subtree that is being visited.
    pub fn leave_all(&mut self) {
        while !self.frames.is_empty() {
            self.leave();
        }
        self.plan.digests = [self.digests[0].digest128(), self.digests[1].digest128()];
    }

    fn decide(&mut self, frame: &mut Frame, mut source: Option<Node>) {
        let (path, scope) = (&frame.path.clone(), &self.options.scope);
        let is_file = matches!(self.options.origin, Origin::File);
        if !scope.contains(path) {
            if is_file && source.is_some() && scope.contains(parent(path)) {
                self.plan.omitted.push(path);
            }
            return;
        }
        if let Some(node) = source.take_if(|node| node.is_ephemeral()) {
            self.plan.ephemerals.push(node.image.path);
        }
        if is_lock_state(path) {
            frame.is_skipped = true;
            return;
        }
        if source.as_ref().is_some_and(|node| node.is_denied) {
            match is_file {
                true => self.plan.omitted.push(path),
                false => self.reject_unreadable(path, "source"),
            }
            frame.is_skipped = true;
            return;
        }
        if frame.live.as_ref().is_some_and(|live| live.is_denied) {
            if source.is_some() || (self.options.delete && !self.is_protected(path)) {
                self.reject_unreadable(path, "target");
            } else {
                frame.hides_target = true;
            }
            frame.is_skipped = true;
            return;
        }
        frame.is_blocked |= frame.live.as_ref().is_some_and(Node::is_ephemeral);
        if frame.is_blocked {
            if source.is_some() {
                self.plan.nodes += 1;
                self.block(path);
            }
        } else if self.held.contains(key_with(path, META).unwrap_or(path)) {
            self.keep_held(frame, source);
        } else {
            let source = self.with_lock_index(frame, source);
            frame.is_obsolete |=
                frame.live.as_ref().is_some_and(|live| self.is_obsolete(&live.image, source.as_ref()));
            if let Some(source) = source {
                self.copy(frame, source);
            }
        }
    }

    fn reject_unreadable(&mut self, path: &str, side: &str) {
        self.reject(path, None, Error::new(ErrorKind::NoAuth, format!("you may not read it in the {side}")));
    }

    /// Leaves a held key or its `%meta` node as it is.
    fn keep_held(&mut self, frame: &mut Frame, source: Option<Node>) {
        let differs = match (source, &frame.live) {
            (Some(source), Some(live)) => {
                let node = self.completed(source, Some(live)).image;
                (&node.data, &node.acl) != (&live.image.data, &live.image.acl)
            }
            (source, _) => source.is_some() || self.options.delete,
        };
        let key = key_with(&frame.path, META).unwrap_or(&frame.path);
        if differs && self.plan.held.items.last().is_none_or(|last| last != key) {
            self.plan.held.push(key);
        }
        frame.is_skipped = frame.live.is_none();
    }

    /// Returns what a key's `%meta` node must hold: the source's flags, and a `LockIndex` that does not fall.
    /// Returns any other node unchanged.
    fn with_lock_index(&self, frame: &mut Frame, source: Option<Node>) -> Option<Node> {
        let is_key_copied = self.frames.last().is_some_and(|key| key.copy.is_some());
        let is_meta = key_with(&frame.path, META).is_some() && (is_key_copied || source.is_some());
        let Some(live) = frame.live.as_ref().filter(|_| is_meta) else { return source };
        let stored = Meta::parse(live.image.data.as_deref());
        let copied = match &source {
            Some(node) => Meta::parse(node.image.data.as_deref()),
            None => Meta { flags: 0, ..stored },
        };
        let meta = Meta { lock_index: copied.lock_index.max(stored.lock_index), ..copied };
        if source.is_none() && meta == Meta::default() {
            frame.is_obsolete = true;
            return None;
        }
        let mut node = source.unwrap_or_else(|| live.clone());
        if meta != Meta::parse(node.image.data.as_deref()) {
            node.image.data = serde_json::to_vec(&meta).ok().map(Into::into);
        }
        Some(node)
    }

    /// Returns whether the copy must delete the target's node `live`.
    fn is_obsolete(&self, live: &NodeImage, source: Option<&Node>) -> bool {
        let delete = self.options.delete;
        match (self.options.origin, source) {
            _ if path::is_reserved(&live.path) => false,
            (Origin::ZooKeeper(copied), None) => {
                copied.contains_key(&live.path) || (delete && !self.is_protected(&live.path))
            }
            // The source has deleted the node and created it again, or the two nodes were never related.
            (Origin::ZooKeeper(_), Some(Node { image, .. })) => {
                self.is_exact_import()
                    && !self.is_protected(&live.path)
                    && (image.czxid > live.czxid || (delete && image.czxid < live.czxid))
            }
            (Origin::Quorate | Origin::File, source) => delete && source.is_none(),
        }
    }

    /// Returns whether this is an import from ZooKeeper and `path` is in `/zookeeper` or `/quorate`. Those
    /// subtrees hold the target cluster's own configuration, which the import must not remove.
    fn is_protected(&self, path: &str) -> bool {
        matches!(self.options.origin, Origin::ZooKeeper(_))
            && (!is_user_path(path) || is_within(path, "/quorate"))
    }

    fn is_bulk(&self) -> bool {
        matches!(self.writer.mode(), Mode::Bulk { .. })
    }

    /// Returns whether the target continues ZooKeeper's history, and so gets the same counters.
    fn is_exact_import(&self) -> bool {
        self.is_bulk() && matches!(self.options.origin, Origin::ZooKeeper(_))
    }

    /// Plans the write that gives the target the source's node, if one is needed.
    fn copy(&mut self, frame: &mut Frame, source: Node) {
        let (path, line) = (&frame.path.clone(), source.line);
        if !source.has_acl {
            self.plan.without_acl.push(path);
        }
        let is_acl_hidden = is_masked(&source.image.acl);
        let keeps_acl = matches!(self.options.origin, Origin::File)
            && frame.live.as_ref().is_some_and(|live| masked(&live.image.acl) == masked(&source.image.acl));
        let has_parent = self.frames.last().is_some_and(|above| {
            above.path == parent(path) && (above.live.is_some() || above.copy.is_some())
        });
        if is_acl_hidden && !keeps_acl {
            frame.is_skipped = true;
            let detail = "reading the password digests in the node's ACL requires ADMIN permission";
            return self.reject(path, line, Error::new(ErrorKind::NoAuth, detail));
        }
        if frame.live.is_none() && !has_parent {
            frame.is_skipped = true;
            let detail = "its parent exists neither in the source nor in the target";
            return self.reject(path, line, Error::new(ErrorKind::NoNode, detail));
        }
        let node =
            self.completed(Node { has_acl: source.has_acl && !is_acl_hidden, ..source }, frame.live.as_ref());
        if is_user_path(path) {
            self.plan.nodes += 1;
            self.hash(&node.image, frame.live.as_ref().map(|live| &live.image));
        }
        match frame.live.clone() {
            Some(live) => self.update(frame, node, live),
            None => {
                self.count(frame, Action::Create);
                let is_parent_new = self.frames.last().is_some_and(Frame::is_new);
                if !is_parent_new || *path == self.options.scope.top {
                    self.add_new_root(path);
                }
                self.create(frame, node);
            }
        }
    }

    /// Fills in what the source does not know, and what only the target can tell.
    fn completed(&self, mut node: Node, live: Option<&Node>) -> Node {
        let image = &mut node.image;
        let Some(Node { image: live, .. }) = live else {
            if !node.has_acl {
                let above = self.frames.last().and_then(Frame::written).map(|above| above.image.acl.clone());
                image.acl = match self.options.origin {
                    _ if is_key(&image.path) || key_with(&image.path, META).is_some() => {
                        above.unwrap_or_else(AclEntry::open)
                    }
                    // The open ACL would publish a value that was added below a private node.
                    Origin::File => above.unwrap_or_default(),
                    _ => AclEntry::open(),
                };
            }
            if let (false, Mode::Bulk { zxid, time }) = (node.has_counters, self.writer.mode()) {
                (image.czxid, image.mzxid, image.pzxid) = (*zxid, *zxid, *zxid);
                (image.ctime, image.mtime) = (*time, *time);
            }
            return node;
        };
        let is_usage = !is_user_path(&image.path) && image.path.ends_with("/zookeeper_stats");
        // The console's first files, and ClickHouse Keeper, do not tell null from empty data.
        let lacks_null = image.path == "/"
            || (!node.has_acl && !node.has_kind)
            || (image.data.is_none() && matches!(self.writer.mode(), Mode::ZooKeeper));
        let is_empty = |node: &NodeImage| node.data.as_ref().is_none_or(Bytes::is_empty);
        if !node.has_data || is_usage || (lacks_null && is_empty(image) && is_empty(live)) {
            image.data.clone_from(&live.data);
        }
        if !node.has_acl {
            image.acl.clone_from(&live.acl);
        }
        if !node.has_kind && (image.czxid == live.czxid || !self.is_exact_import()) {
            image.kind = live.kind;
        }
        if !node.has_counters {
            let NodeImage { data, acl, kind, .. } = std::mem::take(image);
            *image = NodeImage { data, acl, kind, ..live.clone() };
        }
        node
    }

    fn create(&mut self, frame: &mut Frame, node: Node) {
        if !node.has_acl && (node.image.acl.is_empty() || is_masked(&node.image.acl)) {
            frame.is_skipped = true;
            let detail =
                "you may not read the ACL that it would get from its parent; give its entry an `acl`";
            return self.reject(&frame.path, node.line, Error::new(ErrorKind::NoAuth, detail));
        }
        if let Some(above) = self.frames.last_mut() {
            above.created_children += 1;
            above.sequence_max = above.sequence_max.max(sequence_number(&frame.path));
        }
        let above = self.frames.last();
        // A parent whose counters come from the source accounts for this child already.
        let is_counted = above.is_some_and(|above| {
            (above.is_new() || self.is_exact_import())
                && node.has_counters
                && above.copy.as_ref().is_some_and(|above| above.has_counters)
        });
        frame.hinders_probe = above.is_some_and(|above| above.hinders_probe);
        let write = Write {
            updates_parent: !is_counted,
            is_independent: !frame.hinders_probe,
            ..Write::new(Edit::Create(node.image.clone()))
        };
        self.emit(write, node.line);
        frame.copy = Some(node);
    }

    fn update(&mut self, frame: &mut Frame, mut node: Node, live: Node) {
        let Node { image: live, has_kind, .. } = live;
        let image = node.image.clone();
        let is_changed = if self.is_bulk() {
            node.image = image.merged_into(&live, Zxid(u64::MAX), Timestamp(0));
            let merged = &node.image;
            let own = NodeImage { sequence: merged.sequence, pzxid: merged.pzxid, ..image.clone() };
            frame.is_raised = (own != *merged, own != image);
            *merged != live
        } else {
            if has_kind && kind_without_versions(&image) != kind_without_versions(&live) {
                self.plan.other_kind.push(&image.path);
            }
            (&image.data, &image.acl) != (&live.data, &live.acl)
        };
        if is_changed {
            self.count(frame, Action::Change);
            frame.hinders_probe = image.acl != live.acl;
            if rights::grants_more(&live.acl, &image.acl) {
                self.plan.opened.push(&image.path);
            }
            if image.data != live.data && has_checks(&live) {
                self.plan.checked.push(&live.path);
            }
            let is_exposed = !self.is_bulk() && image.data != live.data;
            let interim_acl = is_exposed.then(|| rights::interim_acl(&live.acl, &image.acl)).flatten();
            let edit = Edit::Update { node: image, live };
            self.emit(Write { interim_acl, is_independent: true, ..Write::new(edit) }, node.line);
        } else {
            self.plan.same += 1;
        }
        frame.copy = Some(node);
    }

    /// Finishes the innermost node, whose descendants have all been visited.
    fn leave(&mut self) {
        let Some(mut frame) = self.frames.pop() else { return };
        self.check_queue(&frame);
        let Some(live) = frame.live.take() else {
            if let Some(above) = self.frames.last_mut().filter(|_| frame.copy.is_some()) {
                above.keeps = above.keeps.max(Keeps::Descendant);
            }
            return;
        };
        let is_deleted = frame.is_obsolete && frame.keeps == Keeps::Nothing;
        if let Some(above) = self.frames.last_mut() {
            above.has_live_child = true;
            if !is_deleted {
                let is_session = live.is_ephemeral() && !is_lock_state(&frame.path);
                let own = if is_session { Keeps::Ephemeral } else { Keeps::Descendant };
                above.keeps = above.keeps.max(frame.keeps).max(own);
                above.has_extra_child |= frame.copy.is_none();
            }
        }
        match &frame.copy {
            _ if is_deleted => self.delete(frame, live.image),
            Some(copy) => {
                // Children that only the target has, such as `/quorate`, account for later counters.
                let is_explained = frame.path == "/" || frame.has_extra_child;
                if is_user_path(&frame.path) && (frame.is_raised.0 || (frame.is_raised.1 && !is_explained)) {
                    self.plan.raised.push(&frame.path);
                }
                if frame.keeps == Keeps::Ephemeral
                    && copy.image.data != live.image.data
                    && is_shards(&frame.path)
                {
                    let detail =
                        "the number of shards cannot change while instances hold them; stop those first";
                    self.reject(&frame.path, copy.line, Error::bad_arguments(detail));
                }
            }
            None if frame.is_obsolete && frame.keeps == Keeps::Ephemeral && self.options.delete => {
                self.block(&frame.path);
            }
            // A deleted key's node stays, with null data, while it has a lock-delay or other keys below it.
            None if frame.is_obsolete && is_key(&frame.path) && live.image.data.is_some() => {
                self.count(&mut frame, Action::Delete);
                let node = NodeImage { data: None, ..live.image.clone() };
                self.emit(Write::new(Edit::Update { node, live: live.image }), None);
            }
            None => {
                let is_own = self.options.scope.contains(&frame.path) && !self.is_protected(&frame.path);
                self.plan.extra += u64::from(is_own && !live.is_ephemeral());
            }
        }
    }

    /// Deletes a node. If the source has one too, a later comparison finds it missing, and creates it.
    fn delete(&mut self, mut frame: Frame, live: NodeImage) {
        match frame.copy {
            Some(_) => {
                self.count(&mut frame, Action::Change);
                self.add_new_root(&frame.path);
            }
            None => self.count(&mut frame, Action::Delete),
        }
        self.plan.has_deletes = true;
        if has_checks(&live) {
            self.plan.checked.push(&live.path);
        }
        let is_counted =
            self.is_exact_import() && self.frames.last().is_some_and(|above| above.copy.is_some());
        let is_independent = !frame.has_live_child;
        self.emit(
            Write { updates_parent: !is_counted, is_independent, ..Write::new(Edit::Delete(live)) },
            None,
        );
    }

    /// Checks and queues a write. The innermost frame is its node's parent.
    fn emit(&mut self, mut write: Write, line: Option<u64>) {
        let (above, path) = (self.frames.last(), write.node().path.clone());
        if let Some(key) = above.filter(|key| key_with(&path, META).is_some() && !key.is_obsolete)
            && let Some(live) = key.live.as_ref().filter(|live| !live.is_denied)
        {
            let written = &key.copy.as_ref().unwrap_or(live).image;
            let NodeImage { data, acl, kind, version, .. } = written.clone();
            write.key =
                Some(NodeImage { data, acl, kind, version: next_version(version), ..live.image.clone() });
        }
        // Deletions precede all other writes, so they meet the parent's present ACL.
        let above = match write.edit {
            Edit::Delete(_) => above.and_then(|above| above.live.as_ref()).filter(|live| !live.is_denied),
            _ => above.and_then(Frame::written),
        };
        let checked = match self.writer.mode() {
            Mode::Bulk { .. } => self.writer.validate(&write.bulk_operation()).map_err(|error| {
                let named = error.detail.strip_prefix(&path).and_then(|rest| rest.strip_prefix(": "));
                Error::new(error.kind, named.unwrap_or(&error.detail))
            }),
            Mode::Client { identities } => {
                rights::check(&write, above.map(|above| &above.image.acl[..]), identities)
            }
            Mode::ZooKeeper if write.interim_acl.as_ref().is_some_and(Vec::is_empty) => {
                Err(rights::not_private())
            }
            Mode::ZooKeeper => Ok(()),
        };
        match checked {
            Ok(()) => {
                self.plan.writes += 1;
                self.writes.push(write);
            }
            Err(error) => self.reject(&path, line, error),
        }
    }

    fn reject(&mut self, path: &str, line: Option<u64>, error: Error) {
        let line = line.map(|line| format!(" (line {line})")).unwrap_or_default();
        self.plan.problems.push(Error::new(error.kind, format!("{path}{line}: {}", error.detail)));
    }

    fn block(&mut self, path: &str) {
        self.plan.blocked.push(path);
        self.plan.differing.push(path);
    }

    fn count(&mut self, frame: &mut Frame, action: Action) {
        if std::mem::replace(&mut frame.is_counted, true) {
            return;
        }
        match action {
            Action::Create => self.plan.created += 1,
            Action::Change => self.plan.changed += 1,
            Action::Delete => self.plan.deleted += 1,
        }
        self.plan.differing.push(&frame.path);
        if self.options.lists_changes {
            self.plan.changes.push(Change { action, path: frame.path.clone() });
        }
    }

    /// Records the root of a new subtree, in place of those that were found within it.
    fn add_new_root(&mut self, path: &str) {
        if self.is_exact_import() && is_user_path(path) {
            while self.plan.new_roots.pop_if(|root| is_within(root, path)).is_some() {}
            self.plan.new_roots.push(path.into());
        }
    }

    /// Lists a node whose sequence counter would not pass the numbers of its copied children.
    fn check_queue(&mut self, frame: &Frame) {
        let lacks_counter = frame.copy.as_ref().is_some_and(|copy| !(self.is_bulk() && copy.has_counters));
        let before = frame.live.as_ref().map_or(0, |live| live.image.sequence.cast_unsigned());
        let counter = before.saturating_add(frame.created_children);
        // The revisions of a configuration value are numbered by its version.
        if lacks_counter && frame.sequence_max >= Some(counter) && !is_within(&frame.path, "/quorate") {
            self.plan.queues.push(&frame.path);
        }
    }

    /// Hashes the path, data and ACL of both nodes. For an exact import, it also hashes their `Stat`.
    fn hash(&mut self, source: &NodeImage, live: Option<&NodeImage>) {
        let with_stats = self.is_exact_import();
        for (digest, node) in self.digests.iter_mut().zip([Some(source), live]) {
            let Some(node) = node else { continue };
            let mut put = |bytes: &[u8]| {
                digest.update(&(bytes.len() as u64).to_be_bytes());
                digest.update(bytes);
            };
            put(node.path.as_bytes());
            put(node.data.as_deref().unwrap_or_default());
            for entry in &node.acl {
                put(&[entry.permissions.0]);
                put(entry.scheme.as_bytes());
                put(entry.id.as_bytes());
            }
            if with_stats {
                put([node.czxid.0, node.mzxid.0].map(u64::to_be_bytes).as_flattened());
                let others = [node.ctime.0, node.mtime.0, node.version.into(), node.aversion.into()];
                put(others.map(i64::to_be_bytes).as_flattened());
            }
        }
    }
}

/// Returns the number at the end of a sequential node's name. Its leading zero tells it from a time in seconds.
fn sequence_number(path: &str) -> Option<u32> {
    let digits = &path[path.trim_end_matches(|last: char| last.is_ascii_digit()).len()..];
    digits.parse().ok().filter(|_| digits.len() == 10 && digits.starts_with('0'))
}

/// Returns whether the node at `path` stores a service's number of shards, and has their locks below it.
fn is_shards(path: &str) -> bool {
    matches!(classify(path), RegistryPath::Unrecognized(service) if path == service.shards_path())
}

/// Returns whether `node` is an instance with a health check, which can keep a session of Consul's API alive.
fn has_checks(node: &NodeImage) -> bool {
    matches!(classify(&node.path), RegistryPath::Instance(..))
        && Instance::decode(node.data.as_deref().unwrap_or_default())
            .is_ok_and(|instance| instance.has_checks())
}
