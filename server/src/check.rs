//! `quorated check`: validates a configuration as a start would, without serving a port or writing a file.
//!
//! Validation stops at the first error. To report all of them with their sources, each value is parsed on its
//! own, and the validation is repeated without the values that it has rejected.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use quorate_config::{
    Acceptors, Config, ConfigError, Settings, check_addresses, invalid, unknown_variables, zoo_cfg_table,
};
use quorate_consensus::bootstrap;
use quorate_in_place as in_place;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::data_dir::LOCK;
use quorate_transport::security::files::TlsError;
use rustix::fs::{Access, access};

use crate::error::ServerError;
use crate::stdout::print_output;

/// The flags and variables of [`Settings`], with their values not yet parsed.
pub struct Unparsed(ArgMatches);

impl Args for Unparsed {
    fn augment_args(command: Command) -> Command {
        command.args(keys().get_arguments().map(|key| key.clone().value_parser(clap::value_parser!(String))))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Unparsed::augment_args(command)
    }
}

impl FromArgMatches for Unparsed {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Unparsed, clap::Error> {
        Ok(Unparsed(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = matches.clone();
        Ok(())
    }
}

/// Keys whose default can be invalid, each with a key whose value can make it so.
const BOUNDS: [(&str, &str); 4] = [
    ("request_bytes", "znode_bytes"),
    ("session_timeout_min_ms", "session_timeout_max_ms"),
    ("election_min_ms", "heartbeat_ms"),
    ("election_min_ms", "election_max_ms"),
];

/// One configured value.
struct Value {
    key: String,
    text: String,
    source: String,
    is_in_file: bool,
    /// Settings with only this value, or why it is malformed, as `KEY: REASON`.
    parsed: Result<Settings, String>,
}

/// Checks the configuration, and prints each bad value with its source.
///
/// # Errors
/// The configuration is invalid.
pub fn run(file: Option<&Path>, zoo_cfg: Option<&Path>, given: &Unparsed) -> Result<(), ServerError> {
    quorate_runtime::logging::install(false, "warn");
    let mut values = given.values();
    values.extend(file.map(read).transpose()?.into_iter().flatten());
    let (mut problems, mut rejected) = (Vec::new(), Vec::new());
    for Value { key, source, parsed, .. } in &values {
        if let Err(reason) = parsed {
            problems.push(format!("{source}: {reason}"));
            rejected.push(key.as_str());
        }
    }
    let mut warnings = Vec::new();
    loop {
        // The TLS keys depend on each other, so leaving out only one would cause further errors.
        let is_left_out =
            |key: &str| rejected.iter().any(|bad| *bad == key || bad.contains("tls") && key.contains("tls"));
        let remaining: Vec<&Value> = values.iter().filter(|value| !is_left_out(&value.key)).collect();
        let Err(error) = validate(&remaining, &rejected, zoo_cfg, &mut warnings) else { break };
        let message = error.to_string();
        let Some(value) = blame(&remaining, &error) else {
            let source = zoo_cfg.or(file.filter(|_| matches!(error, ServerError::Migration(_))));
            let source = source.map_or("not set".into(), Path::to_string_lossy);
            problems.push(format!("{source}: {message}"));
            break;
        };
        problems.push(format!("{}: {message}", value.source));
        rejected.push(&value.key);
    }
    for unknown in unknown_variables(std::env::vars_os().filter_map(|(name, _)| name.into_string().ok())) {
        match unknown.is_misspelt() {
            true => problems.push(unknown.to_string()),
            false => warnings.push(format!("ignoring the {unknown}")),
        }
    }
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    if !problems.is_empty() {
        return Err(ConfigError::Check(problems).into());
    }
    print_output("The configuration is valid.\n")
}

fn keys() -> Command {
    Settings::augment_args(Command::new("quorated"))
}

impl Unparsed {
    fn values(&self) -> Vec<Value> {
        let parser = keys().mut_args(|key| key.env(None));
        let value = |argument: &clap::Arg| {
            let (key, flag) = (argument.get_id().as_str(), argument.get_long()?);
            let text = self.0.get_one::<String>(key)?.clone();
            let source = match self.0.value_source(key)? {
                ValueSource::EnvVariable => format!("variable {}", argument.get_env()?.display()),
                _ => format!("flag --{flag}"),
            };
            let matches = parser.clone().try_get_matches_from(["quorated", &format!("--{flag}={text}")]);
            let parsed = matches.and_then(|matches| Settings::from_arg_matches(&matches)).map_err(|error| {
                let message = error.to_string();
                let summary = message.trim_start_matches("error: ").split("\n\n").next();
                format!("{key}: {}", summary.unwrap_or_default().replace("\n ", ""))
            });
            Some(Value { key: key.into(), text, source, is_in_file: false, parsed })
        };
        keys().get_arguments().filter_map(value).collect()
    }
}

fn read(path: &Path) -> Result<Vec<Value>, ConfigError> {
    let (table, text) = Settings::read_as::<BTreeMap<toml::Spanned<String>, toml::Value>>(path)?;
    let known = keys();
    let values = table.into_iter().map(|(key, value)| {
        let source =
            format!("{}, line {}", path.display(), text[..key.span().start].matches('\n').count() + 1);
        let (key, text) = (key.into_inner(), value.as_str().unwrap_or_default().to_owned());
        let names = known.get_arguments().map(|known| known.get_id().as_str());
        let parsed = match names.min_by_key(|name| strsim::levenshtein(name, &key)) {
            Some(nearest) if nearest != key && key != zoo_cfg_table::NAME => {
                Err(format!("{key}: unknown key; the most similar one is {nearest}"))
            }
            _ => Settings::from_keys(toml::Table::from_iter([(key.clone(), value)])),
        };
        Value { key, text, source, is_in_file: true, parsed }
    });
    Ok(values.collect())
}

/// Returns the value that an error is about. Flags and variables come first in `values`, as they override the file.
fn blame<'a>(values: &[&'a Value], error: &ServerError) -> Option<&'a Value> {
    let of_key = |key: &str| values.iter().copied().find(|value| value.key == key);
    match error {
        ServerError::Config(ConfigError::Invalid { key, .. }) => {
            let mut bounds = BOUNDS.iter().filter(|(bounded, _)| bounded == key);
            of_key(key).or_else(|| bounds.find_map(|(_, bound)| of_key(bound)))
        }
        ServerError::Config(ConfigError::Unreadable { path, .. } | ConfigError::Malformed { path, .. })
        | ServerError::Tls(TlsError::File { path, .. } | TlsError::Mismatch { key: path, .. }) => {
            values.iter().copied().find(|value| Path::new(&value.text) == path)
        }
        ServerError::Tls(TlsError::NoAuthority(_)) => of_key("tls_client_auth"),
        _ => None,
    }
}

