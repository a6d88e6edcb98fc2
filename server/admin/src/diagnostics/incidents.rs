//! Compares successive health evaluations, to find when each fault begins and ends.
//!
//! A fault has ended only once it was seen to be gone, not when it is merely no longer reported.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::health::{Cause, Evaluation, Finding};
use quorate_core::text::human::duration;
use quorate_proto::v1;

use crate::health::POLL_INTERVAL;

/// The findings that come and go. Others describe a configuration, or name a path that not every operator may read.
const INCIDENTS: [Cause; 19] = [
    Cause::NoQuorum,
    Cause::CommitStalled,
    Cause::Unreachable,
    Cause::Partitioned,
    Cause::LargePacketsDropped,
    Cause::LowBandwidth,
    Cause::DiskStalled,
    Cause::SlowDisk,
    Cause::ReplicationStalled,
    Cause::ReplicationLag,
    Cause::WritesStalled,
    Cause::Stale,
    Cause::MemberProblem,
    Cause::DiskSpace,
    Cause::OpenFiles,
    Cause::Certificate,
    Cause::Clock,
    Cause::DataDiffers,
    Cause::Repair,
];
/// How long a member takes to measure its resources and reach its peers, after which its report is complete.
pub(super) const STARTUP_TIME: Duration = POLL_INTERVAL.saturating_mul(2);

/// The beginning or the end of a fault.
#[derive(Debug)]
pub(super) struct Change {
    pub cause: Cause,
    pub member: Option<u64>,
    pub message: String,
    pub is_resolved: bool,
}

/// The faults that have begun and not ended.
#[derive(Default)]
pub(super) struct Incidents {
    open: BTreeMap<(Cause, Option<u64>), Incident>,
    /// The number of repairs in each member's latest report.
    repairs: BTreeMap<u64, u32>,
}

#[derive(Clone, Copy)]
struct Incident {
    began_ms: i64,
    is_recorded: bool,
}

impl Incidents {
    /// Returns what has changed since the previous evaluation.
    pub fn update(&mut self, health: &v1::HealthResponse, evaluation: Evaluation) -> Vec<Change> {
        let (mut before, mut changes) = (std::mem::take(&mut self.open), self.new_repairs(health));
        for Finding { cause, member, what, .. } in evaluation.findings {
            // A past repair remains a finding for a week, but is no longer a fault.
            let is_past = cause == Cause::Repair && !is_under_repair(health, member);
            if !INCIDENTS.contains(&cause) || is_past || self.open.contains_key(&(cause, member)) {
                continue;
            }
            let new = Incident { began_ms: health.time_ms, is_recorded: false };
            let mut incident = before.remove(&(cause, member)).unwrap_or(new);
            // Until all reports have been renewed, a member that has stopped looks like a partition of another.
            let lasted = Duration::from_millis(health.time_ms.abs_diff(incident.began_ms));
            let is_certain = cause != Cause::Partitioned || lasted > POLL_INTERVAL * 3 / 2;
            if is_certain && !std::mem::replace(&mut incident.is_recorded, true) {
                changes.push(Change {
                    cause,
                    member,
                    message: with_subject(member, what),
                    is_resolved: false,
                });
            }
            self.open.insert((cause, member), incident);
        }
        for ((cause, member), incident) in before.into_iter().filter(|(_, incident)| incident.is_recorded) {
            let known = find(health, member);
            // A member that was removed has not recovered.
            if member.is_some() && known.is_none() {
                continue;
            }
            let is_masked = member.is_some_and(|id| evaluation.masked.contains(&(id, cause)));
            let is_unknown =
                cause != Cause::Unreachable && known.is_some_and(|known| !has_full_report(known));
            if is_masked || is_unknown {
                self.open.insert((cause, member), incident);
            } else {
                let subject = member.map_or("the cluster".into(), |id| format!("member {id}"));
                let lasted = duration(health.time_ms.abs_diff(incident.began_ms));
                let message = format!("{subject} has recovered from `{}` after {lasted}", cause.name());
                changes.push(Change { cause, member, message, is_resolved: true });
            }
        }
        changes
    }

    /// Returns the repairs that members have begun since their previous reports. Most end between two polls.
    fn new_repairs(&mut self, health: &v1::HealthResponse) -> Vec<Change> {
        self.repairs.retain(|id, _| find(health, Some(*id)).is_some());
        let mut changes = Vec::new();
        for member in &health.members {
            let Some(diagnostics) = diagnostics(member) else { continue };
            let v1::Repairs { count, last, .. } = diagnostics.repairs.clone().unwrap_or_default();
            if self.repairs.insert(member.id, count).is_some_and(|before| before < count) {
                let message = format!("member {} needed a repair {last}", member.id);
                changes.push(Change {
                    cause: Cause::Repair,
                    member: Some(member.id),
                    message,
                    is_resolved: false,
                });
            }
        }
        changes
    }
}

