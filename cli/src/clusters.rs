//! Named clusters: `quorate --cluster prod` reads the endpoints and certificates from a configuration file,
//! which saves typing and avoids mixing up clusters.
//!
//! ```toml
//! current = "test"
//!
//! [clusters.prod]
//! endpoints = ["quorate-1:7400", "quorate-2:7400", "quorate-3:7400"]
//! tls_ca = "prod/ca.pem"
//! tls_cert = "prod/ann.pem"
//! tls_key = "prod/ann-key.pem"
//! ```
//! Command-line options override the file. So do environment variables, unless `--cluster` names the cluster: an
//! explicit flag wins over the environment. Two variables that name different clusters are an error.

use std::path::{Path, PathBuf};

use clap::ArgMatches;
use clap::parser::ValueSource;
use quorate::Credential;
use quorate::named_cluster::NamedCluster;

use crate::arguments::GlobalArguments;
use crate::failure::{Failure, Outcome};
use crate::home::expand_home;
use crate::values::AuthArgument;

/// Repeats `QUORATE_CLUSTER` if a parent command has set that only as a default, or else the endpoints that the parent
/// uses with that cluster.
const INHERITED: &str = "QUORATE_INHERITED_CLUSTER";

/// Fills in unset global options from the cluster selected by `--cluster` or by `current` in the file.
pub fn apply_config_file(global: &mut GlobalArguments, given: &ArgMatches) -> Outcome {
    select_cluster(global, given)?;
    if is_flag(given, "tls_key") && global.tls.tls_cert.is_none() {
        return Err(Failure::usage("--tls-key needs --tls-cert"));
    }
    Ok(())
}

fn select_cluster(global: &mut GlobalArguments, given: &ArgMatches) -> Outcome {
    // A child that gives its own endpoints must not use the parent's TLS files there.
    if is_given(given, "endpoints") && !is_flag(given, "named_cluster") {
        global.cluster.take_if(|name| std::env::var(INHERITED).is_ok_and(|inherited| inherited == *name));
    }
    global.is_cluster_chosen = is_flag(given, "named_cluster") || is_flag(given, "endpoints");
    if is_flag(given, "gzip") && !is_flag(given, "zstd") {
        global.zstd = false;
    }
    // If endpoints were given explicitly, ignore the file's default cluster (`current`). A cluster named with
    // `--cluster` is always looked up in the file.
    if global.cluster.is_none() && is_given(given, "endpoints") {
        return Ok(());
    }
    let named =
        NamedCluster::load(global.cluster.as_deref()).map_err(|error| Failure::usage(error.to_string()))?;
    let Some((cluster, directory)) = named else { return Ok(()) };
    if let Some(name) = &global.cluster
        && overrides(given, "endpoints")
        && !is_flag(given, "endpoints")
        && global.endpoints != cluster.endpoints
        && !std::env::var(INHERITED).is_ok_and(|inherited| inherited == global.endpoints.join(","))
    {
        return Err(Failure::usage(format!(
            "QUORATE_ENDPOINTS differs from the endpoints of QUORATE_CLUSTER={name}"
        ))
        .with_hint(format!("unset one of them, or pass --cluster {name}")));
    }
    // Other endpoints may be another cluster's, which must not get this credential.
    let auth_file =
        cluster.auth_file.as_ref().filter(|_| !overrides(given, "auth") && !overrides(given, "endpoints"));
    let auth_file = auth_file.map(|path| expand_home(path).map(|path| directory.join(path))).transpose()?;
    if let Some(path) = &auth_file {
        let credential = Credential::from_file(path)?;
        global.auth = vec![AuthArgument(credential)];
    }
    fill(global, cluster, &directory, given)?;
    global.child_environment = child_environment(global, given, auth_file);
    // Other endpoints may be another cluster's, so the shell's prompt must not show this name.
    global.cluster.take_if(|_| overrides(given, "endpoints"));
    Ok(())
}

/// Returns the environment variables that make a child command use the cluster named by `--cluster`. Without
/// them, the command of `quorate --cluster prod lock` would use `QUORATE_ENDPOINTS` or the file's `current`, and could
/// write to a different cluster from the one that holds the lock.
fn child_environment(
    global: &GlobalArguments,
    given: &ArgMatches,
    auth_file: Option<PathBuf>,
) -> Vec<(&'static str, String)> {
    let is_exported = |name: &str| given.value_source(name) == Some(ValueSource::EnvVariable);
    let Some(name) = &global.cluster else { return Vec::new() };
    if !is_flag(given, "named_cluster") {
        return Vec::new();
    }
    let tls = &global.tls;
    let text = |path: &PathBuf| path.display().to_string();
    let replacements = [
        ("endpoints", "QUORATE_ENDPOINTS", Some(global.endpoints.join(","))),
        ("tls_ca", "QUORATE_TLS_CA", tls.tls_ca.as_ref().map(text)),
        ("tls_cert", "QUORATE_TLS_CERT", tls.tls_cert.as_ref().map(text)),
        // The key changes together with its certificate.
        ("tls_cert", "QUORATE_TLS_KEY", tls.tls_key.as_ref().or(tls.tls_cert.as_ref()).map(text)),
        ("tls_server_name", "QUORATE_TLS_SERVER_NAME", tls.tls_server_name.clone()),
    ];
    // The name lets a nested `quorate` read the settings that are not exported from the file.
    let mut environment = vec![("QUORATE_CLUSTER", name.clone())];
    let passes_endpoints = is_given(given, "endpoints");
    environment.push((INHERITED, if passes_endpoints { global.endpoints.join(",") } else { name.clone() }));
    // With either variable, a nested `quorate` would not take the credential from the file.
    let auth_file = auth_file.filter(|_| is_exported("endpoints") || is_exported("auth"));
    environment.extend(auth_file.map(|path| ("QUORATE_AUTH", format!("@{}", path.display()))));
    for (option, variable, value) in replacements {
        if is_exported(option) || option == "endpoints" && passes_endpoints {
            environment.extend(value.map(|value| (variable, value)));
        }
    }
    environment
}

