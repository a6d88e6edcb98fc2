//! Findings that do not change how many voters work: resources, clocks, releases, backups, links and data.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Cause, Finding, Severity, name_members};
use super::view::{ClusterView, MemberView, Report};
use crate::human::{duration, size};
use crate::id::Timestamp;

/// A clock that is off by less is not reported.
pub const CLOCK_WRONG_MS: u64 = 2_000;
/// Renewal of a certificate is overdue this close to its expiry.
const CERTIFICATE_MS: i64 = 14 * 24 * 3_600_000;
/// A backup that has not advanced for this long has stalled.
const BACKUP_MS: i64 = 3_600_000;
/// The share of its file limit that a member may use.
const FILES_PERCENT: u64 = 85;

/// Adds the findings about one member, beside its `fault`.
pub(super) fn of_member(
    view: &ClusterView,
    member: &MemberView,
    fault: Option<&Finding>,
    findings: &mut Vec<Finding>,
) {
    let id = member.id;
    if let Some(report) = &member.report {
        // The member's own text would repeat that its disk has stalled.
        if fault.is_none_or(|fault| fault.cause != Cause::DiskStalled) {
            findings.extend(report.problems.iter().map(|problem| {
                Finding::new(
                    Severity::Critical,
                    Cause::MemberProblem,
                    problem,
                    "docs/operations.md has the steps",
                )
            }));
        }
        resources(report, view.now, findings);
    }
    if fault.is_none() {
        findings.extend(unknown(view, member));
    }
    if let Some(ahead) = member.clock_ahead_ms.filter(|ahead| ahead.unsigned_abs() >= CLOCK_WRONG_MS) {
        let side = if ahead > 0 { "ahead" } else { "behind" };
        let what = format!("the clock of member {id} is {} {side}", duration(ahead.unsigned_abs()));
        findings.push(Finding::new(
            Severity::Warning,
            Cause::Clock,
            what,
            "let NTP set the clock of its machine",
        ));
    }
    if !member.is_voter {
        let remedy = format!("an observer needs none; to give it one: quorate cluster promote {id}");
        findings.push(Finding::new(
            Severity::Note,
            Cause::Observer,
            format!("member {id} has no vote"),
            remedy,
        ));
    }
}

/// Adds the findings about the whole cluster.
pub(super) fn of_cluster(view: &ClusterView, findings: &mut Vec<Finding>) {
    findings.extend(different_data(view));
    findings.extend(releases(view));
    backups(view, findings);
    for link in view.links.iter().filter(|link| link.is_stale || !link.problem.is_empty()) {
        let name = &link.name;
        let what = match link.is_stale {
            true => format!(
                "the linked cluster {name} is silent: its instances serve only if there are no others"
            ),
            false => format!("the link {name} has a problem"),
        };
        let remedy =
            if link.problem.is_empty() { format!("quorate link show {name}") } else { link.problem.clone() };
        findings.push(Finding::new(Severity::Warning, Cause::Link, what, remedy));
    }
    let contacting =
        view.members.iter().filter_map(MemberView::diagnostics).flat_map(|own| &own.removed_running);
    for id in contacting.copied().filter(|id| view.member(*id).is_none()).collect::<BTreeSet<u64>>() {
        let what = format!("member {id} was removed from the cluster, but still runs");
        let removed =
            Finding::new(Severity::Note, Cause::Removed, what, "stop it, and delete its data directory");
        findings.push(Finding { member: Some(id), ..removed });
    }
    if let Some(open) =
        view.members.iter().find(|member| member.report.as_ref().is_some_and(|own| own.is_open))
    {
        let what = format!("every client of member {} may change the cluster", open.id);
        let remedy = "admin_access = \"roles\" ends that: docs/security.md";
        findings.push(Finding::new(Severity::Note, Cause::OpenAdministration, what, remedy));
    }
}

/// Reports what could not be checked on a member that has no known fault.
fn unknown(view: &ClusterView, member: &MemberView) -> Option<Finding> {
    let id = member.id;
    let directly =
        format!("run quorate cluster check with the role reader where it can reach {}", member.client);
    let (severity, what, remedy) = match &member.report {
        None if member.responds.is_none() => (
            Severity::Warning,
            format!("the state of member {id} is unknown: it was not checked yet"),
            "check again".into(),
        ),
        None => (
            Severity::Warning,
            format!("the state of member {id} is unknown: it runs, but sent no report"),
            directly,
        ),
        Some(Report { is_partial: true, release, .. }) => (
            Severity::Warning,
            format!(
                "the state of member {id} is unknown: release {release} does not report it to other members"
            ),
            format!("finish the upgrade, or {directly}"),
        ),
        Some(Report { diagnostics: None, release, .. }) => (
            Severity::Note,
            format!(
                "whether the disk or network of member {id} stalls is unknown: release {release} does not measure it"
            ),
            "upgrade it: docs/upgrade.md".into(),
        ),
        Some(_) if view.digests.get(&id) == Some(&None) => (
            Severity::Note,
            format!("whether member {id} holds the same data is unknown: it sent no digest in time"),
            "quorate cluster digest waits longer".into(),
        ),
        Some(_) => return None,
    };
    Some(Finding::new(severity, Cause::Unknown, what, remedy))
}

