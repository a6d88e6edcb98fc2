//! Applies the commands that the cluster issues itself. They expire nodes, change settings, upgrade the
//! cluster version, and write the member list to `/zookeeper/config`.
//!
//! Each command includes the values that the leader based it on. The command is a no-op if those values have
//! changed in the meantime, or if it was already applied.

use bytes::Bytes;

use super::{CONFIG, State, Transaction};
use crate::cluster::settings::Setting;
use crate::cluster::unique_id_from;
use crate::cluster::version::{self as cluster_version, ClusterVersion};
use crate::id::Zxid;
use crate::operations::command::{EntryHeader, Operation};
use crate::operations::reply::WriteResult;
use crate::tree::node::Kind;
use crate::tree::path::CONFIG_PATH;

/// Returns the version of a member list in the format of `/zookeeper/config`, parsed from its hexadecimal
/// `version=…` line. Returns `None` if there is no valid line of that form.
pub fn published_version(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("version="))?;
    u64::from_str_radix(line, 16).ok()
}

impl State {
    /// Returns the text of `/zookeeper/config` for internal use, bypassing its ACL and roles.
    pub fn published_members(&self) -> String {
        String::from_utf8_lossy(self.tree.data_ref(CONFIG).unwrap_or_default()).into_owned()
    }

    /// Returns whether the TTL or container node at `path` may be deleted as expired. The node must be
    /// childless, and must still have the zxids that the leader saw when it proposed the expiry. Only the
    /// leader checks the node's age, because the age is measured by its local monotonic clock.
    pub(super) fn is_expired(&self, path: &str, czxid: Zxid, mzxid: Zxid, pzxid: Zxid) -> bool {
        let Some(slot) = self.tree.lookup(path) else { return false };
        let node = self.tree.node(slot);
        matches!(node.kind(), Kind::Ttl(_) | Kind::Container)
            && (node.czxid, node.mzxid, node.pzxid) == (czxid, mzxid, pzxid)
            && self.tree.children_count(slot) == 0
            && !self.is_kept_lock_node(node)
    }

    pub(super) fn expire_node(&mut self, transaction: &mut Transaction<'_>, path: &str) -> WriteResult {
        if let Some(slot) = self.tree.lookup(path) {
            self.remove_node(transaction, slot, path);
            self.prune_kv_parents(transaction, path);
        }
        WriteResult::Deleted
    }

    pub(super) fn set(&mut self, setting: &Setting) -> WriteResult {
        let settings = &mut self.settings;
        match *setting {
            Setting::RulesVersion(version) => settings.rules_version = settings.rules_version.max(version),
            Setting::ChangeLogBytes(bytes) => settings.change_log_bytes = bytes,
            Setting::ChangeValueBytes(bytes) => settings.change_value_bytes = bytes,
            Setting::RequestTableBytes(bytes) => settings.request_table_bytes = bytes,
            Setting::RequestWindowMs(window) => settings.request_window_ms = window,
            Setting::EnforceQuota(enforce) => settings.enforce_quota = enforce,
        }
        self.rehash_settings();
        WriteResult::Done
    }

    /// Applies `operation` and returns true if it is a cluster version upgrade or a member's report that it
    /// has started. These operations change only the cluster's metadata, and consume no zxid. Returns false
    /// for any other operation.
    pub(super) fn update_cluster_record(&mut self, header: &EntryHeader, operation: &Operation) -> bool {
        match *operation {
            Operation::Upgrade { cluster_version, cluster, .. } => {
                // The member stops before it applies an upgrade above `NEWEST_VERSION`, so the upper bound is
                // only a safeguard.
                if ClusterVersion(cluster_version) > self.cluster.cluster_version
                    && ClusterVersion(cluster_version) <= cluster_version::NEWEST_VERSION
                {
                    self.cluster.cluster_version = ClusterVersion(cluster_version);
                    self.cluster.id = cluster;
                    self.tree.reindex_expirable();
                    if self.cluster.cluster_version.has_unique_id() {
                        self.cluster.unique_id.get_or_insert_with(|| unique_id_from(&header.entropy));
                    }
                    self.rehash_cluster();
                    self.reload_roles();
                }
                true
            }
            Operation::Started { member, start } => {
                let known = self.cluster.boots.get(&member.0).map_or(0, |known| known.number);
                if self.cluster.cluster_version.has_cluster_record() && start.number > known {
                    self.cluster.boots.insert(member.0, start);
                    self.rehash_cluster();
                }
                true
            }
            _ => false,
        }
    }

    /// Returns whether `/zookeeper/config` already holds this text or a newer membership version. The version
    /// is compared because a former leader's outdated proposal can still be committed, and must not overwrite
    /// a newer one.
    pub(super) fn is_published(&self, text: &Bytes) -> bool {
        let published = self.tree.data_ref(CONFIG).unwrap_or_default();
        let versions = (published_version(text), published_version(published));
        published == &text[..] || matches!(versions, (Some(new), Some(known)) if new < known)
    }

    /// Clears `/zookeeper/config` when restoring a snapshot into a new cluster. The old membership must not
    /// remain: its version is not comparable with the new cluster's versions, and the new cluster may reuse
    /// its member ids.
    pub(super) fn clear_published_members(&mut self) {
        self.touch_node(CONFIG);
        self.touch_data(CONFIG, None);
        self.tree.set_data(CONFIG, None);
        self.finish_command();
    }

    pub(super) fn publish_config(&mut self, transaction: &mut Transaction<'_>, text: &Bytes) -> WriteResult {
        let stat = self.replace_data(transaction, CONFIG, CONFIG_PATH, Some(text));
        WriteResult::DataSet(stat)
    }
}
