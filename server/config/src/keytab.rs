//! Makes the system's Kerberos library use the keytab that the JAAS file names.
//!
//! The library's Rust binding takes the keytab's path only from the environment variable `KRB5_KTNAME`, and a
//! running process cannot change its environment safely. So the process re-executes itself at startup with
//! that variable set.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::{ConfigError, Settings};

const VARIABLE: &str = "KRB5_KTNAME";

/// If the JAAS file configures Kerberos, checks that the keytab has the keys of this server's service
/// principal. First re-executes the process if `KRB5_KTNAME` does not yet point to the configured keytab.
///
/// # Errors
/// Fails if the JAAS file is invalid, the process cannot be re-executed, or the keys cannot be loaded.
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