fn find(health: &v1::HealthResponse, id: Option<u64>) -> Option<&v1::MemberHealth> {
    health.members.iter().find(|member| Some(member.id) == id)
}

fn diagnostics(member: &v1::MemberHealth) -> Option<&v1::Diagnostics> {
    member.status.as_ref()?.diagnostics.as_ref()
}

fn is_under_repair(health: &v1::HealthResponse, id: Option<u64>) -> bool {
    let repairs = find(health, id).and_then(|member| diagnostics(member)?.repairs.as_ref());
    repairs.is_some_and(|repairs| !repairs.waits_for.is_empty())
}

/// Returns whether a problem would show in the member's report. A silent member's report is gone some time before
/// all peers find it unreachable.
fn has_full_report(member: &v1::MemberHealth) -> bool {
    member.status.as_ref().is_some_and(|status| Duration::from_millis(status.uptime_ms) >= STARTUP_TIME)
}

/// Names the member in a finding's description, unless that already begins with it.
fn with_subject(member: Option<u64>, what: String) -> String {
    match member {
        Some(id) if !what.starts_with(&format!("member {id} ")) => format!("member {id}: {what}"),
        _ => what,
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::health::Severity;

    use super::*;

    /// Member 1, as another member sees it at each poll.
    struct Observed {
        incidents: Incidents,
        time_ms: i64,
        uptime_ms: u64,
        repairs: v1::Repairs,
    }

    impl Observed {
        fn new() -> Observed {
            Observed {
                incidents: Incidents::default(),
                time_ms: 0,
                uptime_ms: 60_000,
                repairs: Default::default(),
            }
        }

        /// Returns the changes after one more poll, such as `+stale` for a beginning and `-stale` for an end.
        fn poll(&mut self, found: &[Cause], masked: &[Cause]) -> String {
            self.time_ms += POLL_INTERVAL.as_millis() as i64;
            let diagnostics =
                Some(v1::Diagnostics { repairs: Some(self.repairs.clone()), ..Default::default() });
            let status =
                Some(v1::StatusResponse { uptime_ms: self.uptime_ms, diagnostics, ..Default::default() });
            let members = vec![v1::MemberHealth { id: 1, status, ..Default::default() }];
            let health = v1::HealthResponse { time_ms: self.time_ms, members, ..Default::default() };
            let finding = |cause: &Cause| Finding {
                member: Some(1),
                ..Finding::new(Severity::Warning, *cause, "", "")
            };
            let evaluation = Evaluation {
                findings: found.iter().map(finding).collect(),
                masked: masked.iter().map(|cause| (1, *cause)).collect(),
                ..Evaluation::default()
            };
            let changes = self.incidents.update(&health, evaluation).into_iter();
            changes
                .map(|change| [if change.is_resolved { "-" } else { "+" }, change.cause.name()].concat())
                .collect()
        }
    }

    #[test]
    fn a_fault_ends_neither_behind_another_nor_by_a_restart() {
        let mut member = Observed::new();
        assert_eq!(member.poll(&[Cause::DiskSpace], &[]), "+disk_space");
        assert_eq!(member.poll(&[Cause::MemberProblem], &[Cause::DiskSpace]), "+member_problem");
        member.uptime_ms = 100;
        assert_eq!(member.poll(&[], &[]), "");
        member.uptime_ms = 9_000;
        assert_eq!(member.poll(&[Cause::DiskSpace], &[]), "-member_problem");
        assert_eq!(member.poll(&[], &[]), "-disk_space");
    }

    #[test]
    fn a_partition_counts_once_it_has_outlasted_the_reports_from_before_it() {
        let (mut member, partitioned) = (Observed::new(), &[Cause::Partitioned][..]);
        assert_eq!([partitioned, partitioned, &[]].map(|found| member.poll(found, &[])), [""; 3]);
        let polls = [partitioned, partitioned, partitioned, &[]].map(|found| member.poll(found, &[]));
        assert_eq!(polls, ["", "", "+partitioned", "-partitioned"]);
    }

    #[test]
    fn each_repair_is_recorded_and_an_earlier_one_is_not() {
        let mut member = Observed::new();
        let mut poll = |count, waits_for: &str| {
            member.repairs = v1::Repairs { count, waits_for: waits_for.into(), ..Default::default() };
            member.poll(&[Cause::Repair], &[])
        };
        assert_eq!(poll(1, ""), "");
        assert_eq!([poll(2, ""), poll(2, "")], ["+repair", ""]);
        assert_eq!(
            [poll(3, "the leader"), poll(3, "the leader"), poll(3, "")],
            ["+repair+repair", "", "-repair"]
        );
    }
}
