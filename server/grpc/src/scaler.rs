//! A KEDA external scaler, served on the client port. It provides the metrics from which KEDA scales a
//! service.
//!
//! There are two metrics: the load that instances report, and the number of waiting requests that callers
//! report. Waiting requests let KEDA scale a service up from zero instances. A trigger can select one of them. All members return the same
//! values, because KEDA may query any of them. The values are not smoothed; the autoscaler does that.
//!
//! Without a quorum, the methods that report values fail, because reporting 0 would scale the service to
//! zero. KEDA then uses its fallback replica count, but only if `GetMetricSpec` still succeeds.
//! `GetMetricSpec` therefore reads only the trigger's metadata, and needs no quorum.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures_util::stream::{BoxStream, unfold};
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::{Instance, ServiceName, Status as InstanceStatus};
use quorate_proto::keda;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use crate::caller::{ServiceContext, to_status};

/// A metric, and the keys of a trigger's metadata that concern it.
#[derive(Debug, PartialEq)]
struct Metric {
    name: &'static str,
    /// The value of the key `metric` that selects this metric.
    short_name: &'static str,
    /// The key for the value per instance that the autoscaler aims at.
    target_key: &'static str,
    default_target: f64,
    /// The key for the value above which the service is active. The default is 0.
    activation_key: &'static str,
}

/// The total load of the local instances that receive traffic. A value of 1 equals one instance at full capacity.
const LOAD: Metric = Metric {
    name: "quorate-load",
    short_name: "load",
    target_key: "targetLoad",
    default_target: 0.7,
    activation_key: "activationLoad",
};
/// The number of requests waiting for an instance.
const WAITING: Metric = Metric {
    name: "quorate-waiting",
    short_name: "waiting",
    target_key: "targetWaiting",
    default_target: 10.0,
    activation_key: "activationWaiting",
};
const METRICS: &[Metric] = &[LOAD, WAITING];
/// How often `StreamIsActive` checks for a change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The `ExternalScaler` gRPC service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ScalerService {
    pub(crate) context: ServiceContext,
}

/// The current load of a service and its number of waiting requests.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Usage {
    load: f64,
    waiting: f64,
    is_active: bool,
}

impl ScalerService {
    async fn usage(
        &self,
        metadata: &HashMap<String, String>,
        identities: &[Identity],
    ) -> Result<Usage, Error> {
        let service = parse_service(metadata)?;
        let (metrics, target) = (parse_metrics(metadata)?, parse_target(metadata, &LOAD)?);
        let discovery = &self.context.discovery;
        discovery.directory().wait_fresh(Consistency::Linearizable).await?;
        discovery.directory().check_readable(&service, identities)?;
        let waiting = discovery.demand().waiting(&service).await? as f64;
        let known = discovery.directory().service(&service);
        discovery.directory().check_access(&known, identities)?;
        let entries = discovery.directory().visible(&service, known.entries(), identities);
        let stored = discovery.directory().visible_policy(&known, identities);
        let (policy, routes) = stored.map(|entry| (entry.policy.clone(), known.routes())).unwrap_or_default();
        let selection = known.select(&policy, &Locale::default(), entries.iter().copied(), |_| true);
        let routed = routes.iter().flat_map(|route| route.pools(&selection)).flat_map(|pool| pool.entries);
        let receiving: BTreeSet<&String> =
            selection.entries().chain(routed).map(|entry| &entry.instance.id).collect();
        // The autoscaler runs only this cluster's instances. If it counted those of a linked cluster, two clusters
        // that import from each other would scale each other up.
        let own: Vec<&Instance> =
            entries.iter().filter(|entry| !entry.is_imported()).map(|entry| &entry.instance).collect();
        // An instance that reports no load is assumed to be at the target load.
        let add_load =
            |sum: f64, one: &&Instance| sum + one.load.map_or(target, |load| f64::from(load) / 1000.0);
        let load = own.iter().filter(|one| receiving.contains(&one.id)).fold(0.0, add_load);
        // A failure of all checks must not scale a busy service to zero, even without panic mode.
        let has_failed = |one: &Instance| one.status() == InstanceStatus::Critical && !one.has_never_passed();
        let failed_load =
            own.iter().filter(|one| has_failed(one) && !receiving.contains(&one.id)).fold(0.0, add_load);
        // Instances that are starting or shutting down say nothing about the load.
        let is_measured =
            own.iter().any(|one| !one.has_never_passed() && one.status() != InstanceStatus::Draining);
        let measured = is_measured.then_some(load + failed_load);
        let mut is_active = false;
        for metric in metrics {
            let threshold = parse_activation(metadata, metric)?;
            is_active |= match *metric == LOAD {
                true => discovery.demand().is_loaded(&service, measured, threshold).await?,
                false => waiting > threshold,
            };
        }
        if own.iter().all(|one| one.has_never_passed()) && !is_active {
            discovery.directory().check_absence()?;
        }
        Ok(Usage { load, waiting, is_active })
    }
}

/// Parses the service name from a trigger's metadata.
fn parse_service(metadata: &HashMap<String, String>) -> Result<ServiceName, Error> {
    let named = |key: &str| metadata.get(key).map(String::as_str).unwrap_or_default();
    if named("service").is_empty() {
        let detail = "the KEDA trigger's metadata has no service key: set service to NAME or NAMESPACE/NAME";
        return Err(Error::bad_arguments(detail));
    }
    match named("service").split_once('/') {
        Some((namespace, service)) => ServiceName::new(namespace, service),
        None => ServiceName::new(named("serviceNamespace"), named("service")),
    }
}

