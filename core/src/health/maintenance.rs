//! Health checks for problems that do not affect the quorum: low resources, clock skew, mixed releases,
//! stalled backups, broken links to other clusters, and members whose data differs.

use std::collections::{BTreeMap, BTreeSet};

use super::Masked;
use super::finding::{Cause, Finding, Severity, name_members};
use super::view::{Backup, ClusterView, MemberView, Repairs, Report, Source};
use crate::id::Timestamp;
use crate::text::human::{duration, size};

/// The smallest clock skew that is reported, in milliseconds.
pub const CLOCK_SKEW_MS: u64 = 2_000;
/// How long before its expiry a certificate is reported as due for renewal, in milliseconds.
const CERTIFICATE_MS: i64 = 14 * 24 * 3_600_000;
/// The time in milliseconds without new data after which a backup is reported as stalled.
const BACKUP_MS: i64 = 3_600_000;
/// The usual sync time in milliseconds from which a disk is reported as slow. A hard disk takes a tenth of it.
pub const SLOW_SYNC_MS: u64 = 200;
/// The percentage of its open file limit above which a member gets a warning.
const FILES_PERCENT: u64 = 85;
/// The percentage of its usable memory that a member must have left. Adding memory takes a rolling restart.
const MEMORY_HEADROOM_PERCENT: u64 = 25;
/// The number of recent elections that is reported, as by the alert `QuorateLeaderChanges`.
const FREQUENT_ELECTIONS: u64 = 4;

/// Checks one member for problems that do not affect the quorum, such as low disk space or clock skew, and
/// appends them to `findings`. `fault` is the problem already diagnosed for the member, if any. This function
/// does not report that problem again, but adds it to `masked`.
pub(super) fn of_member(
    view: &ClusterView,
    member: &MemberView,
    fault: Option<&Finding>,
    findings: &mut Vec<Finding>,
    masked: &mut Masked,
) {
    let id = member.id;
    if let Some(report) = &member.report {
        let mut add = |finding: Finding, is_masked: bool| match is_masked {
            true => _ = masked.insert((id, finding.cause)),
            false => findings.push(finding),
        };
        let remedy =
            "see docs/operate/operations.md for the recovery steps, or for certificates docs/operate/tls.md";
        // A member with a stalled disk reports that same fault as its problem.
        let is_stalled = fault.is_some_and(|fault| fault.cause == Cause::DiskStalled);
        for problem in &report.problems {
            add(Finding::new(Severity::Critical, Cause::MemberProblem, problem, remedy), is_stalled);
        }
        for finding in disk_space(report).into_iter().chain(memory(report)) {
            add(finding, !report.problems.is_empty());
        }
        resources(report, view.now, findings);
        findings.extend(audit_loss(report));
        for problem in report.diagnostics.iter().flat_map(|own| &own.issuer_problems) {
            let remedy = "check the issuer and jwt_issuers_file; until then, the member accepts only keys that it already knows";
            findings.push(Finding::new(Severity::Warning, Cause::Issuer, problem, remedy));
        }
    }
    if let Some(Repairs { count: count @ 1.., last, .. }) = member.diagnostics().map(|own| &own.repairs) {
        let (severity, times) = match count {
            1 => (Severity::Note, "a repair".into()),
            _ => (Severity::Warning, format!("{count} repairs within a week, the last")),
        };
        let remedy = "check the member's disk and kernel log; repeated damage stops the member";
        findings.push(Finding::new(
            severity,
            Cause::Repair,
            format!("member {id} needed {times} {last}"),
            remedy,
        ));
    }
    if member.diagnostics().is_some_and(|own| own.has_unfinished_move) {
        findings.push(Finding::new(
            Severity::Note,
            Cause::UnfinishedMove,
            format!("member {id} still runs from ZooKeeper's files; purging ZooKeeper's package would delete its data"),
            "run `quorate migrate finish` on its host, one member at a time",
        ));
    }
    findings.extend(starvation(member));
    if fault.is_none() {
        findings.extend(unknown(view, member));
        findings.extend(slow_disk(member));
    } else {
        masked.extend(slow_disk(member).map(|slow| (id, slow.cause)));
    }
    if let Some(ahead) = member.clock_ahead_ms.filter(|ahead| ahead.unsigned_abs() >= CLOCK_SKEW_MS) {
        let ahead_or_behind = if ahead > 0 { "ahead" } else { "behind" };
        let what =
            format!("the clock of member {id} is {} {ahead_or_behind}", duration(ahead.unsigned_abs()));
        findings.push(Finding::new(
            Severity::Warning,
            Cause::Clock,
            what,
            "synchronise the clock of the member's host with NTP",
        ));
    }
    if !member.is_voter {
        let remedy = format!(
            "no action is needed if this is intended; to make the member a voter, \
             run: quorate cluster promote {id}"
        );
        findings.push(Finding::new(
            Severity::Note,
            Cause::Observer,
            format!("member {id} is an observer, not a voter"),
            remedy,
        ));
    }
}

