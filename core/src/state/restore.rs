//! Converts a snapshot's state into the initial state of a new cluster.
//!
//! Clients of the old cluster must never mistake the new cluster for the old one. Therefore sessions, their
//! ephemeral nodes and cached replies are dropped, and resumed watches get `WatchGap`. The zxid also jumps
//! beyond any value that the old cluster, or an earlier restore of it, can have reached.

use std::collections::BTreeMap;

use super::State;
use crate::access::accounts::{TOKENS, USERS};
use crate::access::acl::{AclEntry, Identity};
use crate::access::roles::{self, Line};
use crate::cluster::version as cluster_version;
use crate::cluster::{ClusterRecord, Indexes};
use crate::id::{Position, SessionId, Timestamp, Zxid};
use crate::kv::layout;
use crate::operations::command::{CloseReason, Command, Create, EntryHeader, Operation, Origin};
use crate::registry::configuration;
use crate::sessions::request_table::RequestTable;
use crate::tree::node::Slot;
use crate::tree::path;
use crate::tree::znode::{CreateMode, Stat};
use crate::watches::change_log::ChangeLog;

/// The factor that converts the time of a restore, in milliseconds since the Unix epoch, into the restored
/// cluster's first zxid. This value grows by about a million per second, faster than any cluster consumes
/// zxids, so a restored cluster never reuses the zxids of one that was restored earlier. It stays below 2⁵³,
/// the limit for exact integers in JSON parsers, until the year 2248.
const ZXIDS_PER_MS: u64 = 1 << 10;
/// The upper bound on the time, in milliseconds, from which a restored cluster's first zxid is computed. It
/// keeps a clock that is far in the future from exhausting the zxids.
const TIME_MS_MAX: i64 = 1 << 44;
/// The minimum amount that a restore adds to the snapshot's zxid when the clock is unusable. A restored
/// cluster normally derives its first zxid from the current time, but that zxid must exceed the snapshot's.
/// The amount equals twelve days of writes at one million per second.
const ZXID_JUMP: u64 = 1 << 40;

/// The maximum number of ancestor cluster ids that a cluster remembers. An ancestor is an earlier cluster
/// whose snapshot this cluster was restored from, directly or indirectly. Each restore adds one or two ids,
/// and the oldest ids are dropped first.
const ANCESTORS_MAX: usize = 32;

/// For how long a restored cluster grants no lock: the longest session timeout with default settings. The actual limit is
/// no guide, because some applications advise setting it to hours.
pub const RESTORE_WAIT_MS: i64 = 40_000;
/// How much of the time between two entries counts towards that wait. The leader writes one each second meanwhile.
const GAP_MS_MAX: i64 = 2_000;

impl State {
    /// Returns the zxid at which a restored cluster began, and the start of its wait if there has been a write.
    /// Returns `None` if the cluster was not restored, or if the change log lost that write before version 9.
    pub fn restore_point(&self) -> Option<(Zxid, Option<Timestamp>)> {
        if let Some((zxid, began)) = self.cluster.restore_point {
            return Some((zxid, Some(began)));
        }
        if self.cluster.ancestors.is_empty() || self.changes.numbers().start > 0 {
            return None;
        }
        // A deletion carries the times of the deleted node.
        let first = self
            .changes_since(self.changes.floor)
            .ok()?
            .find(|change| change.stat.mzxid == change.position.zxid);
        Some((self.changes.floor.zxid, first.map(|change| change.stat.mtime)))
    }

    /// Returns whether the wait after a restore had begun and not ended at the last entry.
    pub fn waits_after_restore(&self) -> bool {
        matches!(self.restore_point(), Some((_, Some(began))) if self.time.0 - began.0 < RESTORE_WAIT_MS)
    }

    /// Returns how much of the `gap_ms` since the last entry counts towards that wait. A long gap may be a step of the
    /// clocks, in which no time passes for old holders, or an outage, in which no instance can register.
    pub fn counted_gap_ms(&self, gap_ms: i64) -> i64 {
        if self.cluster.restore_point.is_some() { gap_ms.min(GAP_MS_MAX) } else { gap_ms }
    }

