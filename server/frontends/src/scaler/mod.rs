//! KEDA's external scaler, on the clients' port: how many instances a service needs.
//!
//! Two metrics: the load that instances report, and the requests that callers report as waiting, which also wake a service
//! without instances. Every member tells the same, because KEDA asks any of them. Smoothing is the autoscaler's business.
//!
//! GetMetricSpec looks at nothing but the trigger's metadata: KEDA uses its fallback only while that answers.
//! The others fail without a quorum, as a made-up 0 would end all instances.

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

/// The sum of the instances' load: 1 is one instance at its capacity.
const LOAD: &str = "quorate-load";
/// Requests that wait for an instance.
const WAITING: &str = "quorate-waiting";
/// What one instance should have of them, unless the trigger says otherwise.
const TARGETS: [(&str, &str, f64); 2] = [(LOAD, "targetLoad", 0.7), (WAITING, "targetWaiting", 10.0)];
/// Between two looks for somebody who wants to hear of changes.
const LOOK: Duration = Duration::from_secs(1);

/// The service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ScalerDoor {
    callers: Callers,
}

/// What is going on at a service.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Work {
    load: f64,
    waiting: f64,
    is_active: bool,
}

impl ScalerDoor {
    /// On one member.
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
        // One that does not say how busy it is counts as busy enough.
        let loads: Vec<f64> =
            serving.map(|one| one.load.map_or(target, |load| f64::from(load) / 1000.0)).collect();
        let is_active = waiting > 0.0 || loads.iter().any(|load| *load > 0.0);
        Ok(Work { load: loads.iter().sum(), waiting, is_active })
    }
}

/// Which service a trigger is for.
fn service_in(metadata: &HashMap<String, String>) -> Result<ServiceName, Error> {
    let named = |key: &str| metadata.get(key).map(String::as_str).unwrap_or_default();
    if named("service").is_empty() {
        let detail = "service is missing in the trigger's metadata: service: NAME, or NAMESPACE/NAME";
        return Err(Error::new(ErrorKind::BadArguments, detail));
    }
    match named("service").split_once('/') {
        Some((namespace, service)) => ServiceName::new(namespace, service),
        None => ServiceName::new(named("serviceNamespace"), named("service")),
    }
}

/// How much of a metric is right for one instance.
fn target_in(metadata: &HashMap<String, String>, metric: &str) -> Result<f64, Error> {
    let Some((_, key, usual)) = TARGETS.iter().find(|(name, ..)| *name == metric) else {
        let detail = format!("metricName: {metric:?} is neither {LOAD} nor {WAITING}");
        return Err(Error::new(ErrorKind::BadArguments, detail));
    };
    let Some(text) = metadata.get(*key) else { return Ok(*usual) };
    let target = text.trim().parse().ok().filter(|target: &f64| target.is_finite() && *target > 0.0);
    target.ok_or_else(|| Error::new(ErrorKind::BadArguments, format!("{key}: {text:?} is no number above 0")))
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
                        // Nothing is known to have changed.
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
            // What is wrong with a number is said where the metric is asked for.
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
