//! The replicated settings. They affect how commands are applied, so all members must have the same values,
//! and only a command in the Raft log can change them.

use serde::{Deserialize, Serialize};

/// The cluster-wide settings, which are part of the replicated state and of its checksum. Adding a field
/// would break the storage format, so add new settings to the extensible [cluster record](crate::cluster)
/// instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// An obsolete version number that has no effect. It remains only because it is part of the stored
    /// format. For the cluster version, use [`State::cluster_version`](crate::state::State::cluster_version).
    pub rules_version: u32,
    /// The size limit in bytes of the change log, the history of recent changes from which watches resume. A
    /// watch that needs changes that have been evicted fails with `WatchGap`.
    pub change_log_bytes: u64,
    /// The maximum size in bytes of a value in the change log. Events for larger values carry no data.
    pub change_value_bytes: u32,
    /// The size limit in bytes of the table of request ids and their replies. A full table rejects new ids.
    pub request_table_bytes: u64,
    /// How long a request id is retained for deduplication, in milliseconds, measured by the timestamps of
    /// log entries.
    pub request_window_ms: i64,
    /// Whether hard quotas are enforced.
    pub enforce_quota: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            rules_version: 1,
            change_log_bytes: 32 << 20,
            change_value_bytes: 1024,
            request_table_bytes: 32 << 20,
            request_window_ms: 300_000,
            enforce_quota: true,
        }
    }
}

/// One change of a setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Setting {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// Sets the unused [`Settings::rules_version`], if the new value is higher than the current one.
    RulesVersion(u32),
    /// Sets [`Settings::change_log_bytes`].
    ChangeLogBytes(u64),
    /// Sets [`Settings::change_value_bytes`].
    ChangeValueBytes(u32),
    /// Sets [`Settings::request_table_bytes`].
    RequestTableBytes(u64),
    /// Sets [`Settings::request_window_ms`].
    RequestWindowMs(i64),
    /// Sets [`Settings::enforce_quota`].
    EnforceQuota(bool),
}
