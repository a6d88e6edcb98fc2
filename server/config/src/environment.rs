//! Finds `QUORATE_*` environment variables that set no key, so that a misspelt one does not go unnoticed.

use std::fmt;

use clap::{Args, Command};

use super::Settings;

const PREFIX: &str = "QUORATE_";
/// Valid `QUORATE_*` environment variables that do not set a configuration key, listed without the prefix.
/// The first two belong to other options of `quorated`. The rest are read or set by the `quorate` CLI.
const OTHERS: &[&str] = &[
    "CONFIG",
    "DEV_LISTEN",
    "AUTH",
    "CLUSTER",
    "CONSISTENCY",
    "ELECTION_PATH",
    "ENDPOINTS",
    "EVENT",
    "EVENT_PATH",
    "EVENT_ZXID",
    "FENCING_TOKEN",
    "GZIP",
    "LOCK_PATH",
    "OUTPUT",
    "TIMEOUT",
    "TLS_CA",
    "TLS_CERT",
    "TLS_SERVER_NAME",
    "ZSTD",
];

/// A `QUORATE_*` variable that sets no key.
#[derive(Debug)]
pub struct UnknownVariable {
    name: String,
    /// The valid variable with the most similar name.
    nearest: String,
}

impl UnknownVariable {
    /// Returns whether the name is so similar to a valid one that it was probably meant to be that.
    pub fn is_misspelt(&self) -> bool {
        let slips_max = ((self.nearest.len() - PREFIX.len()) / 4).min(3);
        strsim::levenshtein(&self.name, &self.nearest) <= slips_max
    }
}

impl fmt::Display for UnknownVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown environment variable {}; the most similar one is {}", self.name, self.nearest)
    }
}

/// Returns the unknown `QUORATE_*` variables among `names`.
pub fn unknown_variables(names: impl Iterator<Item = String>) -> Vec<UnknownVariable> {
    let command = Settings::augment_args(Command::new("quorated"));
    let known: Vec<&str> = command.get_arguments().filter_map(|key| key.get_env()?.to_str()).collect();
    let is_unknown = |name: &String| {
        !known.contains(&name.as_str()) && name.strip_prefix(PREFIX).is_some_and(|rest| !is_for_others(rest))
    };
    let with_nearest = |name: String| {
        let nearest =
            known.iter().min_by_key(|known| strsim::levenshtein(known, &name)).expect("there are keys");
        UnknownVariable { nearest: (*nearest).into(), name }
    };
    names.filter(is_unknown).map(with_nearest).collect()
}

/// Returns whether the variable `QUORATE_<name>` has a known use other than setting a configuration key. Some
/// belong to the CLI. Others, such as `QUORATE_PORT` and `QUORATE_SERVICE_HOST`, are set by Kubernetes for a
/// Service named `quorate`.
fn is_for_others(name: &str) -> bool {
    OTHERS.contains(&name) || name.split('_').any(|word| matches!(word, "PORT" | "SERVICE"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_misspelt_variable_is_reported() {
        let names = "PATH QUORATE_DATA_DIR QUORATE_ENDPOINTS QUORATE_PORT_7400_TCP QUORATE_SERVICE_HOST QUORATE_ADMIN_ACESS";
        let warnings = unknown_variables(names.split(' ').map(String::from));
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].to_string().ends_with("ACESS; the most similar one is QUORATE_ADMIN_ACCESS"));
        assert!(warnings[0].is_misspelt());
        assert!(!unknown_variables(["QUORATE_BIN".into()].into_iter())[0].is_misspelt());
    }
}
