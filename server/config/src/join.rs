//! Lists the security settings that a new member must share with this one, for `quorate cluster add`.

use std::ffi::OsStr;

use clap::builder::{BoolishValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command, ValueEnum};

use super::values::Value;
use super::{Config, Settings};

/// The keys that a new member copies if they are set.
const SECURITY_KEYS: [&str; 28] = [
    "cluster_name",
    "admin_access",
    "default_access",
    "client_tls",
    "peer_tls",
    "http_tls",
    "tls_client_auth",
    "tls_certificate",
    "tls_key",
    "tls_client_ca",
    "tls_peer_ca",
    "tls_peer_certificate",
    "tls_peer_key",
    "tls_peer_names",
    "tls_link_cas",
    "tls_crl",
    "tls_min_version",
    "tls_cipher_suites",
    "tls_store_password_file",
    "check_targets",
    "check_tls_certificate",
    "check_tls_ca",
    "check_tls_key",
    "jwt_issuers_file",
    "audit_log",
    "zookeeper_jaas_file",
    "zookeeper_required_auth",
    "zookeeper_commands",
];

/// Whether clients may access a path for which no role has a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DefaultAccess {
    /// ACLs alone decide access. This value does not override a replicated access policy that already denies
    /// access by default.
    Allow,
    /// Only admins have access.
    Deny,
}

/// Parses `join`, which other products follow with an address.
#[derive(Clone)]
pub(super) struct JoinParser;

impl TypedValueParser for JoinParser {
    type Value = bool;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<bool, clap::Error> {
        BoolishValueParser::new().parse_ref(command, argument, value).map_err(|error| {
            let message = "--join takes true or false, not an address: run `quorate cluster add` against \
                           the running cluster, which prints this member's settings\n";
            clap::Error::raw(error.kind(), message)
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue>>> {
        Some(Box::new(["true", "false"].map(PossibleValue::new).into_iter()))
    }
}

impl Settings {
    /// Returns this member's security settings, such as TLS, access control and auditing, as lines of
    /// quorate.toml. Secrets are omitted.
    pub(super) fn security_settings(&self) -> Vec<String> {
        let literals = self.literals();
        let line = |key: &str| {
            let is_own = key.ends_with("_certificate") || key.ends_with("_key") || key == "audit_log";
            let note = if is_own { "  # replace with the new member's own file" } else { "" };
            Some(format!("{key} = {}{note}", literals.get(key)?))
        };
        // Each key with its value, and the value that differs from its default.
        let switches = [
            ("grpc_clients", self.grpc_clients, self.would_bypass_zookeeper_login()),
            ("audit_reads", self.audit_reads, true),
            ("kerberos_remove_host", self.kerberos_remove_host, true),
            ("kerberos_remove_realm", self.kerberos_remove_realm, true),
        ];
        let switches = switches.into_iter().filter(|(_, value, changed)| *value == Some(*changed));
        let switches = switches.map(|(key, _, changed)| format!("{key} = {changed}"));
        SECURITY_KEYS.into_iter().filter_map(line).chain(switches).collect()
    }
}

impl Config {
    /// Returns the security settings that decide who is let in. Of a file, it matters only that there is one.
    pub fn shared_security_settings(&self) -> Vec<String> {
        let shared = |line: &String| match line.split_once(" = ")? {
            (key @ ("audit_log" | "tls_crl" | "zookeeper_jaas_file"), _) => Some(format!("{key} = FILE")),
            ("check_targets" | "zookeeper_required_auth" | "audit_reads", _) | ("grpc_clients", "false") => {
                Some(line.clone())
            }
            _ => None,
        };
        // These are the effective values, so that a member which spells out a default does not differ.
        let modes = [
            format!("admin_access = {}", self.admin_access.literal()),
            format!("client_tls = {}", self.tls.clients.literal()),
            format!("peer_tls = {}", self.tls.members.literal()),
            format!("tls_client_auth = {}", self.tls.client_auth.literal()),
        ];
        self.security_settings.iter().filter_map(shared).chain(modes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_member_keeps_closed_ports_and_the_audit_log() {
        let own = Settings {
            grpc_clients: Some(false),
            check_targets: Some("10.0.0.0/8".into()),
            // Rust and TOML escape a combining accent differently.
            audit_log: Some("se\u{301}curite\u{301}/audit.log".into()),
            audit_reads: Some(true),
            ..Settings::default()
        };
        let new: Settings = toml::from_str(&own.security_settings().join("\n")).expect("valid settings");
        assert_eq!(
            (new.grpc_clients, new.check_targets, new.audit_log, new.audit_reads),
            (own.grpc_clients, own.check_targets, own.audit_log, own.audit_reads)
        );
    }
}
