//! Rejects paths that only a shell would expand, such as `~/data` and `$HOME/data`.
//!
//! They are not expanded here, because the result would depend on the user that starts the member: `sudo
//! quorated restore` and the service would use different directories.

use std::path::Path;

use super::error::invalid;
use super::{ConfigError, Settings};

impl Settings {
    /// Checks every key whose value is a path.
    pub(super) fn check_paths(&self) -> Result<(), ConfigError> {
        let paths = [
            ("data_dir", &self.data_dir),
            ("initial_admin_password_file", &self.initial_admin_password_file),
            ("jwt_issuers_file", &self.jwt_issuers_file),
            ("audit_log", &self.audit_log),
            ("tls_certificate", &self.tls_certificate),
            ("tls_key", &self.tls_key),
            ("tls_client_ca", &self.tls_client_ca),
            ("zookeeper_jaas_file", &self.zookeeper_jaas_file),
            ("tls_peer_ca", &self.tls_peer_ca),
            ("tls_peer_certificate", &self.tls_peer_certificate),
            ("tls_peer_key", &self.tls_peer_key),
            ("tls_link_cas", &self.tls_link_cas),
            ("tls_crl", &self.tls_crl),
            ("check_tls_certificate", &self.check_tls_certificate),
            ("check_tls_ca", &self.check_tls_ca),
            ("check_tls_key", &self.check_tls_key),
            ("tls_store_password_file", &self.tls_store_password_file),
        ];
        paths
            .into_iter()
            .try_for_each(|(key, path)| path.as_deref().map_or(Ok(()), |path| check_literal(key, path)))
    }
}

/// Checks that `path`, the value of the setting `key`, does not rely on shell expansion, as `~/data` does.
///
/// If the unexpanded path exists on disk, it is accepted with a warning. An earlier release may have created
/// that path and stored a member's data there.
///
/// # Errors
/// Fails if the path is empty. Also fails if the path does not exist, and starts with `~` or has a component
/// that starts with `$`.
pub fn check_literal(key: &'static str, path: &Path) -> Result<(), ConfigError> {
    let text = path.to_string_lossy();
    let unexpanded = match text.split('/').find(|part| part.starts_with('$')) {
        _ if text.is_empty() => return Err(invalid(key, "is empty; set it to a path")),
        _ if text.starts_with('~') => "~",
        Some(variable) => variable,
        None => return Ok(()),
    };
    match path.canonicalize() {
        Ok(literal) => {
            tracing::warn!(
                "{key}: {unexpanded} is not expanded in paths; using the literal path {}, which already \
                 exists",
                literal.display()
            );
            Ok(())
        }
        Err(_) => {
            Err(invalid(key, format!("{unexpanded} in {text:?} is not expanded; write the absolute path")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_syntax_in_a_path_is_rejected_with_its_key() {
        for (file, expected) in [
            ("data_dir = '~/data'", "data_dir: ~ in \"~/data\" is not expanded"),
            ("data_dir = '~ann/data'", "data_dir: ~ in"),
            ("data_dir = '/srv/${USER}/data'", "data_dir: ${USER} in"),
            ("data_dir = ''", "data_dir: is empty"),
            ("data_dir = 'd'\naudit_log = '$HOME/audit.log'", "audit_log: $HOME in"),
            ("data_dir = 'd'\ntls_key = '~/key.pem'", "tls_key: ~ in"),
        ] {
            let settings: Settings = toml::from_str(&format!("member_id = 1\n{file}")).expect(file);
            let error = settings.into_config().expect_err(file).to_string();
            assert!(error.starts_with(expected), "{error}");
        }
        check_literal("data_dir", Path::new("/srv/data~old/a$b")).expect("these characters are literal");
    }

    #[test]
    fn an_existing_directory_with_such_a_name_stays_in_use() {
        let directory = tempfile::tempdir().expect("a directory");
        let literal = directory.path().join("$HOME/data");
        std::fs::create_dir_all(&literal).expect("created");
        check_literal("data_dir", &literal).expect("it may hold a member's data");
    }
}
