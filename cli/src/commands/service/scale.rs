//! `quorate service scale`: previews an autoscaler's decision, using the same RPCs as KEDA.

use std::collections::HashMap;

use clap::Args;
use quorate_core::registry::ServiceName;
use quorate_proto::keda;
use serde::Serialize;

use super::parse_service;
use crate::api::{Call, ExternalScalerClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};

/// Show how many instances an autoscaler would run now.
#[derive(Args, Debug)]
pub struct ScaleArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
    /// Only preview the result. This flag is required, because quorate itself never starts or stops
    /// instances.
    #[arg(long, required = true)]
    dry_run: bool,
    /// Target load per instance, as a fraction of the instance's capacity (1 means fully loaded).
    #[arg(long)]
    target_load: Option<f64>,
    /// Target number of waiting requests per instance.
    #[arg(long)]
    target_waiting: Option<f64>,
    /// Use only this metric, like a trigger's `metric`.
    #[arg(long, value_parser = ["load", "waiting"])]
    metric: Option<String>,
    /// Total load above which the service is active. Default: 0.
    #[arg(long, value_name = "LOAD")]
    activation_load: Option<f64>,
    /// Number of waiting requests above which the service is active. Default: 0.
    #[arg(long, value_name = "REQUESTS")]
    activation_waiting: Option<f64>,
    /// Count only the pods of this Kubernetes source. Empty selects the instances without one.
    #[arg(long)]
    source: Option<String>,
    /// Count only the instances of this release.
    #[arg(long)]
    release: Option<String>,
    /// Count only the instances in this zone.
    #[arg(long)]
    zone: Option<String>,
    /// Count only the instances with this tag.
    #[arg(long)]
    tag: Option<String>,
    /// Minimum number of instances.
    #[arg(long, default_value_t = 0)]
    min: u64,
    /// Maximum number of instances.
    #[arg(long, default_value_t = 100)]
    max: u64,
}

#[derive(Debug, Serialize)]
struct ScaleJson {
    service: String,
    active: bool,
    instances: u64,
    metrics: Vec<MetricJson>,
}

#[derive(Debug, Serialize)]
struct MetricJson {
    metric: String,
    value: f64,
    target: f64,
    instances: u64,
}

pub async fn run(arguments: ScaleArguments, context: &mut Context) -> Outcome {
    let ScaleArguments { service, metric, source, release, zone, tag, min, max, .. } = arguments;
    if min > max {
        return Err(Failure::usage(format!("--min {min} exceeds --max {max}")));
    }
    let given = [
        ("targetLoad", arguments.target_load),
        ("targetWaiting", arguments.target_waiting),
        ("activationLoad", arguments.activation_load),
        ("activationWaiting", arguments.activation_waiting),
    ];
    let given = given.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.to_string())));
    let texts = [("metric", metric), ("source", source), ("release", release), ("zone", zone), ("tag", tag)];
    let scaler_metadata: HashMap<String, String> = given
        .chain(texts.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))))
        .chain([("service".to_owned(), format!("{}/{}", service.namespace(), service.service()))])
        .collect();
    let trigger = keda::ScaledObjectRef { scaler_metadata, ..Default::default() };
    let specs = context.api.call(Call::Read, ExternalScalerClient::get_metric_spec, &trigger).await?;
    let active = context.api.call(Call::Read, ExternalScalerClient::is_active, &trigger).await?.result;
    let mut metrics = Vec::new();
    for spec in specs.metric_specs {
        let request = keda::GetMetricsRequest {
            scaled_object_ref: Some(trigger.clone()),
            metric_name: spec.metric_name.clone(),
        };
        let response = context.api.call(Call::Read, ExternalScalerClient::get_metrics, &request).await?;
        let value = response.metric_values.first().map_or(0.0, |value| value.metric_value_float);
        // The autoscaler counts in thousandths, in which a sum of eight targets does not exceed eight times the target.
        let thousandths = |number: f64| (number * 1000.0).round() as u64;
        let instances = thousandths(value).div_ceil(thousandths(spec.target_size_float).max(1));
        metrics.push(MetricJson {
            metric: spec.metric_name,
            value,
            target: spec.target_size_float,
            instances,
        });
    }
    let desired = metrics.iter().map(|metric| metric.instances).max().unwrap_or(0);
    // As in KEDA, scaling from zero depends on `IsActive` rather than on the metrics.
    let instances = if active { desired.max(1).clamp(min, max) } else { min };
    let document = ScaleJson { service: service.to_string(), active, instances, metrics };
    context.output.show(&document, |style| {
        let mut table = Table::new(&["METRIC", "CURRENT", "TARGET", "INSTANCES"]);
        for metric in &document.metrics {
            table.row(vec![
                Cell::text(&metric.metric),
                Cell::text(format!("{:.2}", metric.value)),
                Cell::text(metric.target.to_string()),
                Cell::number(metric.instances),
            ]);
        }
        let verdict = style.good(&format!(
            "based on the current metrics, {} would run {} instances",
            document.service, document.instances
        ));
        let is_remembered = document.active && desired == 0;
        let note = if is_remembered {
            "\nit stays active because it had load before its last instance left"
        } else {
            ""
        };
        format!("{}{verdict}{note}", table.render(style))
    })
}
