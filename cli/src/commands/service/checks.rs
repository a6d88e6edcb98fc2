//! `quorate service checks` shows the results of health checks, and `quorate service heartbeat` reports to a TTL
//! check.

use clap::{Args, ValueEnum};
use quorate_core::registry::ServiceName;
use quorate_proto::v1;
use serde::Serialize;

use super::{find_id, paint_status, parse_service, resolve_id, show, show_change};
use crate::api::{Call, RegistryClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};

/// Show each health check of a service's instances, with its last result.
#[derive(Args, Debug)]
pub struct ChecksArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
    /// Show only this instance.
    id: Option<String>,
}

/// Send a heartbeat for an instance's TTL check.
#[derive(Args, Debug)]
pub struct HeartbeatArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
    /// Id of the instance.
    id: String,
    /// Id of the check. Required if the instance has several TTL checks.
    #[arg(long, value_name = "ID")]
    check: Option<String>,
    /// Health to report.
    #[arg(long, value_enum, default_value = "passing")]
    health: ReportedHealth,
    /// Text to show as the check's last result.
    #[arg(long)]
    note: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ReportedHealth {
    Passing,
    Warning,
    Critical,
}

/// A health check in JSON output.
#[derive(Debug, Serialize)]
pub struct CheckJson {
    id: String,
    kind: String,
    status: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    reason: String,
    /// The most recent result of the check. Absent if the cluster's current leader has not recorded a result
    /// yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    last: Option<LastJson>,
}

#[derive(Debug, Serialize)]
struct LastJson {
    status: &'static str,
    output: String,
    age_ms: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    removal_suspended: bool,
}

#[derive(Debug, Serialize)]
struct ChecksJson {
    service: String,
    checks: Vec<InstanceCheckJson>,
}

#[derive(Debug, Serialize)]
struct InstanceCheckJson {
    instance: String,
    #[serde(flatten)]
    check: CheckJson,
}

impl From<v1::CheckResult> for CheckJson {
    fn from(wire: v1::CheckResult) -> CheckJson {
        let name = |health| match health {
            v1::Health::Passing => "passing",
            v1::Health::Warning => "warning",
            v1::Health::Critical => "critical",
        };
        let status = name(wire.health());
        let last = wire.last.map(|last| LastJson {
            status: name(last.health()),
            output: last.output,
            age_ms: last.age_ms,
            removal_suspended: last.removal_suspended,
        });
        CheckJson { id: wire.id, kind: wire.kind, status, reason: wire.reason, last }
    }
}

impl CheckJson {
    /// Returns the check's id and the output of its most recent run. Returns `None` if that run passed or
    /// there is no result yet.
    pub fn failure(&self) -> Option<(&str, &str)> {
        let last = self.last.as_ref().filter(|last| last.status != "passing")?;
        Some((&self.id, &last.output))
    }

    /// Returns whether this check would remove its failing instance, but automatic removals are suspended
    /// because most instances are failing.
    pub fn is_removal_suspended(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.removal_suspended)
    }
}

pub async fn list(ChecksArguments { service, id }: ChecksArguments, context: &mut Context) -> Outcome {
    let mut instances = show::discover(context, &service, None, String::new()).await?.instances;
    if let Some(id) = id {
        let id = find_id(&instances, id)?;
        instances.retain(|instance| instance.id == id);
        if instances.is_empty() {
            return Err(Failure::not_found(format!("{service} has no instance {id}")));
        }
    }
    let checks = instances.into_iter().flat_map(|v1::Instance { id, check_results, .. }| {
        check_results
            .into_iter()
            .map(move |check| InstanceCheckJson { instance: id.clone(), check: check.into() })
    });
    let document = ChecksJson { service: service.to_string(), checks: checks.collect() };
    context.output.show(&document, |style| {
        if document.checks.is_empty() {
            return style.dim("no health checks");
        }
        let mut table = Table::new(&["INSTANCE", "CHECK", "KIND", "STATUS", "AGE", "LAST RESULT"]);
        for InstanceCheckJson { instance, check } in &document.checks {
            let age = check.last.as_ref().map(|last| format!("{}s", last.age_ms / 1000));
            table.row(vec![
                Cell::text(instance),
                Cell::text(&check.id),
                Cell::text(&check.kind),
                Cell::text(check.status).painted(paint_status(check.status)),
                Cell::number(age.unwrap_or_default()),
                Cell::text(check.last.as_ref().map_or(&check.reason, |last| &last.output)),
            ]);
        }
        table.render(style)
    })
}

pub async fn heartbeat(arguments: HeartbeatArguments, context: &mut Context) -> Outcome {
    let HeartbeatArguments { service, id, check, health, note } = arguments;
    let health = match health {
        ReportedHealth::Passing => v1::Health::Passing,
        ReportedHealth::Warning => v1::Health::Warning,
        ReportedHealth::Critical => v1::Health::Critical,
    };
    let id = resolve_id(context, &service, id).await?;
    let request = v1::ReportCheckRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        instance_id: id.clone(),
        check_id: check.unwrap_or_default(),
        health: health.into(),
        output: note.unwrap_or_default(),
        credentials: context.api.credentials(),
    };
    let zxid = context.api.call(Call::IdempotentWrite, RegistryClient::report_check, &request).await?.zxid;
    show_change(context, &service, &id, zxid, format!("recorded a heartbeat for instance {id} of {service}"))
}
