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
        for (key, value) in self.clone().values_mut() {
            if let Some(path) = value.as_path_mut() {
                check_literal(key, path)?;
            }
        }
        Ok(())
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