/// Returns the metric that a trigger's metadata selects, or else all metrics.
fn parse_metrics(metadata: &HashMap<String, String>) -> Result<&'static [Metric], Error> {
    let Some(text) = metadata.get("metric") else { return Ok(METRICS) };
    let selected = METRICS.iter().find(|metric| [metric.short_name, metric.name].contains(&text.trim()));
    let unknown = || Error::bad_arguments(format!("metric: {text:?} is neither load nor waiting"));
    selected.map(std::slice::from_ref).ok_or_else(unknown)
}

/// Returns the per-instance target of `metric` from a trigger's metadata, or its default.
fn parse_target(metadata: &HashMap<String, String>, metric: &Metric) -> Result<f64, Error> {
    let key = metric.target_key;
    let Some(text) = metadata.get(key) else { return Ok(metric.default_target) };
    let target = text.trim().parse().ok().filter(|target: &f64| target.is_finite() && *target > 0.0);
    target.ok_or_else(|| Error::bad_arguments(format!("{key}: {text:?} is not a positive number")))
}

/// Returns the activation threshold of `metric` from a trigger's metadata.
fn parse_activation(metadata: &HashMap<String, String>, metric: &Metric) -> Result<f64, Error> {
    let key = metric.activation_key;
    let Some(text) = metadata.get(key) else { return Ok(0.0) };
    let threshold =
        text.trim().parse().ok().filter(|threshold: &f64| threshold.is_finite() && *threshold >= 0.0);
    threshold.ok_or_else(|| Error::bad_arguments(format!("{key}: {text:?} is not a number of at least 0")))
}

#[tonic::async_trait]
impl keda::external_scaler_server::ExternalScaler for ScalerService {
    async fn is_active(
        &self,
        request: Request<keda::ScaledObjectRef>,
    ) -> Result<Response<keda::IsActiveResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let usage = self.usage(&message.scaler_metadata, &identities).await.map_err(to_status)?;
        Ok(Response::new(keda::IsActiveResponse { result: usage.is_active }))
    }

    type StreamIsActiveStream = BoxStream<'static, Result<keda::IsActiveResponse, Status>>;

    async fn stream_is_active(
        &self,
        request: Request<keda::ScaledObjectRef>,
    ) -> Result<Response<Self::StreamIsActiveStream>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        parse_service(&message.scaler_metadata).map_err(to_status)?;
        let frontend = self.clone();
        let changes = unfold(None, move |last_sent: Option<bool>| {
            let (frontend, message, identities) = (frontend.clone(), message.clone(), identities.clone());
            async move {
                loop {
                    if last_sent.is_some() {
                        sleep(POLL_INTERVAL).await;
                    }
                    match frontend.usage(&message.scaler_metadata, &identities).await {
                        Ok(usage) if last_sent == Some(usage.is_active) => {}
                        Ok(usage) => {
                            let response = keda::IsActiveResponse { result: usage.is_active };
                            return Some((Ok(response), Some(usage.is_active)));
                        }
                        // Keep the stream open and retry. Meanwhile, KEDA keeps using the last reported
                        // value.
                        Err(error) if error.kind.is_retryable() => sleep(POLL_INTERVAL).await,
                        Err(error) => return Some((Err(to_status(error)), last_sent)),
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(changes)))
    }

    async fn get_metric_spec(
        &self,
        request: Request<keda::ScaledObjectRef>,
    ) -> Result<Response<keda::GetMetricSpecResponse>, Status> {
        let metadata = request.into_inner().scaler_metadata;
        // This method must not fail, or KEDA would not apply its fallback. Use the default for an invalid
        // setting; `GetMetrics` reports the error.
        let specs = parse_metrics(&metadata).unwrap_or(METRICS).iter().map(|metric| {
            let target = parse_target(&metadata, metric).unwrap_or(metric.default_target);
            let target_size = (target.ceil() as i64).max(1);
            keda::MetricSpec { metric_name: metric.name.into(), target_size, target_size_float: target }
        });
        Ok(Response::new(keda::GetMetricSpecResponse { metric_specs: specs.collect() }))
    }

    async fn get_metrics(
        &self,
        request: Request<keda::GetMetricsRequest>,
    ) -> Result<Response<keda::GetMetricsResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let metadata = message.scaled_object_ref.unwrap_or_default().scaler_metadata;
        let Some(metric) = METRICS.iter().find(|metric| metric.name == message.metric_name) else {
            let detail = format!(
                "metricName: {:?} is neither {} nor {}",
                message.metric_name, LOAD.name, WAITING.name
            );
            return Err(to_status(Error::bad_arguments(detail)));
        };
        parse_target(&metadata, metric).map_err(to_status)?;
        let usage = self.usage(&metadata, &identities).await.map_err(to_status)?;
        let value = if *metric == LOAD { usage.load } else { usage.waiting };
        let metric_value = keda::MetricValue {
            metric_name: message.metric_name,
            metric_value: value.ceil() as i64,
            metric_value_float: value,
        };
        Ok(Response::new(keda::GetMetricsResponse { metric_values: vec![metric_value] }))
    }
}
