//! The work of `quorate migrate check`: takes the steps of a start that only read, and collects all findings.

use std::io::ErrorKind;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;

use parking_lot::Mutex;
use quorate_admin::audit::Audit;
use quorate_config::Acceptors;
use quorate_config::check_addresses;
use quorate_config::keytab;
use quorate_config::{Config, Settings};
use quorate_core::text::HostPort;
use quorate_grpc::bulk::describe;
use quorate_migrate::in_place::{Command, Condition, Host, Phase, Source};
use quorate_migrate::{Finding, Report};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_transport::security::AdminAccess;

use super::{REPEATED, preflight, recorded};
use crate::SetupError;
use crate::zoo_cfg;
use crate::zoo_cfg::Checked;

/// Returns the findings as JSON, blockers first.
pub fn run(path: &Path, given: Settings) -> Result<String, SetupError> {
    let host = zoo_cfg::directory(path).ok().and_then(|directory| Host::read(&directory).ok());
    let mut findings = match host.as_ref().map(|host| host.admit(Command::Check)) {
        // Once the move has begun, this shell's view of the settings and of ZooKeeper's files would only mislead.
        Some(Err(reason)) => vec![reason.into()],
        _ => check_start(path, given)?,
    };
    findings.sort_by_key(|finding| !finding.blocking);
    Ok(serde_json::json!(findings).to_string())
}

fn check_start(path: &Path, given: Settings) -> Result<Vec<Finding>, SetupError> {
    let (checked, mut findings) = zoo_cfg::check(path, given)?;
    if let Some(Checked { mut settings, ports }) = checked {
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
        let (source, config) = (settings.zoo_cfg_source.clone(), recorded::into_config(settings));
        match &config {
            Ok(config) => {
                check_config(config, &mut findings);
                check_ports(config, &ports, &mut findings);
            }
            Err(error) => findings.push(Finding::blocker(error.to_string(), "correct the setting")),
        }
        if let Some(source) = source {
            check_data(&source, config.as_ref().ok(), &missing, &mut findings);
        }
    }
    Ok(findings)
}

/// Tries all ports. Those that `zookeeper` may still hold are allowed to be in use.
fn check_ports(config: &Config, zookeeper: &[u16], findings: &mut Vec<Finding>) {
    if let Err(error) = check_addresses(config, &mut Vec::new()) {
        return findings.push(Finding::blocker(error.to_string(), "correct the setting"));
    }
    for (name, address) in [
        ("client", Some(&config.client_listen)),
        ("peer", Some(&config.peer_listen)),
        ("http", Some(&config.http_listen)),
        ("zookeeper", config.zookeeper_listen.as_ref()),
        ("zookeeper-tls", config.zookeeper_tls_listen.as_ref()),
        ("console", config.console.as_ref().map(|console| &console.listen)),
        ("consul", config.consul.as_ref().map(|consul| &consul.listen)),
        ("dns", config.dns.as_ref().map(|dns| &dns.listen)),
    ] {
        let Some(address) = address else { continue };
        // A member falls back to IPv4 too.
        let bound =
            TcpListener::bind(address).or_else(|_| TcpListener::bind(address.replace("[::]:", "0.0.0.0:")));
        let bound =
            bound.and_then(|_| if name == "dns" { UdpSocket::bind(address).map(drop) } else { Ok(()) });
        let Err(error) = bound else { continue };
        let port = HostPort::split(address).and_then(|address| address.port_number());
        let is_zookeepers = port.is_some_and(|port| zookeeper.contains(&port));
        if error.kind() != ErrorKind::AddrInUse || !is_zookeepers {
            let problem = format!("cannot listen on {address}: {error}");
            findings.push(Finding::blocker(problem, format!("pass another --{name}-listen")));
        }
    }
}

/// Checks the audit log as a start does, but without creating it.
fn check_audit_log(path: &Path) -> Result<(), String> {
    match Path::new(".").join(path).parent() {
        Some(directory) if !path.exists() && directory.is_dir() => {
            preflight::check_writable(directory).map_err(|error| error.to_string())
        }
        _ => Audit::check(path).map_err(|error| error.to_string()),
    }
}

fn check_config(config: &Config, findings: &mut Vec<Finding>) {
    if let Err(error) = Acceptors::new(config, &Metrics::new(), &Environment::system()) {
        findings.push(Finding::blocker(
            error.to_string(),
            "correct the key store, the trust store or the password",
        ));
    }
    if let Some((path, _)) = &config.audit_log
        && let Err(reason) = check_audit_log(path)
    {
        let problem = format!("cannot open audit_log {}: {reason}", path.display());
        findings.push(Finding::blocker(problem, "name a file in a directory of ZooKeeper's user"));
    }
    if let Err(error) = config.check_admin_password() {
        findings.push(Finding::blocker(error.to_string(), "create the file"));
    }
    match super::admit_start(config) {
        Ok(Some(host)) if host.phase == Phase::Moved => findings.push(host.reason().into()),
        Ok(Some(host)) => {
            findings.extend(
                preflight::directory_problems(config, &host.directory).into_iter().map(Finding::from),
            );
            if host.directory.history().is_ok_and(|history| host.would_repeat(history)) {
                findings.push(Finding::notice(REPEATED.0, REPEATED.1));
            }
        }
        Ok(None) => {}
        Err(error) => findings.push(error.into()),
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
    config: Option<&Config>,
    missing_schemes: &[&str],
    findings: &mut Vec<Finding>,
) {
    let warnings = Warnings::default();
    let is_standalone = config.is_some_and(|config| config.replica.initial_members.len() == 1);
    let limits = config.map(|config| config.limits.clone()).unwrap_or_default();
    let inspected = source.inspect(&describe(&limits), &warnings);
    if let (Some(config), Ok((_, loaded))) = (config, &inspected) {
        findings.extend(preflight::check_disk(config, loaded.as_ref()).err().map(Finding::from));
        findings.extend(preflight::check_memory().err().map(|error| {
            Finding::notice(
                error.to_string(),
                "give the member more memory, unless stopping ZooKeeper frees enough",
            )
        }));
    }
    match inspected {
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
