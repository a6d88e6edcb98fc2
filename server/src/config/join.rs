//! Lists the security settings that a new member must share with this one, for `quorate cluster add`.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{BoolishValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command, ValueEnum};

use super::Config;
use super::Settings;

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
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let settings = [
            ("cluster_name", self.cluster_name.clone()),
            ("admin_access", name(self.admin_access)),
            ("default_access", name(self.default_access)),
            ("client_tls", name(self.client_tls)),
            ("peer_tls", name(self.peer_tls)),
            ("http_tls", name(self.http_tls)),
            ("tls_client_auth", name(self.tls_client_auth)),
            ("tls_certificate", path(&self.tls_certificate)),
            ("tls_key", path(&self.tls_key)),
            ("tls_client_ca", path(&self.tls_client_ca)),
            ("tls_peer_ca", path(&self.tls_peer_ca)),
            ("tls_peer_certificate", path(&self.tls_peer_certificate)),
            ("tls_peer_key", path(&self.tls_peer_key)),
            ("tls_peer_names", self.tls_peer_names.clone()),
            ("tls_link_cas", path(&self.tls_link_cas)),
            ("tls_crl", path(&self.tls_crl)),
            ("tls_min_version", name(self.tls_min_version)),
            ("tls_cipher_suites", self.tls_cipher_suites.clone()),
            ("tls_store_password_file", path(&self.tls_store_password_file)),
            ("check_targets", self.check_targets.clone()),
            ("check_tls_certificate", path(&self.check_tls_certificate)),
            ("check_tls_ca", path(&self.check_tls_ca)),
            ("check_tls_key", path(&self.check_tls_key)),
            ("jwt_issuers_file", path(&self.jwt_issuers_file)),
            ("audit_log", path(&self.audit_log)),
            ("zookeeper_jaas_file", path(&self.zookeeper_jaas_file)),
            ("zookeeper_required_auth", self.zookeeper_required_auth.clone()),
            ("zookeeper_commands", self.zookeeper_commands.clone()),
        ];
        let line = |(key, value): (&str, Option<String>)| {
            let is_own = key.ends_with("_certificate") || key.ends_with("_key") || key == "audit_log";
            let note = if is_own { "  # replace with the new member's own file" } else { "" };
            Some(format!("{key} = {:?}{note}", value?))
        };
        // Each key with its value, and the value that differs from its default.
        let switches = [
            ("grpc_clients", self.grpc_clients, false),
            ("audit_reads", self.audit_reads, true),
            ("kerberos_remove_host", self.kerberos_remove_host, true),
            ("kerberos_remove_realm", self.kerberos_remove_realm, true),
        ];
        let switches = switches.into_iter().filter(|(_, value, changed)| *value == Some(*changed));
        let switches = switches.map(|(key, _, changed)| format!("{key} = {changed}"));
        settings.into_iter().filter_map(line).chain(switches).collect()
    }
}

impl Config {
    /// Returns the security settings that decide who is let in. Of a file, it matters only that there is one.
    pub(crate) fn shared_security_settings(&self) -> Vec<String> {
        let shared = |line: &String| match line.split_once(" = ")? {
            (key @ ("audit_log" | "tls_crl" | "zookeeper_jaas_file"), _) => Some(format!("{key} = FILE")),
            ("admin_access" | "client_tls" | "peer_tls" | "tls_client_auth" | "check_targets", _) => {
                Some(line.clone())
            }
            ("zookeeper_required_auth" | "grpc_clients" | "audit_reads", _) => Some(line.clone()),
            _ => None,
        };
        self.security_settings.iter().filter_map(shared).collect()
    }
}

fn name(value: Option<impl ValueEnum>) -> Option<String> {
    Some(value?.to_possible_value()?.get_name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_member_keeps_closed_ports_and_the_audit_log() {
        let own = Settings {
            grpc_clients: Some(false),
            check_targets: Some("10.0.0.0/8".into()),
            audit_log: Some("audit.log".into()),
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