fn disk_space(report: &Report) -> Option<Finding> {
    let [free, reserve] = report.disk.filter(|[free, reserve]| *free < reserve.saturating_mul(2))?;
    let what = format!(
        "its disk has only {} free; writes that add data are rejected once less than {} is free",
        size(free),
        size(reserve)
    );
    let remedy = "free up space on the disk that holds data_dir, or enlarge the disk";
    Some(Finding::new(Severity::Warning, Cause::DiskSpace, what, remedy))
}

fn memory(report: &Report) -> Option<Finding> {
    let [headroom, usable] =
        report.memory.filter(|[headroom, usable]| *headroom < usable / 100 * MEMORY_HEADROOM_PERCENT)?;
    let what = format!(
        "only {} of its {} of usable memory is left; writes that add data are rejected once none is left",
        size(headroom),
        size(usable)
    );
    let remedy =
        "give the members more memory, one at a time, or delete data; `quorate du` shows what uses it";
    Some(Finding::new(Severity::Warning, Cause::Memory, what, remedy))
}

fn audit_loss(report: &Report) -> Option<Finding> {
    let lost = report.diagnostics.as_ref()?.recently_lost_audit_records;
    let what = format!("its audit log has lost {lost} records in the last hour");
    let remedy = "check the space and speed of the disk that holds audit_log; other members also record committed writes";
    (lost > 0).then(|| Finding::new(Severity::Warning, Cause::AuditLoss, what, remedy))
}

fn elections(view: &ClusterView) -> Option<Finding> {
    let count =
        view.members.iter().filter_map(MemberView::diagnostics).map(|own| own.recent_elections).max()?;
    let what = format!("the leader has changed {count} times in 15 minutes");
    let remedy = "unless members were restarted, find the cause with: quorate cluster events";
    // A warning would stop a rolling restart that waits for a healthy cluster after each member.
    (count >= FREQUENT_ELECTIONS).then(|| Finding::new(Severity::Note, Cause::Elections, what, remedy))
}

fn starvation(member: &MemberView) -> Option<Finding> {
    /// A busy machine causes shorter pauses now and then.
    const PAUSE_MS: u64 = 500;
    let pause_ms = member.diagnostics().map(|own| own.pause_ms).filter(|ms| *ms >= PAUSE_MS)?;
    let what = format!(
        "member {} is short of CPU time: it keeps pausing for {} or more",
        member.id,
        duration(pause_ms)
    );
    let remedy =
        "raise its CPU limit, or move other work off its host; the pauses can also cause other findings";
    Some(Finding::new(Severity::Note, Cause::CpuStarvation, what, remedy))
}

fn slow_disk(member: &MemberView) -> Option<Finding> {
    let sync_ms = member.diagnostics().map(|own| own.sync_ms).filter(|ms| *ms >= SLOW_SYNC_MS)?;
    let what =
        format!("the disk of member {} usually takes {} to sync a write", member.id, duration(sync_ms));
    let remedy =
        "give the member a faster disk, or move other work off it; every write waits for a majority of disks";
    Some(Finding::new(Severity::Warning, Cause::SlowDisk, what, remedy))
}

fn low_sequence(path: &str, remaining: u32) -> Finding {
    let what =
        format!("{path} has {remaining} sequence numbers left; locks and queues there fail without them");
    // A warning about a node that cannot be deleted would never end.
    let (severity, remedy) = match crate::tree::path::is_reserved(path) {
        true => (Severity::Note, "create sequential nodes under another parent"),
        false => (Severity::Warning, "once the node has no children, delete it and create it again"),
    };
    Finding::new(severity, Cause::SequenceNumbers, what, remedy)
}

