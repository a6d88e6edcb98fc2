//! `quorated recover`: goes on with what one member has left, when the majority is lost for good.

use std::path::{Path, PathBuf};

use quorate_core::id::MemberId;

use crate::config::{Config, Settings};
use crate::error::ServerError;
use crate::stdout::say;
use quorate_consensus::recover::{Reach, survivor};
use quorate_consensus::restore;
use quorate_runtime::environment::Environment;
use quorate_runtime::logging;

/// Says how far a member's data reaches, and makes a new cluster's first member of it unless this is a dry run.
///
/// # Errors
/// The old directory is in use, damaged or no member's, or the new one is not empty. Then nothing is written.
pub fn run(
    from: &Path,
    is_dry_run: bool,
    json: bool,
    config_path: Option<PathBuf>,
    settings: Settings,
) -> Result<(), ServerError> {
    let settings = match config_path {
        Some(path) => settings.or(Settings::read(&path)?),
        None => settings,
    };
    logging::install(settings.log_json.unwrap_or(false), "warn");
    let old = Settings { member_id: Some(1), data_dir: Some(from.into()), ..Settings::default() };
    let old: Config = old.into_config()?;
    let new = if is_dry_run { None } else { Some(settings.into_config()?) };
    let left = survivor(&old.replica)?;
    let reach = left.reach;
    let made = match &new {
        None => None,
        Some(new) => {
            let restored =
                restore::begin(&new.replica, &Environment::system(), || Ok(left.state), reach.cluster)?;
            Some((new, restored.znodes))
        }
    };
    match json {
        true => say(&format!("{}\n", document(&reach, made))),
        false => say(&in_words(&reach, made)),
    }
    Ok(())
}

fn document(reach: &Reach, made: Option<(&Config, u64)>) -> serde_json::Value {
    let mut document = serde_json::json!({
        "member": reach.member,
        "cluster_id": format!("{:032x}", reach.cluster),
        "term": reach.term,
        "last_log_index": reach.index,
        "unconfirmed": reach.unconfirmed,
        "zxid": reach.zxid.0,
        "time_ms": reach.time.0,
    });
    if let Some((config, znodes)) = made {
        document["data_dir"] = config.replica.data_dir.display().to_string().into();
        document["znodes"] = znodes.into();
    }
    document
}

fn in_words(reach: &Reach, made: Option<(&Config, u64)>) -> String {
    let Reach { member, cluster, term, index, unconfirmed, zxid, time } = reach;
    let time = time.in_utc();
    let mut text = format!(
        "Member {member} of cluster {cluster:032x} reaches to {time} UTC, transaction {zxid} (term {term}, log entry {index}).\n"
    );
    if *unconfirmed > 0 {
        text += &format!(
            "Of its last {unconfirmed} log entries nobody can say whether a client was told that they are done.\n"
        );
    }
    let Some((config, znodes)) = made else {
        return text
            + "Of several members, the highest term counts, then the highest log entry: recover from that one.\n";
    };
    let (MemberId(id), data_dir) = (config.replica.member, config.replica.data_dir.display());
    text += &format!(
        "Recovered {znodes} znodes into {data_dir} for member {id} of a new cluster. What only the lost members had is gone: look at \
         what was written just before {time}.\n\
         Start it: quorated serve --member-id {id} --data-dir {data_dir} …\n\
         Add others, with empty directories: quorate cluster add ID --peer H:P --client H:P, then promote.\n"
    );
    text
}