/// Returns whether the option `name` takes precedence over the file.
fn overrides(given: &ArgMatches, name: &str) -> bool {
    if is_flag(given, "named_cluster") { is_flag(given, name) } else { is_given(given, name) }
}

fn is_flag(given: &ArgMatches, name: &str) -> bool {
    given.value_source(name) == Some(ValueSource::CommandLine)
}

fn is_given(given: &ArgMatches, name: &str) -> bool {
    matches!(given.value_source(name), Some(ValueSource::CommandLine | ValueSource::EnvVariable))
}

fn fill(
    global: &mut GlobalArguments,
    cluster: NamedCluster,
    directory: &Path,
    given: &ArgMatches,
) -> Outcome {
    global.cluster = Some(cluster.name);
    if !overrides(given, "endpoints") {
        global.endpoints = cluster.endpoints;
    }
    if !global.gzip && !global.zstd {
        (global.gzip, global.zstd) = (cluster.gzip, cluster.zstd);
    }
    let tls = &mut global.tls;
    let file = |path: PathBuf| expand_home(&path).map(|path| directory.join(path));
    if let Some(ca) = cluster.tls_ca.filter(|_| !overrides(given, "tls_ca")) {
        tls.tls_ca = Some(file(ca)?);
    }
    // Use the file's private key only together with the file's certificate. That key would not match a
    // certificate given on the command line.
    if let Some(certificate) = cluster.tls_cert.filter(|_| !overrides(given, "tls_cert")) {
        tls.tls_cert = Some(file(certificate)?);
        if !is_flag(given, "tls_key") {
            tls.tls_key = cluster.tls_key.map(file).transpose()?;
        }
    }
    if let Some(name) = cluster.tls_server_name.filter(|_| !overrides(given, "tls_server_name")) {
        tls.tls_server_name = Some(name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};

    use super::*;
    use crate::command_line::Arguments;

    const FILE: &str = "current = \"test\"\n[clusters.test]\nendpoints = [\"t:1\"]\n\
                        [clusters.prod]\nendpoints = [\"p:1\", \"p:2\"]\ntls_ca = \"ca.pem\"\ntls_cert = \"/a/own.pem\"\n";

    fn completed(line: &str) -> GlobalArguments {
        // Ignore the environment of the test process.
        let command = Arguments::command().mut_args(|argument| argument.env(None::<&str>));
        let given = command.try_get_matches_from(line.split(' ')).expect("parses");
        let mut global = Arguments::from_arg_matches(&given).expect("complete").global;
        let cluster = NamedCluster::find(FILE, global.cluster.as_deref())
            .expect("the file is valid")
            .expect("a cluster");
        fill(&mut global, cluster, Path::new("/c"), &given).expect("the paths are valid");
        global
    }

    #[test]
    fn the_command_line_wins_over_the_file() {
        let global = completed("quorate --cluster prod get /a");
        assert_eq!(global.endpoints, ["p:1", "p:2"]);
        assert_eq!(global.tls.tls_ca, Some("/c/ca.pem".into()));
        assert_eq!((global.tls.tls_cert, global.tls.tls_key), (Some("/a/own.pem".into()), None));
        let global = completed("quorate --cluster prod --endpoints p:3 --tls-ca mine.pem get /a");
        assert_eq!((global.endpoints, global.tls.tls_ca), (vec!["p:3".to_owned()], Some("mine.pem".into())));
        assert_eq!(completed("quorate get /a").endpoints, ["t:1"], "`current` is the default");
        assert_eq!(completed("quorate shell").cluster.as_deref(), Some("test"), "the prompt shows its name");
        let global = completed("quorate service register a b --port 1 --cluster prod");
        assert_eq!(global.endpoints, ["t:1"], "this --cluster belongs to `service register`");
    }

    #[test]
    fn a_child_command_receives_the_settings_that_replaced_exported_ones() {
        // Read the options from a variable that is always set, because a test cannot safely set one.
        let mut command = Arguments::command().mut_args(|argument| argument.env(None::<&str>));
        for option in ["endpoints", "tls_cert"] {
            command = command.mut_arg(option, |argument| argument.env("PATH"));
        }
        let given = command.try_get_matches_from("quorate --cluster prod get /a".split(' ')).expect("parses");
        let expected = [
            ("QUORATE_CLUSTER", "prod"),
            (INHERITED, "p:1,p:2"),
            ("QUORATE_ENDPOINTS", "p:1,p:2"),
            ("QUORATE_TLS_CERT", "/a/own.pem"),
            ("QUORATE_TLS_KEY", "/a/own.pem"),
        ];
        assert_eq!(
            child_environment(&completed("quorate --cluster prod get /a"), &given, None),
            expected.map(|(variable, value)| (variable, value.to_owned()))
        );
    }

    #[test]
    fn config_file_errors_name_the_problem() {
        let error = |text: &str, name| NamedCluster::find(text, name).expect_err(text).to_string();
        assert!(error(FILE, Some("prdo")).contains("unknown cluster \"prdo\"; defined clusters: prod, test"));
        assert!(error("[clusters.a]\nendpoint = [\"x:1\"]", None).contains("endpoint"));
        assert!(error("[clusters.a]\nendpoints = []", Some("a")).contains("endpoints is empty"));
        assert!(
            NamedCluster::find("\u{feff}[clusters.a]\r\nendpoints = [\"x:1\"]\r\n", None)
                .expect("the file is valid")
                .is_none()
        );
    }
}
