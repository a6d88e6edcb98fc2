//! `quorate service demand`: reports how many requests are waiting for a service.

use clap::Args;
use quorate_core::registry::ServiceName;
use quorate_proto::v1;

use super::{parse_service, show_change};
use crate::api::{Call, RegistryClient};
use crate::context::Context;
use crate::failure::Outcome;

/// Report how many requests are waiting for a service, so that an autoscaler can start instances.
///
/// A report expires after one minute, so repeat the command at shorter intervals while requests are waiting.
#[derive(Args, Debug)]
pub struct DemandArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
    /// Number of waiting requests.
    waiting: u32,
    /// Name of the reporting caller. The latest reports of all callers are summed.
    #[arg(long)]
    caller: String,
}

pub async fn run(arguments: DemandArguments, context: &mut Context) -> Outcome {
    let DemandArguments { service, waiting, caller } = arguments;
    let request = v1::ReportDemandRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        caller: caller.clone(),
        waiting,
        credentials: context.api.credentials(),
    };
    // The request is idempotent, so it is safe to retry.
    context.api.call(Call::IdempotentWrite, RegistryClient::report_demand, &request).await?;
    let text = format!("{waiting} requests from {caller} are waiting for {service}");
    show_change(context, &service, &caller, 0, text)
}
