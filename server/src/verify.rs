//! `quorated verify`: reports the damage in a stopped member's data directory, and its remedy.

use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

use quorate_config::Settings;
use quorate_consensus::repair::report::{self, Finding, Impact, Outlook, Report};
use quorate_core::text::{escape, escape_bytes};
use quorate_migrate::in_place::Host;
use serde_json::json;

use crate::error::ServerError;
use crate::stdout::print_output;

/// The exit code for a directory that needs attention. 1 means that it could not be verified, and 2 a usage error.
const DAMAGED: u8 = 3;

/// Verifies the data directory that the settings name, and prints the report.
///
/// # Errors
/// The directory is in use, is not a member's, needs a newer release, or may not be read.
pub fn run(
    config_path: Option<&Path>,
    zoo_cfg: Option<&Path>,
    settings: Settings,
    json: bool,
) -> Result<ExitCode, ServerError> {
    let mut settings = settings.with_file(config_path)?;
    if let Some(path) = zoo_cfg.filter(|_| settings.data_dir.is_none()) {
        settings.data_dir = Some(Host::read(&quorate_in_place::zoo_cfg::directory(path)?)?.member_dir);
    }
    // No other setting matters, so a disk can be verified on any host.
    let settings = Settings { member_id: Some(1), data_dir: settings.data_dir, ..Settings::default() };
    let directory = settings.into_config()?.replica.data_dir;
    let report = report::verify(&directory, |step| {
        if std::io::stderr().is_terminal() {
            eprintln!("{step}…");
        }
    })?;
    match json {
        true => print_output(&format!("{}\n", document(&report, &directory))),
        false => print_output(&to_text(&report, &directory)),
    }?;
    Ok(if is_intact(&report) { ExitCode::SUCCESS } else { ExitCode::from(DAMAGED) })
}

fn is_intact(report: &Report) -> bool {
    report.findings.is_empty() && report.outlook == Outlook::Starts
}

fn document(report: &Report, directory: &Path) -> serde_json::Value {
    let finding = |finding: &Finding| {
        json!({
            "file": relative(&finding.path, directory),
            "offset": finding.bytes.as_ref().map(|bytes| bytes.start),
            "length": finding.bytes.as_ref().map(|bytes| bytes.end - bytes.start),
            "damage": finding.what,
            "acknowledged_data": impact_name(finding.impact),
        })
    };
    let next_start = match report.outlook {
        Outlook::Starts => "starts",
        Outlook::RepairsItself => "repairs_itself",
        Outlook::NeedsPeers => "needs_peers",
        Outlook::NeedsOwnFiles | Outlook::NeedsReplacement | Outlook::Exits(_) => "needs_operator",
    };
    json!({
        "member": report.member,
        "intact": is_intact(report),
        "findings": report.findings.iter().map(finding).collect::<Vec<_>>(),
        "acknowledged_data": impact_name(report.impact),
        "term": report.recoverable.map(|last| last.leader_id.term),
        "last_log_index": report.recoverable.map(|last| last.index),
        "next_start": next_start,
        "remedy": remedy(report),
    })
}

fn to_text(report: &Report, directory: &Path) -> String {
    let member = report.member.map_or("the member".into(), |id| format!("member {id}"));
    let mut text = match report.findings.is_empty() {
        true => format!("The files of {member} are intact.\n"),
        false => {
            let verdict = match report.impact {
                Impact::None => "have all",
                Impact::Unknown => "may lack some of the",
                Impact::Lost => "lack some of the",
            };
            let table = table(&report.findings, directory);
            format!("{table}\nThe remaining files {verdict} data that {member} has acknowledged.\n")
        }
    };
    if let Some(last) = report.recoverable {
        text +=
            &format!("They hold the data up to term {}, log entry {}.\n", last.leader_id.term, last.index);
    }
    if let Some(remedy) = remedy(report) {
        text += &format!("Remedy: {}.\n", escape_bytes(remedy.as_bytes(), &['\n']));
    }
    text
}

fn table(findings: &[Finding], directory: &Path) -> String {
    let row = |finding: &Finding| {
        let bytes = match &finding.bytes {
            None => "-".into(),
            Some(bytes) if bytes.is_empty() => format!("from {}", bytes.start),
            Some(bytes) => format!("{}-{}", bytes.start, bytes.end - 1),
        };
        let file = escape(&relative(&finding.path, directory)).into_owned();
        [file, bytes, impact_name(finding.impact).into(), escape(&finding.what).into_owned()]
    };
    let mut rows = vec![["FILE", "BYTES", "ACKNOWLEDGED DATA", "DAMAGE"].map(String::from)];
    rows.extend(findings.iter().map(row));
    let [file_width, bytes_width, impact_width] =
        [0, 1, 2].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let line = |[file, bytes, impact, what]: &[String; 4]| {
        format!("{file:file_width$}  {bytes:bytes_width$}  {impact:impact_width$}  {what}\n")
    };
    rows.iter().map(line).collect()
}

fn remedy(report: &Report) -> Option<String> {
    const MOUNT: &str =
        "if a volume is not mounted or files were moved, put them back. Otherwise check the disk, and";
    let without_quorum = match report.recoverable {
        Some(_) => "run `quorated recover` on the member with the highest term and log entry",
        None => "recover from another member, or restore a backup",
    };
    Some(match &report.outlook {
        Outlook::Starts if report.findings.is_empty() => return None,
        Outlook::Starts => {
            "check the disk, and start the member, which does not need the damaged parts".into()
        }
        Outlook::RepairsItself => {
            format!("{MOUNT} start the member, which rebuilds the damaged files from its others")
        }
        Outlook::NeedsPeers => format!(
            "{MOUNT} start the member, which repairs itself once a majority of the voters has intact files and a \
             leader. If no such majority is left, {without_quorum}"
        ),
        Outlook::NeedsOwnFiles => {
            "mount this member's own volume, or move the other member's files away".into()
        }
        Outlook::NeedsReplacement => format!(
            "{MOUNT} if this is the only voter or the others have no quorum, {without_quorum}. With a quorum, replace \
             the member with `quorate cluster replace`, or with peers `quorate cluster reconcile`"
        ),
        Outlook::Exits(message) => format!("the member does not start: {message}"),
    })
}

fn impact_name(impact: Impact) -> &'static str {
    match impact {
        Impact::None => "intact",
        Impact::Unknown => "unknown",
        Impact::Lost => "affected",
    }
}

fn relative(path: &Path, directory: &Path) -> String {
    match path.strip_prefix(directory) {
        Ok(rest) if rest.as_os_str().is_empty() => ".".into(),
        rest => rest.unwrap_or(path).display().to_string(),
    }
}
