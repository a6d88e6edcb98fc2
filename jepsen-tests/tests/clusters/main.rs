//! Tests of clusters of real processes under faults, load and operator actions.
//!
//! All these tests share one binary, because each additional binary would link the generic code again.

mod alarms;
mod backup;
mod backup_full_disk;
mod backup_ownership;
mod bad_input;
mod client_failover;
mod close;
mod command_line;
mod crash_recovery;
mod data_safety;
mod dead_member;
mod encryption;
mod failover;
mod faults;
mod fencing;
mod guard;
mod health;
mod health_checks;
mod import;
mod lagging_member;
mod link_access;
mod linked;
mod links;
mod long_faults;
mod lost_disk;
mod many_services;
mod observers;
mod operator_mistakes;
mod outage_timers;
mod quotas;
mod reconcile;
mod registry;
mod registry_bad_input;
mod relay;
mod rolling_upgrade;
mod run;
mod session_move;
mod stale_member;
mod stalled_disk;
mod stalled_links;
mod stalled_member;
mod subtree_restore;
mod traffic_agreement;
mod without_quorum;