    /// Extends the wait by what does not count of the gap before an entry at `time`.
    pub(super) fn extend_restore_wait(&mut self, time: Timestamp) {
        let gap_ms = time.0.saturating_sub(self.time.0);
        let excess = gap_ms - self.counted_gap_ms(gap_ms);
        if excess > 0
            && self.waits_after_restore()
            && let Some((_, began)) = &mut self.cluster.restore_point
        {
            began.0 += excess;
            self.rehash_cluster();
        }
    }

    /// Stores the restore point once it is complete. Locks depend on it for longer than a busy change log lasts.
    pub(super) fn record_restore_point(&mut self) {
        if self.cluster.restore_point.is_none()
            && self.cluster_version().records_restore_point()
            && let Some((zxid, Some(began))) = self.restore_point()
        {
            self.cluster.restore_point = Some((zxid, began));
            self.rehash_cluster();
        }
    }

    /// Converts this state, loaded from a snapshot, into the initial state of the new cluster `id`. Keeps the
    /// tree, ACLs and settings, and drops sessions and other client state. `now` is the time of the restore.
    ///
    /// `old` is the id of the cluster that took the snapshot. It is needed only for snapshots from cluster
    /// version 1, which do not record that id.
    pub fn into_restored(mut self, id: u128, old: u128, now: Timestamp) -> State {
        if self.cluster.is_retired() {
            self.cluster.imports.clear();
        }
        let header = EntryHeader { time: self.time, entropy: [0; 16] };
        let sessions: Vec<SessionId> = self.sessions().map(|session| session.session).collect();
        for session in sessions {
            let operation = Operation::CloseSession { session, reason: CloseReason::ByOperator };
            self.apply(&header, &Command { origin: Origin::Internal, identities: [].into(), operation });
        }
        self.zxid = first_zxid(self.zxid, self.time, now);
        self.restore_keys();
        // Empty the change log through normal eviction, so that ACLs referenced only by changes are released.
        let bytes_max = std::mem::take(&mut self.settings.change_log_bytes);
        self.trim_change_log();
        self.settings.change_log_bytes = bytes_max;
        self.changes = ChangeLog::starting_at(0, Position::after(self.zxid));
        self.clear_published_members();
        // The new cluster cannot know which requests the old cluster applied. Start the deduplication window
        // after the snapshot's time, so that retries of earlier requests get `OutcomeUnknown` instead of
        // being applied again.
        self.requests = RequestTable::with_floor(Timestamp(self.time.0.saturating_add(1)));
        let old = if self.cluster.id == 0 { old } else { self.cluster.id };
        let mut ancestors = std::mem::take(&mut self.cluster.ancestors);
        ancestors.push(old);
        ancestors.extend(self.cluster.unique_id.filter(|unique_id| *unique_id != old));
        ancestors.drain(..ancestors.len().saturating_sub(ANCESTORS_MAX));
        self.cluster = ClusterRecord {
            cluster_version: cluster_version::NEWEST_VERSION,
            id,
            // The new id is already random.
            unique_id: Some(id),
            ancestors,
            indexes: Indexes { restored: self.zxid, ..Indexes::default() },
            imports: std::mem::take(&mut self.cluster.imports),
            ..ClusterRecord::default()
        };
        self.recount_quotas();
        self.recount_budgets();
        self.reload_roles();
        self.reload_tenants();
        // The changes above bypass the journal, so recompute the digest.
        self.start_clean();
        self
    }

    /// Takes over from a `later` state of the same cluster what a restore must not undo. Credentials that were revoked stay
    /// so, and no sequence number or version is handed out a second time. Returns the roles that lose holders.
    pub fn keep_irreversible_changes(&mut self, later: &State) -> Vec<String> {
        let outdated_values = self.raise_counters(later);
        let mut operations = self.later_revocations(later);
        let withdrawals = self.later_withdrawals(later);
        let roles =
            withdrawals.iter().flat_map(Operation::paths).map(|path| path::last_name(path).into()).collect();
        operations.extend(withdrawals);
        operations.extend(outdated_values.into_iter().map(|slot| self.current_revision(slot)));
        let header = EntryHeader { time: self.time, entropy: [0; 16] };
        for operation in operations {
            let identities = [Identity::superuser()].into();
            self.apply(&header, &Command { origin: Origin::Internal, identities, operation });
        }
        roles
    }