fn source(Source { name, has_syncer, is_stale, problem }: &Source) -> Option<Finding> {
    if *has_syncer {
        let what = format!("the source {name} is partly out of date: {problem}");
        let remedy = "for details, run: quorate kubernetes list, or quorate zookeeper list";
        return (!problem.is_empty()).then(|| Finding::new(Severity::Warning, Cause::Source, what, remedy));
    }
    let effect =
        if *is_stale { "are stale, and used only if no others are available" } else { "are not updated" };
    let what = format!("the source {name} has no working syncer: its instances {effect}");
    let remedy = format!(
        "start its `quorate kubernetes sync` or `quorate zookeeper sync`, or see that log; if the source is gone for \
         good, run either `quorate kubernetes remove {name}` or `quorate zookeeper remove {name}`"
    );
    Some(Finding::new(Severity::Warning, Cause::Source, what, remedy))
}

/// Checks for cluster-wide problems, such as mixed releases or stalled backups, and appends them to
/// `findings`.
pub(super) fn of_cluster(view: &ClusterView, findings: &mut Vec<Finding>) {
    findings.extend(different_data(view));
    findings.extend(releases(view));
    findings.extend(elections(view));
    super::clients::check(view, findings);
    backups(view, findings);
    findings.extend(view.sources.iter().filter_map(source));
    for (service, id) in &view.crash_loops {
        let what =
            format!("instance {id} of {service} keeps dying while it loads shards, which stay unserved");
        let remedy = format!(
            "see its log; unless a shard's state is the cause, move its shards with: quorate service maintenance {service} {id}"
        );
        findings.push(Finding::new(Severity::Warning, Cause::CrashLoop, what, remedy));
    }
    findings.extend(view.low_sequences.iter().map(|(path, remaining)| low_sequence(path, *remaining)));
    for link in view.links.iter().filter(|link| link.is_stale || !link.problem.is_empty()) {
        let name = &link.name;
        let what = match link.is_stale {
            true => format!(
                "the linked cluster {name} is unreachable: its instances are used only if no others are available"
            ),
            false => format!("the link to cluster {name} reports a problem"),
        };
        let remedy = if link.problem.is_empty() {
            format!("for details, run: quorate link show {name}")
        } else {
            link.problem.clone()
        };
        findings.push(Finding::new(Severity::Warning, Cause::Link, what, remedy));
    }
    let contacting =
        view.members.iter().filter_map(MemberView::diagnostics).flat_map(|own| &own.removed_running);
    for id in contacting.copied().filter(|id| view.member(*id).is_none()).collect::<BTreeSet<u64>>() {
        let what = format!("member {id} was removed from the cluster, but is still running");
        let removed = Finding::new(
            Severity::Note,
            Cause::Removed,
            what,
            "stop the removed member, and delete its data directory",
        );
        findings.push(Finding { member: Some(id), ..removed });
    }
    if let Some(open) =
        view.members.iter().find(|member| member.report.as_ref().is_some_and(|own| own.is_open))
    {
        let what = format!("every client of member {} has administrative access to the cluster", open.id);
        let remedy = "set admin_access = \"roles\" to restrict access; see docs/operate/security.md";
        findings.push(Finding::new(Severity::Note, Cause::OpenAdministration, what, remedy));
    }
}

