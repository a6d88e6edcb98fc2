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

mod load;

use std::collections::HashMap;
use std::time::Duration;

use futures_util::stream::{BoxStream, unfold};
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::ServiceName;
use quorate_core::registry::locality::Locale;
use quorate_proto::keda;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use self::load::{Selector, Workload};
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
/// Keeps the load of a whole number of instances from being rounded up to one more.
const ROUNDING_ERROR: f64 = 1e-6;
/// How often `StreamIsActive` checks for a change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The `ExternalScaler` gRPC service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ScalerService {
    pub(crate) context: ServiceContext,
}

/// The current load of a service and its number of waiting requests.
#[derive(Debug)]
struct Usage {
    load: Result<f64, Error>,
    waiting: f64,
    is_active: bool,
}

impl ScalerService {
    async fn usage(&self, trigger: &keda::ScaledObjectRef, identities: &[Identity]) -> Result<Usage, Error> {
        let metadata = &trigger.scaler_metadata;
        let named = parse_service(metadata)?;
        let (metrics, target) = (parse_metrics(metadata)?, parse_target(metadata, &LOAD)?);
        let discovery = &self.context.discovery;
        discovery.directory().wait_fresh(Consistency::Linearizable).await?;
        let service = self.resolve(named, trigger, identities);
        discovery.directory().check_readable(&service, identities)?;
        let waiting = discovery.demand().waiting(&service).await? as f64;
        let known = discovery.directory().service(&service);
        discovery.directory().check_access(&known, identities)?;
        let entries = discovery.directory().visible(&service, known.parsed_entries(), identities);
        let stored = discovery.directory().visible_policy(&known, identities);
        let (policy, routes) = stored.map(|entry| (entry.policy.clone(), known.routes())).unwrap_or_default();
        let selection =
            known.select(&policy, &Locale::default(), entries.iter().map(|entry| entry.entry()), |_| true);
        let routed = routes.iter().flat_map(|route| route.pools(&selection)).flat_map(|pool| pool.entries);
        let selector = Selector::parse(metadata);
        let workload = Workload {
            instances: entries.iter().copied().filter(|entry| selector.matches(entry)).collect(),
            receiving: selection.entries().chain(routed).map(|entry| entry.instance.id.as_str()).collect(),
            target,
        };
        let mut is_active = false;
        for metric in metrics {
            let threshold = parse_activation(metadata, metric)?;
            is_active |= match *metric == LOAD {
                true => {
                    // Otherwise a service whose instances have all crashed would look idle.
                    let last = discovery.demand().last_load(&service, selector.key())?;
                    let load = workload.activity(last.load).unwrap_or(last.load);
                    last.update(load, |load| load > threshold).await
                }
                false => waiting > threshold,
            };
        }
        if workload.instances.iter().all(|entry| entry.state().has_never_passed()) && !is_active {
            discovery.directory().check_absence()?;
        }
        let last = discovery.demand().last_load(&service, Some(format!("{:?} {target}", selector.key())))?;
        let load = workload.load(if is_active { last.load } else { 0.0 });
        if let Ok(load) = load {
            last.update(load, |load| (load / target - ROUNDING_ERROR).ceil()).await;
        }
        Ok(Usage { load, waiting, is_active })
    }

    /// Returns the service that a trigger means. Without a namespace, that is the one in `default` while it is in use,
    /// because released triggers rely on that, and otherwise the one in the ScaledObject's namespace.
    fn resolve(
        &self,
        named: ServiceName,
        trigger: &keda::ScaledObjectRef,
        identities: &[Identity],
    ) -> ServiceName {
        let value = |key: &str| trigger.scaler_metadata.get(key).map_or("", String::as_str);
        if value("service").contains('/') || !value("serviceNamespace").is_empty() {
            return named;
        }
        let Ok(own) = ServiceName::new(&trigger.namespace, named.service()) else { return named };
        let discovery = &self.context.discovery;
        let is_readable = |name: &ServiceName| {
            self.context.coordinator.authorizer().roles_permit(&name.path(), Permissions::READ, identities)
        };
        let is_in_use =
            discovery.directory().service(&named).has_instances() || discovery.demand().is_known(&named);
        if is_in_use && is_readable(&named) || !is_readable(&own) { named } else { own }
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
        let usage = self.usage(&message, &identities).await.map_err(to_status)?;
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
                    match frontend.usage(&message, &identities).await {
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
        let trigger = message.scaled_object_ref.unwrap_or_default();
        let Some(metric) = METRICS.iter().find(|metric| metric.name == message.metric_name) else {
            let detail = format!(
                "metricName: {:?} is neither {} nor {}",
                message.metric_name, LOAD.name, WAITING.name
            );
            return Err(to_status(Error::bad_arguments(detail)));
        };
        parse_target(&trigger.scaler_metadata, metric).map_err(to_status)?;
        let usage = self.usage(&trigger, &identities).await.map_err(to_status)?;
        let value = if *metric == LOAD { usage.load.map_err(to_status)? } else { usage.waiting };
        let metric_value = keda::MetricValue {
            metric_name: message.metric_name,
            metric_value: value.ceil() as i64,
            metric_value_float: value,
        };
        Ok(Response::new(keda::GetMetricsResponse { metric_values: vec![metric_value] }))
    }
}