fn validate(
    values: &[&Value],
    rejected: &[&str],
    zoo_cfg: Option<&Path>,
    warnings: &mut Vec<String>,
) -> Result<(), ServerError> {
    let [given, file] = [false, true].map(|is_in_file| {
        let layer = values.iter().filter(|value| value.is_in_file == is_in_file);
        layer.filter_map(|value| value.parsed.clone().ok()).fold(Settings::default(), Settings::or)
    });
    let mut settings;
    (settings, *warnings) = in_place::complete_settings(given, file, zoo_cfg)?;
    // Stand in for required values that are already reported.
    let lacks_id = rejected.contains(&"member_id") || rejected.contains(&"peers");
    if lacks_id {
        (settings.member_id, settings.join, settings.peers) = (Some(1), Some(true), None);
    }
    let nowhere = PathBuf::from("/nonexistent");
    if lacks_id || rejected.contains(&"data_dir") {
        settings.data_dir = Some(nowhere.clone());
    }
    let mut config = in_place::recorded::into_config(settings)?;
    check_addresses(&config, warnings)?;
    warnings.extend(config.restrictive_defaults());
    // A rejected value is left out, and may have been the missing choice.
    if rejected.iter().all(|key| !key.contains("tls") && *key != "zookeeper_required_auth") {
        config.check_exposure()?;
    }
    if config.replica.data_dir != nowhere {
        in_place::admit_start(&config)?;
        check_writable(&config.replica.data_dir, warnings)?;
        check_bootstrap(&config, warnings)?;
    }
    bootstrap::check_directory(&config.replica).map_err(|error| invalid("data_dir", error.to_string()))?;
    let absolute = std::path::absolute(&config.replica.data_dir).unwrap_or_default();
    if let Some(disk) = absolute.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())
        && config.replica.disk_reserve_bytes > disk.f_blocks.saturating_mul(disk.f_frsize)
    {
        warnings.push("disk_reserve_mb exceeds the size of the disk, so writes would be rejected".into());
    }
    if let Some((path, _)) = &config.audit_log
        && (path.is_dir() || !Path::new(".").join(path).parent().is_some_and(Path::is_dir))
    {
        return Err(invalid("audit_log", "must be a file in an existing directory").into());
    }
    // Loading the certificates would otherwise update a running member's record of revocations.
    config.replica.data_dir = nowhere;
    Acceptors::new(&config, &Metrics::new(), &Environment::system())?;
    Ok(())
}

/// Checks that this user can write to the data directory. One that cannot be created is only a warning, because a
/// package or systemd may create it before the start.
fn check_writable(directory: &Path, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
    let absolute = std::path::absolute(directory).unwrap_or_default();
    let Some(existing) = absolute.ancestors().find(|path| path.exists()) else { return Ok(()) };
    let denial = |path: &Path| {
        let error = std::io::Error::from(access(path, Access::WRITE_OK).err()?);
        matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
            .then(|| format!("cannot write to {}: {error}", path.display()))
    };
    if existing != absolute {
        warnings.extend(denial(existing).map(|reason| format!("data_dir: must be created first; {reason}")));
    } else if let Some(reason) = denial(existing).or_else(|| denial(&existing.join(LOCK))) {
        return Err(invalid("data_dir", format!("{reason}; run the check as the member's user")));
    }
    Ok(())
}

/// Checks the settings that only a bootstrap depends on. They are warnings for a member that may not bootstrap.
fn check_bootstrap(config: &Config, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
    config.check_admin_password()?;
    warnings.extend(config.require_admin_password().err().map(|error| error.to_string()));
    let mut ids = BTreeMap::new();
    for (id, member) in &config.replica.initial_members {
        let Some(other) = ids.insert(&member.peer, id) else { continue };
        let reason = format!("members {other} and {id} have the same peer address {}", member.peer);
        let error = invalid("initial_cluster", reason);
        if config.will_bootstrap() {
            return Err(error);
        }
        warnings.push(error.to_string());
    }
    Ok(())
}
