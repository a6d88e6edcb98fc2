//! The work of `quorate migrate check`: takes the steps of a start that only read, and collects all findings.

use std::net::TcpListener;
use std::path::Path;

use parking_lot::Mutex;
use quorate_coordination::limits::Limits;
use quorate_migrate::in_place::{Condition, Source};
use quorate_migrate::{Finding, Report};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_transport::security::AdminAccess;
use rustix::fs::{Access, access};

use crate::config::{Config, Settings};
use crate::error::ServerError;
use crate::listeners::Acceptors;
use crate::stdout::print_output;
use crate::{keytab, zoo_cfg};

/// Prints the findings as JSON, blockers first.
pub fn run(path: &Path, given: Settings) -> Result<(), ServerError> {
    let (settings, mut findings) = zoo_cfg::check(path, given.clone())?;
    if let Some(mut settings) = settings {
        let has_tls =
            settings.zookeeper_tls_listen.is_some() || settings.zoo_cfg_port_unification == Some(true);
        let schemes = [("sasl", settings.zookeeper_jaas_file.is_some()), ("x509", has_tls)];
        let missing =
            Vec::from_iter(schemes.into_iter().filter(|(_, is_set)| !is_set).map(|(scheme, _)| scheme));
        if let Err(error) = keytab::select(&settings) {
            findings.push(Finding::blocker(error.to_string(), "correct the JAAS file"));
            (settings.zookeeper_jaas_file, settings.zookeeper_required_auth) = (None, None);
        }
        if settings.zookeeper_commands.is_none() {
            findings.push(Finding::notice(
                "all four-letter words are enabled, whereas ZooKeeper's default is srvr",
                "list the wanted ones in 4lw.commands.whitelist",
            ));
        }
        let (source, config) = (settings.zoo_cfg_source.clone(), settings.clone().into_config());
        match &config {
            Ok(config) => {
                check_config(config, &mut findings);
                check_ports(config, &given, &settings, &mut findings);
            }
            Err(error) => findings.push(Finding::blocker(error.to_string(), "correct the setting")),
        }
        if let Some(source) = source {
            let is_standalone = config.as_ref().is_ok_and(|config| config.replica.initial_members.len() == 1);
            let limits = config.map(|config| config.limits).unwrap_or_default();
            check_data(&source, &limits, &missing, is_standalone, &mut findings);
        }
    }
    findings.sort_by_key(|finding| !finding.blocking);
    print_output(&serde_json::json!(findings).to_string());
    Ok(())
}

/// Tries the ports that do not come from the zoo.cfg. ZooKeeper may still hold the others.
fn check_ports(config: &Config, given: &Settings, merged: &Settings, findings: &mut Vec<Finding>) {
    for (name, address, given, merged) in [
        ("client", &config.client_listen, &given.client_listen, &merged.client_listen),
        ("peer", &config.peer_listen, &given.peer_listen, &merged.peer_listen),
        ("http", &config.http_listen, &given.http_listen, &merged.http_listen),
    ] {
        if given == merged
            && let Err(error) = TcpListener::bind(address)
        {
            let remedy = format!("unless ZooKeeper holds it, pass another --{name}-listen");
            let finding = Finding::notice(format!("cannot listen on {address}: {error}"), remedy);
            findings.push(Finding { blocking: given.is_none(), ..finding });
        }
    }
}

fn check_config(config: &Config, findings: &mut Vec<Finding>) {
    if let Err(error) = Acceptors::new(config, &Metrics::new(), &Environment::system()) {
        findings.push(Finding::blocker(
            error.to_string(),
            "correct the key store, the trust store or the password",
        ));
    }
    if let Some(source) = &config.zookeeper_source {
        for directory in [&source.directory.data_dir, &config.replica.data_dir] {
            let nearest = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
            if let Err(error) = access(nearest, Access::WRITE_OK) {
                let problem = format!("cannot write to {}: {error}", directory.display());
                findings
                    .push(Finding::blocker(problem, "run as ZooKeeper's user, and give it the directory"));
            }
        }
        match super::check_directory(config, &source.directory) {
            Ok((false, _)) if !config.replica.join => findings.push(Finding::blocker(
                format!(
                    "{} has a cluster's data, so nothing would be imported",
                    config.replica.data_dir.display()
                ),
                "if that data is no longer needed, reset this host as docs/migration.md describes",
            )),
            checked => findings.extend(checked.err().map(Finding::from)),
        }
    }
    let notices = [
        (
            config.zookeeper.sasl.has_user("super"),
            "the SASL user super no longer matches every sasl ACL",
            "set superUser=super",
        ),
        (
            config.denies_by_default,
            "with default_access = deny, clients lose access to all nodes",
            "deny by default only after the move, once their roles are granted",
        ),
        (
            config.admin_access == AdminAccess::Anyone,
            "any client of the gRPC port can change the membership, and read all data in spite of ACLs",
            "pass --admin-access roles",
        ),
        (
            config.admin_access == AdminAccess::Roles,
            "changing quotas needs the role admin",
            "grant it with `quorate role grant` after the move",
        ),
        (
            true,
            "a connection can have at most 100,000 watches, and ZooKeeper's files do not show them",
            "compare with the four-letter word wchs, and spread larger numbers over several sessions",
        ),
    ];
    let notices = notices.into_iter().filter(|(applies, ..)| *applies);
    findings.extend(notices.map(|(_, problem, remedy)| Finding::notice(problem, remedy)));
}

fn check_data(
    source: &Source,
    limits: &Limits,
    missing_schemes: &[&str],
    is_standalone: bool,
    findings: &mut Vec<Finding>,
) {
    let warnings = Warnings::default();
    match source.inspect(&super::bulk::describe(limits), &warnings) {
        Ok((Condition::Empty, _)) => findings.push(Finding::notice(
            format!("{} has no ZooKeeper data", source.directory.data_dir.display()),
            "check dataDir: a majority of the voters need their files",
        )),
        Ok((condition, loaded)) => {
            findings.extend(condition.problem().cloned());
            findings.extend(condition.lacks_log().then(|| Finding {
                blocking: is_standalone,
                problem: "no log reaches the newest snapshot, and the move needs one on some voter".into(),
                remedy: "check dataLogDir, or write to ZooKeeper before you stop it".into(),
            }));
            findings.extend(loaded.iter().flat_map(|loaded| loaded.findings(missing_schemes)));
        }
        Err(error) => findings.push(error.into()),
    }
    findings.extend(warnings.0.into_inner());
}

#[derive(Default)]
struct Warnings(Mutex<Vec<Finding>>);

impl Report for Warnings {
    fn warn(&self, text: &str) {
        let finding = Finding::notice(text, "none is needed if ZooKeeper is running or was killed");
        self.0.lock().push(finding);
    }
}
