//! `quorated recover`: creates a new cluster from one surviving member's data after quorum is permanently
//! lost.

use std::path::{Path, PathBuf};

use quorate_config::{Config, check_literal};
use quorate_consensus::snapshots::recover::{LogEnd, survivor};
use quorate_consensus::snapshots::restore::{self, Target};
use quorate_core::id::MemberId;
use quorate_in_place::recorded;
use quorate_runtime::environment::Environment;
use quorate_runtime::logging;

use crate::error::ServerError;
use crate::restore::Options;
use crate::stdout::print_output;

/// Prints the last log position in the data directory `from`. Unless this is a dry run, also creates the data
/// directory of a new cluster's first member from it.
///
/// # Errors
/// Fails if the old directory is in use, corrupt or not a member's data directory, or if the new directory is
/// not empty. The old directory is never written to.
pub fn run(from: &Path, is_dry_run: bool, options: Options) -> Result<(), ServerError> {
    let Options { json, config, zoo_cfg, settings } = options;
    let settings = recorded::for_restore(*settings, config.as_deref(), zoo_cfg.as_deref(), Some(from))?;
    logging::install(settings.log_json.unwrap_or(false), "warn");
    check_literal("--from", from)?;
    let new = if is_dry_run { None } else { Some(recorded::into_config(settings)?) };
    new.iter().try_for_each(|new| restore::check_target(&new.replica, from))?;
    // The new directory is created only once there is data for it.
    let spare_scratch = new.as_ref().and_then(|new| existing_ancestor(&new.replica.data_dir));
    let left = survivor(from, spare_scratch)?;
    let log_end = left.log_end;
    let made = match &new {
        None => None,
        Some(new) => {
            let target = Target::open(&new.replica, from)?;
            restore::warn_of_losses();
            Some((new, target.write(&Environment::system(), left.state, log_end.cluster)?.znodes))
        }
    };
    match json {
        true => print_output(&format!("{}\n", document(&log_end, made))),
        false => print_output(&to_text(&log_end, made)),
    }
}

fn existing_ancestor(path: &Path) -> Option<PathBuf> {
    std::path::absolute(path).ok()?.ancestors().find(|ancestor| ancestor.is_dir()).map(PathBuf::from)
}

fn document(log_end: &LogEnd, made: Option<(&Config, u64)>) -> serde_json::Value {
    let mut document = serde_json::json!({
        "member": log_end.member,
        "cluster_id": format!("{:032x}", log_end.cluster),
        "term": log_end.term,
        "last_log_index": log_end.index,
        "unconfirmed": log_end.unconfirmed,
        "damaged": log_end.is_damaged,
        "zxid": log_end.zxid.0,
        "time_ms": log_end.time.0,
    });
    if let Some((config, znodes)) = made {
        document["data_dir"] = config.replica.data_dir.display().to_string().into();
        document["znodes"] = znodes.into();
    }
    document
}

fn to_text(log_end: &LogEnd, made: Option<(&Config, u64)>) -> String {
    let LogEnd { member, cluster, term, index, unconfirmed, zxid, time, is_damaged, may_lack_writes } =
        log_end;
    let time = time.in_utc();
    let mut text = format!(
        "Member {member} of cluster {cluster:032x} has data up to {time} UTC, transaction {zxid} (term {term}, log entry {index}).\n"
    );
    if *may_lack_writes {
        text += "Its directory was damaged, so it may lack writes that it has acknowledged; `quorated verify` has the details.\n";
    } else if *is_damaged {
        text += "Its log was damaged, but only in parts that the data does not need.\n";
    }
    if *unconfirmed > 0 {
        text += &format!(
            "Its last {unconfirmed} log entries may or may not have been acknowledged to clients.\n"
        );
    }
    let Some((config, znodes)) = made else {
        return text
            + "If several members survive, recover from the one with the highest term, then the highest log entry.\n";
    };
    let (MemberId(id), data_dir) = (config.replica.member, config.replica.data_dir.display());
    text += &format!(
        "Recovered {znodes} znodes into {data_dir} for member {id} of a new cluster. Writes that only the lost members had are gone: check \
         what was written just before {time}.\n"
    );
    text + &crate::restore::next_steps(config)
}
