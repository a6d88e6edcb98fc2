//! A KEDA external scaler, served on the client port. It provides the metrics from which KEDA scales a
//! service.
//!
//! There are two metrics: the load that instances report, and the number of waiting requests that callers
//! report. The latter also scales a service up from zero. All members return the same values, because KEDA
//! may query any of them. Smoothing is left to the autoscaler.
//!
//! `GetMetricSpec` reads only the trigger's metadata, because KEDA applies its fallback only while that
//! method succeeds. The other methods fail without a quorum, since reporting 0 would scale the service to
//! zero.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::stream::{BoxStream, unfold};
use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::{Mode, ServiceName};
use quorate_core::request::Consistency;
use quorate_proto::keda;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use crate::grpc::caller::{Callers, refused};

/// Name of the metric for the total load of all instances, where 1 is one instance at full capacity.
const LOAD: &str = "quorate-load";
/// Name of the metric for the number of requests waiting for an instance.
const WAITING: &str = "quorate-waiting";
/// For each metric: its name, the trigger metadata key that sets its per-instance target, and the default
/// target.
const TARGETS: [(&str, &str, f64); 2] = [(LOAD, "targetLoad", 0.7), (WAITING, "targetWaiting", 10.0)];
/// How often `StreamIsActive` checks for a change.
const LOOK: Duration = Duration::from_secs(1);

/// The `ExternalScaler` gRPC service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ScalerDoor {
    callers: Callers,
}

/// The current load of a service and its number of waiting requests.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Work {
    load: f64,
    waiting: f64,
    is_active: bool,
}

impl ScalerDoor {
    pub fn new(callers: Callers) -> ScalerDoor {
        ScalerDoor { callers }
    }

    async fn work(&self, metadata: &HashMap<String, String>, identities: &[Identity]) -> Result<Work, Error> {
        let service = service_in(metadata)?;
        let target = target_in(metadata, LOAD)?;
        let discovery = &self.callers.discovery;
        discovery.wait_directory(Consistency::Linearizable).await?;
        discovery.check_open(&service, identities)?;
        let waiting = discovery.demand(&service).await? as f64;
        let known = discovery.service(&service);
        let entries = discovery.visible(&service, known.entries(), identities);
        let serving =
            entries.iter().map(|entry| &entry.instance).filter(|one| matches!(one.mode, Mode::Serving));
        // An instance that reports no load is assumed to be at the target load.
        let loads: Vec<f64> =
            serving.map(|one| one.load.map_or(target, |load| f64::from(load) / 1000.0)).collect();
        let is_active = waiting > 0.0 || loads.iter().any(|load| *load > 0.0);
        Ok(Work { load: loads.iter().sum(), waiting, is_active })
    }
}

/// Parses the service name from a trigger's metadata.
fn service_in(metadata: &HashMap<String, String>) -> Result<ServiceName, Error> {
    let named = |key: &str| metadata.get(key).map(String::as_str).unwrap_or_default();
    if named("service").is_empty() {
        let detail = "the trigger's metadata has no service: set service to NAME or NAMESPACE/NAME";
        return Err(Error::new(ErrorKind::BadArguments, detail));
    }
    match named("service").split_once('/') {
        Some((namespace, service)) => ServiceName::new(namespace, service),
        None => ServiceName::new(named("serviceNamespace"), named("service")),
    }
}

/// Returns the per-instance target of `metric` from a trigger's metadata, or its default.
fn target_in(metadata: &HashMap<String, String>, metric: &str) -> Result<f64, Error> {
    let Some((_, key, usual)) = TARGETS.iter().find(|(name, ..)| *name == metric) else {
        let detail = format!("metricName: {metric:?} is neither {LOAD} nor {WAITING}");
        return Err(Error::new(ErrorKind::BadArguments, detail));
    };
    let Some(text) = metadata.get(*key) else { return Ok(*usual) };
    let target = text.trim().parse().ok().filter(|target: &f64| target.is_finite() && *target > 0.0);
    target.ok_or_else(|| {
        Error::new(ErrorKind::BadArguments, format!("{key}: {text:?} is not a positive number"))
    })
}

#[tonic::async_trait]
impl keda::external_scaler_server::ExternalScaler for ScalerDoor {
    async fn is_active(
        &self,
        request: Request<keda::ScaledObjectRef>,
    ) -> Result<Response<keda::IsActiveResponse>, Status> {
        let (asked, identities) = self.callers.open(request, |_| &[])?;
        let work = self.work(&asked.scaler_metadata, &identities).await.map_err(refused)?;
        Ok(Response::new(keda::IsActiveResponse { result: work.is_active }))
    }

    type StreamIsActiveStream = BoxStream<'static, Result<keda::IsActiveResponse, Status>>;

    async fn stream_is_active(
        &self,
        request: Request<keda::ScaledObjectRef>,
    ) -> Result<Response<Self::StreamIsActiveStream>, Status> {
        let (asked, identities) = self.callers.open(request, |_| &[])?;
        service_in(&asked.scaler_metadata).map_err(refused)?;
        let door = self.clone();
        let changes = unfold(None, move |told: Option<bool>| {
            let (door, asked, identities) = (door.clone(), asked.clone(), identities.clone());
            async move {
                loop {
                    if told.is_some() {
                        sleep(LOOK).await;
                    }
                    match door.work(&asked.scaler_metadata, &identities).await {
                        Ok(work) if told == Some(work.is_active) => {}
                        Ok(work) => {
                            let answer = keda::IsActiveResponse { result: work.is_active };
                            return Some((Ok(answer), Some(work.is_active)));
                        }
                        // Keep the stream open and retry: KEDA keeps the last reported value.
                        Err(error) if error.kind.is_retryable() => sleep(LOOK).await,
                        Err(error) => return Some((Err(refused(error)), told)),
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
        let specs = TARGETS.iter().map(|(name, _, usual)| {
            // An invalid target is reported by `GetMetrics`, because this method must not fail.
            let target = target_in(&metadata, name).unwrap_or(*usual);
            let target_size = (target.ceil() as i64).max(1);
            keda::MetricSpec { metric_name: (*name).into(), target_size, target_size_float: target }
        });
        Ok(Response::new(keda::GetMetricSpecResponse { metric_specs: specs.collect() }))
    }

    async fn get_metrics(
        &self,
        request: Request<keda::GetMetricsRequest>,
    ) -> Result<Response<keda::GetMetricsResponse>, Status> {
        let (asked, identities) = self.callers.open(request, |_| &[])?;
        let metadata = asked.scaled_object_ref.unwrap_or_default().scaler_metadata;
        target_in(&metadata, &asked.metric_name).map_err(refused)?;
        let work = self.work(&metadata, &identities).await.map_err(refused)?;
        let value = if asked.metric_name == LOAD { work.load } else { work.waiting };
        let metric_value = keda::MetricValue {
            metric_name: asked.metric_name,
            metric_value: value.ceil() as i64,
            metric_value_float: value,
        };
        Ok(Response::new(keda::GetMetricsResponse { metric_values: vec![metric_value] }))
    }
}
