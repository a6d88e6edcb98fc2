//! `quorate cluster check`: prints the cluster's health findings, each with a severity and a remedy.

use std::time::Duration;

use quorate_proto::v1;
use serde::Serialize;

use super::health::{self, Depth};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::line;
use crate::output::style::Style;

#[derive(Debug, Serialize)]
struct CheckJson<'a> {
    is_healthy: bool,
    findings: Vec<FindingJson<'a>>,
}

#[derive(Debug, Serialize)]
struct FindingJson<'a> {
    severity: &'static str,
    cause: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<u64>,
    what: &'a str,
    remedy: &'a str,
}

pub async fn run(context: &mut Context) -> Outcome {
    let mut health = health::examine(context, Depth::Probes).await?;
    name_unknown_hosts(&mut health).await;
    let findings = health.findings.iter().map(|finding| FindingJson {
        severity: severity(finding).0,
        cause: &finding.cause,
        member: finding.member_id,
        what: &finding.what,
        remedy: &finding.remedy,
    });
    let document = CheckJson { is_healthy: health.is_healthy, findings: findings.collect() };
    context.output.show(&document, |style| render(style, &health))?;
    if health.is_healthy { Ok(()) } else { Err(Failure::Silent(1)) }
}

/// To the other members, a misspelled host name looks like a fault of the network.
async fn name_unknown_hosts(health: &mut v1::HealthResponse) {
    let members: Vec<v1::Member> =
        quorate_proto::convert::health::members(health).map(|summary| summary.member.clone()).collect();
    for finding in
        health.findings.iter_mut().filter(|finding| matches!(&*finding.cause, "unreachable" | "partitioned"))
    {
        let Some(member) = members.iter().find(|member| Some(member.id) == finding.member_id) else {
            continue;
        };
        let lookup = tokio::net::lookup_host(&member.peer_address);
        if let Ok(Err(_)) = tokio::time::timeout(Duration::from_secs(2), lookup).await {
            finding.remedy = format!(
                "the host name of {} does not resolve here: check its spelling and DNS. Otherwise, {}",
                member.peer_address, finding.remedy
            );
        }
    }
}

/// Formats one result of the cluster health check for display. A result that concerns one member gets the
/// prefix `member ID:`, unless its message already names that member.
pub(super) fn describe(finding: &v1::Finding) -> String {
    match finding.member_id {
        Some(id) if !finding.what.contains(&format!("member {id}")) => {
            format!("member {id}: {}", line(&finding.what))
        }
        _ => line(&finding.what).to_string(),
    }
}

fn severity(finding: &v1::Finding) -> (&'static str, fn(&Style, &str) -> String) {
    match finding.severity() {
        v1::Severity::Critical => ("critical", Style::bad),
        v1::Severity::Warning | v1::Severity::Unspecified => ("warning", Style::warn),
        v1::Severity::Note => ("note", Style::dim),
    }
}

fn render(style: &Style, health: &v1::HealthResponse) -> String {
    let mut lines = Vec::new();
    if health.is_healthy {
        let up = health.members.iter().filter(|member| member.responds()).count();
        let leader =
            health.leader_id.map_or(String::new(), |leader| format!(", member {leader} is the leader"));
        lines.push(style.good(&format!("healthy: {up} of {} members respond{leader}", health.members.len())));
    }
    for finding in &health.findings {
        let (word, paint) = severity(finding);
        lines.push(format!("{}  {}", paint(style, &format!("{word:8}")), describe(finding)));
        lines.push(format!("          {}", style.dim(&line(&finding.remedy))));
    }
    lines.join("\n")
}
