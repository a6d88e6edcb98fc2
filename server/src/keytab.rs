//! Points the system's Kerberos library at the keytab of the JAAS file.
//!
//! The library's Rust binding takes the keytab only from the environment, which a running process cannot change
//! safely. So the process replaces itself with a copy that has the variable, before it has started anything.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::config::{ConfigError, Settings};

const VARIABLE: &str = "KRB5_KTNAME";

/// Selects the keytab if Kerberos is configured, and checks that it has the service's keys.
///
/// # Errors
/// The JAAS file is invalid, or the keys cannot be loaded.
pub fn select(settings: &Settings) -> Result<(), ConfigError> {
    let failed = |reason: String| ConfigError::Invalid { key: "zookeeper_jaas_file", reason };
    let sasl = settings.sasl()?;
    if let Some(keytab) = sasl.kerberos.as_ref().and_then(|kerberos| kerberos.keytab.as_deref())
        && std::env::var(VARIABLE).ok().as_deref() != Some(keytab)
    {
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        let program = std::env::current_exe().unwrap_or_else(|_| name.clone().into());
        let error = Command::new(program).arg0(name).args(arguments).env(VARIABLE, keytab).exec();
        return Err(failed(format!(
            "cannot select the keytab: re-executing quorated failed ({error}); set the environment variable \
             {VARIABLE}={keytab}"
        )));
    }
    sasl.check_keytab().map_err(failed)
}