/// Returns a `Finding` that says which part of the member's health could not be checked and why, or `None` if
/// the check was complete. Called only for members that have no known fault.
fn unknown(view: &ClusterView, member: &MemberView) -> Option<Finding> {
    let id = member.id;
    let check_directly = format!(
        "on a host that can reach {}, and with the reader role, run: quorate cluster check",
        member.client
    );
    let (severity, what, remedy) = match &member.report {
        None if member.responds.is_none() => (
            Severity::Warning,
            format!("the state of member {id} is unknown: it was not checked yet"),
            "run the health check again in a few seconds".into(),
        ),
        None => (
            Severity::Warning,
            format!("the state of member {id} is unknown: it is running, but sent no report"),
            check_directly,
        ),
        Some(Report { is_partial: true, release, .. }) => (
            Severity::Warning,
            format!(
                "the state of member {id} is unknown: release {release} does not report it to other members"
            ),
            format!("finish the upgrade, or {check_directly}"),
        ),
        Some(Report { diagnostics: None, release, .. }) => (
            Severity::Note,
            format!(
                "cannot check member {id} for disk or network stalls: release {release} does not measure them"
            ),
            "upgrade the member; see docs/operate/upgrade.md".into(),
        ),
        Some(_) if view.digests.get(&id) == Some(&None) => (
            Severity::Note,
            format!(
                "cannot compare the data of member {id} with that of the other members: \
                 it did not send its checksum (digest) in time"
            ),
            "to compare the data with a longer timeout, run: quorate cluster digest".into(),
        ),
        Some(_) => return None,
    };
    Some(Finding::new(severity, Cause::Unknown, what, remedy))
}

fn resources(report: &Report, now: Timestamp, findings: &mut Vec<Finding>) {
    // Automatic issuers renew a short-lived certificate when a half or a third of its life is left.
    let lifetime_ms = report.diagnostics.as_ref().and_then(|own| own.certificate_lifetime_ms);
    let notice_ms = lifetime_ms.map_or(CERTIFICATE_MS, |lifetime| CERTIFICATE_MS.min(lifetime / 4));
    if let Some(expiry) =
        report.certificate_expiry.filter(|expiry| expiry.0.saturating_sub(now.0) < notice_ms)
    {
        let (severity, expired_or_expires) =
            if expiry <= now { (Severity::Critical, "expired") } else { (Severity::Warning, "expires") };
        let what = format!("its certificate {expired_or_expires} at {}", expiry.in_utc());
        let remedy =
            "replace the certificate's files, and its CA if that expires then; the member reloads them";
        findings.push(Finding::new(severity, Cause::Certificate, what, remedy));
    }
    if let Some([open, limit]) = report.files
        && open.saturating_mul(100) > limit.saturating_mul(FILES_PERCENT)
    {
        let what = format!(
            "the member uses {open} of its {limit} file descriptors, and each client connection needs one"
        );
        let remedy = "raise the open file limit: set LimitNOFILE in the systemd unit, or use ulimit -n";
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
        [only] => format!("member {only} holds data that differs from the majority"),
        _ => format!("{} hold data that differs from the majority", name_members(minority)),
    };
    let remedy = "the member's memory or disk is corrupt: stop it, keep its data directory, \
                  and run: quorate cluster replace, or with peers: quorate cluster reconcile";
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
            "finish the upgrade; see docs/operate/upgrade.md",
        ));
    }
    let supported = view.members.iter().map(|member| Some(member.report.as_ref()?.cluster_version_max));
    let supported = supported.min().flatten().filter(|supported| *supported > view.cluster_version)?;
    let what = format!(
        "the cluster version is {}, but all members support version {supported}",
        view.cluster_version
    );
    Some(Finding::new(
        Severity::Note,
        Cause::Upgrade,
        what,
        "once you no longer need to roll back to the previous release, run: quorate cluster upgrade",
    ))
}

fn backups(view: &ClusterView, findings: &mut Vec<Finding>) {
    for Backup { name, location, time, is_inherited } in &view.backups {
        let is_stalled = view.now.0.saturating_sub(time.0) >= BACKUP_MS;
        let (problem, remedy) = match (is_inherited, is_stalled) {
            (true, _) => (
                "belongs to the cluster that this one was restored from".to_owned(),
                "run `quorate backup run` with a new location",
            ),
            (false, true) => (
                format!("is out of date: it has no data after {}", time.in_utc()),
                "find out why `quorate backup run` has stopped",
            ),
            (false, false) => continue,
        };
        findings.push(Finding::new(
            if is_stalled { Severity::Warning } else { Severity::Note },
            Cause::Backup,
            format!("the backup {name} in {location} {problem}"),
            format!("{remedy}; if this backup is no longer needed, run `quorate backup retire {name}`"),
        ));
    }
    if view.backups.is_empty() {
        let remedy =
            "for a continuous backup with point-in-time recovery, run: quorate backup run --to DIRECTORY";
        findings.push(Finding::new(Severity::Note, Cause::Backup, "no backup is registered", remedy));
    }
}