fn resources(report: &Report, now: Timestamp, findings: &mut Vec<Finding>) {
    if let Some(expiry) =
        report.certificate_expiry.filter(|expiry| expiry.0.saturating_sub(now.0) < CERTIFICATE_MS)
    {
        let (severity, word) =
            if expiry <= now { (Severity::Critical, "ended") } else { (Severity::Warning, "ends") };
        let what = format!("its certificate {word} {}", expiry.in_utc());
        let remedy = "replace the certificate's files; the member reloads them";
        findings.push(Finding::new(severity, Cause::Certificate, what, remedy));
    }
    if let Some([free, reserve]) = report.disk
        && free < reserve.saturating_mul(2)
        && report.problems.is_empty()
    {
        let what = format!("its disk has {} left; below {} nothing may grow", size(free), size(reserve));
        let remedy = "free space on the disk of data_dir, or enlarge it";
        findings.push(Finding::new(Severity::Warning, Cause::DiskSpace, what, remedy));
    }
    if let Some([open, limit]) = report.files
        && open.saturating_mul(100) > limit.saturating_mul(FILES_PERCENT)
    {
        let what = format!("it has {open} of {limit} files open, and each client is one");
        let remedy = "raise LimitNOFILE in its unit, or ulimit -n";
        findings.push(Finding::new(Severity::Warning, Cause::OpenFiles, what, remedy));
    }
}

fn different_data(view: &ClusterView) -> Option<Finding> {
    let mut by_digest: BTreeMap<&[u8], Vec<u64>> = BTreeMap::new();
    for (member, digest) in
        view.digests.iter().filter_map(|(member, digest)| Some((member, digest.as_ref()?)))
    {
        by_digest.entry(digest).or_default().push(*member);
    }
    let largest = by_digest.values().map(Vec::len).max().filter(|_| by_digest.len() > 1)?;
    let minority: Vec<u64> =
        by_digest.into_values().filter(|members| members.len() < largest).flatten().collect();
    let what = match minority[..] {
        [] => "the members hold different data".to_owned(),
        [only] => format!("member {only} holds other data than the majority"),
        _ => format!("{} hold other data than the majority", name_members(minority)),
    };
    let remedy =
        "its memory or disk is damaged: stop it, keep its directory, and replace it: quorate cluster replace";
    Some(Finding::new(Severity::Critical, Cause::DataDiffers, what, remedy))
}

fn releases(view: &ClusterView) -> Option<Finding> {
    let mut by_release: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for member in &view.members {
        if let Some(report) = &member.report {
            by_release.entry(&report.release).or_default().push(member.id.to_string());
        }
    }
    if by_release.len() > 1 {
        let each = by_release.iter().map(|(release, members)| format!("{release} on {}", members.join(", ")));
        let what = format!("members run different releases: {}", each.collect::<Vec<_>>().join("; "));
        return Some(Finding::new(
            Severity::Note,
            Cause::Upgrade,
            what,
            "finish the upgrade: docs/upgrade.md",
        ));
    }
    let supported = view.members.iter().map(|member| Some(member.report.as_ref()?.cluster_version_max));
    let supported = supported.min().flatten().filter(|supported| *supported > view.cluster_version)?;
    let what =
        format!("the cluster version is {}, and all members support {supported}", view.cluster_version);
    Some(Finding::new(
        Severity::Note,
        Cause::Upgrade,
        what,
        "if you do not want to go back: quorate cluster upgrade",
    ))
}

fn backups(view: &ClusterView, findings: &mut Vec<Finding>) {
    for backup in view.backups.iter().filter(|backup| view.now.0.saturating_sub(backup.time.0) >= BACKUP_MS) {
        let name = &backup.name;
        let what =
            format!("the backup {name} in {} reaches only to {}", backup.location, backup.time.in_utc());
        let remedy = format!(
            "find out why `quorate backup run` has stopped; if that was intended, `quorate delete /quorate/backups/{name}` \
             forgets it"
        );
        findings.push(Finding::new(Severity::Warning, Cause::Backup, what, remedy));
    }
    if view.backups.is_empty() {
        let remedy = "quorate backup run --to DIRECTORY keeps one that any moment can be restored from";
        findings.push(Finding::new(Severity::Note, Cause::Backup, "no backup is known", remedy));
    }
}