    /// Raises each node's counters beyond its later ones. Returns the configuration values whose revision has changed.
    fn raise_counters(&mut self, later: &State) -> Vec<Slot> {
        // A node that was deleted is known only to the change log, as far as that reaches back.
        let mut last_stats: BTreeMap<Slot, Vec<Stat>> = BTreeMap::new();
        let changes = later.changes_since(later.changes.floor).into_iter().flatten();
        for change in changes.filter(|change| change.position.zxid > self.zxid) {
            if let Some(slot) = self.tree.lookup(&change.path) {
                last_stats.entry(slot).or_default().push(change.stat);
            }
        }
        let mut values = Vec::new();
        for slot in Vec::from_iter(self.tree.occupied()) {
            let path = self.tree.path(slot);
            let mut stats = last_stats.remove(&slot).unwrap_or_default();
            stats.extend(later.tree.lookup(&path).map(|slot| later.tree.stat(slot)));
            let node = self.tree.node_mut(slot);
            let (version, aversion) = (node.version, node.aversion);
            // The last version stood for other data, so this data needs the next one.
            let after = |own: i32, last: i32| if last > own { last.saturating_add(1) } else { own };
            for stat in stats {
                let creates = stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2;
                node.creates = node.creates.max(creates.cast_signed());
                node.version = node.version.max(after(version, stat.version));
                node.aversion = node.aversion.max(after(aversion, stat.aversion));
            }
            if node.version != version && path::parent(&path) == configuration::ROOT {
                values.push(slot);
            }
            self.tree.reindex(slot);
        }
        self.start_clean();
        values
    }

    /// Returns the writes that repeat the revocations and the changes of passwords that the `later` state has.
    fn later_revocations(&self, later: &State) -> Vec<Operation> {
        let parents = [TOKENS, USERS].into_iter().filter_map(|path| self.tree.lookup(path));
        let revocation = |slot: Slot| {
            let (path, own) = (self.tree.path(slot), self.tree.node(slot));
            // A new account of the same name may be another person's, who must not get this one's roles.
            match later.tree.lookup(&path).filter(|last| later.tree.node(*last).czxid == own.czxid) {
                None => Some(Operation::Delete { path, version: -1 }),
                Some(last) if later.tree.node(last).mzxid == own.mzxid => None,
                Some(last) => Some(Operation::SetData { path, data: later.tree.data(last), version: -1 }),
            }
        };
        parents.flat_map(|parent| self.tree.children(parent, None)).filter_map(revocation).collect()
    }

    /// Returns the writes that take each role from the holders that the `later` state lacks. The rules stay, because a
    /// path without one may be open.
    fn later_withdrawals(&self, later: &State) -> Vec<Operation> {
        let withdrawal = |slot: Slot| {
            let path = self.tree.path(slot);
            let data = self.tree.data_ref(slot)?;
            let last = later.tree.lookup(&path).and_then(|last| later.tree.data_ref(last));
            let last = Vec::from_iter(roles::lines(last.unwrap_or_default()).flatten());
            let is_withdrawn = |line: Line| matches!(line, Line::Holder(_)) && !last.contains(&line);
            let texts = data.split_inclusive(|byte| matches!(byte, b'\n' | b'\r'));
            let kept =
                Vec::from_iter(texts.filter(|text| !roles::lines(text).flatten().any(is_withdrawn))).concat();
            (kept != data).then(|| Operation::SetData { path, data: Some(kept.into()), version: -1 })
        };
        let root = self.tree.lookup(roles::ROOT);
        root.into_iter().flat_map(|root| self.tree.children(root, None)).filter_map(withdrawal).collect()
    }

    /// Returns the write that adds the configuration value in `slot` to its own history.
    fn current_revision(&self, slot: Slot) -> Operation {
        let revision = configuration::revision_name(configuration::revision_of(self.tree.node(slot).version));
        Operation::Create(Create {
            path: path::join(&self.tree.path(slot), &revision),
            data: self.tree.data(slot),
            acl: AclEntry::open(),
            mode: CreateMode::Persistent,
        })
    }

