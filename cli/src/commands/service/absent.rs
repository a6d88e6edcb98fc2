//! The instances that are in maintenance but not registered. Each will be in maintenance if it returns.

use quorate_core::registry::ServiceName;
use quorate_proto::v1;
use serde::Serialize;

use super::InstanceJson;
use crate::api::{Call, ZnodesClient};
use crate::context::Context;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// An absent instance in JSON output.
#[derive(Debug, Serialize)]
pub struct AbsentJson {
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    maintenance_reason: String,
}

/// Returns the instances in maintenance that are not among `registered`.
pub async fn in_maintenance(
    context: &mut Context,
    service: &ServiceName,
    registered: &[InstanceJson],
) -> Vec<AbsentJson> {
    let prefix = service.maintenance_path("");
    let mut request = v1::ScanRequest {
        path: service.path(),
        after: None,
        depth: 1,
        with_data: true,
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let mut absent = Vec::new();
    // The service may have no node, and a caller may be allowed to read only its instances.
    while let Ok(page) = context.api.call(Call::Read, ZnodesClient::scan, &request).await {
        request.after = page.nodes.last().map(|node| node.path.clone());
        for node in page.nodes.into_iter().filter(|node| !node.is_denied) {
            let Some(id) = node.path.strip_prefix(&prefix) else { continue };
            if registered.iter().all(|instance| instance.id != id) {
                let maintenance_reason = String::from_utf8_lossy(&node.data.unwrap_or_default()).into_owned();
                absent.push(AbsentJson { id: id.into(), maintenance_reason });
            }
        }
        if !page.more || request.after.is_none() {
            break;
        }
    }
    absent
}

/// Renders a table of the instances to follow other output, or nothing if there are none.
pub fn render(style: &Style, absent: &[AbsentJson]) -> String {
    if absent.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["IN MAINTENANCE, NOT REGISTERED", "REASON"]);
    for instance in absent {
        table.row(vec![Cell::text(&instance.id), Cell::text(&instance.maintenance_reason)]);
    }
    format!("\n{}", table.render(style))
}