    /// Gives every key the new cluster's first zxid, so that its `ModifyIndex` equals the index of a query for it.
    fn restore_keys(&mut self) {
        let Some(root) = self.tree.lookup(layout::ROOT) else { return };
        for slot in Vec::from_iter(self.tree.descendants(root)) {
            if self.tree.data_ref(slot).is_some() {
                self.tree.node_mut(slot).mzxid = self.zxid;
            }
        }
    }
}

/// Returns the first zxid of a restored cluster. `zxid` and `time` are those of the snapshot, and `now` is
/// the time of the restore.
fn first_zxid(zxid: Zxid, time: Timestamp, now: Timestamp) -> Zxid {
    let zxids_in = |ms: i64| ms.clamp(0, TIME_MS_MAX).unsigned_abs() * ZXIDS_PER_MS;
    match zxids_in(now.0) {
        by_clock if now > time && by_clock > zxid.0 => Zxid(by_clock),
        // The clock is behind the snapshot's, or an import has raised the zxid beyond the clock.
        _ => Zxid(zxid.0 + ZXID_JUMP + zxids_in(now.0.saturating_sub(time.0))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::Permissions;
    use crate::error::ErrorKind;
    use crate::id::{AttachEpoch, MemberId, WriteNumber};
    use crate::operations::reply::{ReadResult, WriteResult};
    use crate::operations::request::ReadRequest;
    use crate::state::{Caller, CommandOutcome};

    fn create(path: &str, mode: CreateMode) -> Operation {
        Operation::Create(Create { path: path.into(), data: None, acl: AclEntry::open(), mode })
    }

    #[test]
    fn the_unique_id_is_drawn_once_at_version_3_and_replaced_by_a_restore() {
        let upgrade = |state: &mut State, cluster_version, entropy| {
            let header = EntryHeader { time: Timestamp(1), entropy: [entropy; 16] };
            let operation = Operation::Upgrade { cluster_version, release: String::new(), cluster: 7 };
            state.apply(&header, &Command { origin: Origin::Internal, identities: [].into(), operation });
            assert_eq!(state.digest(), state.recompute_digest());
            state.cluster().unique_id
        };
        let (mut one, mut other) = (State::new(), State::new());
        assert_eq!(upgrade(&mut one, 2, 1), None);
        let unique_id = upgrade(&mut one, 3, 2).expect("version 3 has a unique id");
        assert_eq!(upgrade(&mut one, 3, 3), Some(unique_id), "a repeated upgrade keeps the id");
        assert!(upgrade(&mut other, 3, 4).is_some_and(|id| id != unique_id));
        assert_eq!(one.cluster().id, other.cluster().id);
        let restored = one.into_restored(8, 0, Timestamp(2));
        assert_eq!(restored.cluster().unique_id, Some(8));
        assert_eq!(restored.cluster().ancestors, [7, unique_id]);
    }

    #[test]
    fn each_restore_starts_above_the_zxids_of_earlier_ones() {
        let at = |seconds: i64| Timestamp(1_800_000_000_000 + 1000 * seconds);
        // The most that a cluster can write in ten seconds.
        let after_ten_seconds = |start: Zxid| Zxid(start.0 + 10_000_000);
        let first = first_zxid(Zxid(50), at(0), at(100));
        assert!(first.0 < 1 << 53);
        // The same snapshot, a newer one, and one of the restored cluster.
        for (zxid, time) in [(Zxid(50), at(0)), (Zxid(60), at(90)), (Zxid(first.0 + 5), at(101))] {
            let second = first_zxid(zxid, time, at(110));
            assert!(second > after_ten_seconds(first));
            assert!(first_zxid(zxid, time, at(120)) > after_ten_seconds(second));
        }
        let imported = Zxid(1 << 60);
        assert!(
            first_zxid(imported, at(0), at(110)) > after_ten_seconds(first_zxid(imported, at(0), at(100)))
        );
        assert_eq!(
            first_zxid(first, at(101), Timestamp(0)),
            Zxid(first.0 + ZXID_JUMP),
            "the clock is behind"
        );
        assert!(first_zxid(first, at(101), Timestamp(i64::MAX)).0 < 1 << 55, "the clock is far ahead");
    }

    #[test]
    fn a_restored_state_keeps_the_tree_and_drops_client_state() {
        let mut state = State::new();
        let header = EntryHeader::default();
        let call = |ticket| Origin::Call { member: MemberId(1), ticket, request: None };
        let mut apply = |origin, operation| {
            state.apply(&header, &Command { origin, identities: [].into(), operation }).outcome
        };
        let opened = apply(call(1), Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) });
        let CommandOutcome::Reply(reply) = opened else { panic!("failed to open a session: {opened:?}") };
        let Ok(WriteResult::SessionOpened(attachment)) = reply.result else {
            panic!("expected SessionOpened")
        };
        apply(call(2), create("/kept", CreateMode::Persistent));
        let published = |version: u64| Operation::PublishConfig {
            text: format!("server.1=h:1:2:participant\nused=1,2\nversion={version:x}\n").into(),
        };
        apply(call(2), published(5_000_000));
        // Create and delete a node, so that only the change log refers to its ACL.
        let entry = AclEntry { permissions: Permissions::ALL, scheme: "digest".into(), id: "u:h".into() };
        let acl = vec![entry];
        let (path, mode) = ("/removed".to_owned(), CreateMode::Persistent);
        apply(call(3), Operation::Create(Create { path: path.clone(), data: None, acl, mode }));
        apply(call(4), Operation::Delete { path, version: -1 });
        let origin = Origin::Session {
            session: attachment.session,
            epoch: AttachEpoch(1),
            number: WriteNumber(1),
            acknowledged: WriteNumber(0),
        };
        apply(origin, create("/gone", CreateMode::Ephemeral));
        let before = state.zxid();

        let mut restored = state.into_restored(8, 7, Timestamp(0));
        let exists = |path: &str| {
            let request = ReadRequest::Exists { path: path.into(), watch: None };
            restored.read(&request, &Caller { identities: &[], session: None }).is_ok()
        };
        assert!(exists("/kept") && !exists("/gone"));
        assert_eq!(restored.sessions().count(), 0);
        assert_eq!((restored.cluster().id, &restored.cluster().ancestors[..]), (8, &[7][..]));
        assert!(restored.zxid().0 >= before.0 + ZXID_JUMP);
        assert_eq!(restored.digest(), restored.recompute_digest());
        let members = |state: &State| {
            let request = ReadRequest::Get { path: "/zookeeper/config".into(), watch: None };
            match state.read(&request, &Caller { identities: &[], session: None }) {
                Ok(ReadResult::Data { data, .. }) => data,
                other => panic!("failed to read the membership: {other:?}"),
            }
        };
        assert_eq!(members(&restored), None, "the old cluster's membership is cleared");
        let operation = published(1);
        restored.apply(&header, &Command { origin: call(1), identities: [].into(), operation });
        assert!(members(&restored).is_some(), "the new cluster's first membership is published");
        assert_eq!(restored.digest(), restored.recompute_digest());
        let gap = restored.changes_since(Position::after(Zxid(before.0 + 5))).err();
        assert_eq!(gap.map(|error| error.kind), Some(ErrorKind::WatchGap));

        restored.settings.change_log_bytes = 0;
        restored.trim_change_log();
        assert_eq!(restored.restore_point(), Some((Zxid(restored.zxid().0 - 1), Some(header.time))));

        restored.start_clean();
        // A step of the clocks counts as two seconds, and starts no wait after the end.
        let mut wait_lasts_at = |seconds: i64| {
            let header = EntryHeader { time: Timestamp(1000 * seconds), ..header };
            let operation = Operation::DigestMark;
            restored.apply(&header, &Command { origin: Origin::Internal, identities: [].into(), operation });
            assert_eq!(restored.digest(), restored.recompute_digest());
            restored.waits_after_restore()
        };
        assert!((1..=5).chain(3600..3633).all(&mut wait_lasts_at));
        assert!(![3633, 7200].into_iter().any(wait_lasts_at));
    }
}
