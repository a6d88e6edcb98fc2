//! `quorate service`: shows and changes services and their instances.
//!
//! - [`register`] registers an instance, with [`check_options`], and optionally runs its [`command`].
//! - [`show`] prints the instances, including [`absent`] ones in maintenance, and [`checks`] their health checks.
//! - [`watch`](mod@watch) prints changes, and [`policy`] manages the load balancing policy.
//! - [`scale`] previews autoscaling, and [`demand`] reports waiting requests.

mod absent;
mod check_options;
mod checks;
mod cluster_label;
mod command;
mod demand;
mod ids;
mod own_address;
mod policy;
mod reachability;
mod register;
mod scale;
mod show;
pub mod warnings;
mod watch;

use std::time::Duration;

use clap::Subcommand;
use quorate::admin::Authorized;
use quorate_core::registry::ServiceName;
use quorate_core::registry::names::to_label;
use quorate_proto::v1;
use serde::Serialize;

use self::ids::{find_any_id, find_id};
pub use self::show::{InstanceJson, instance};

use crate::api::{Call, RegistryClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::{milliseconds, parse_duration};

/// Register, discover and watch service instances.
///
/// SERVICE is a name, or NAMESPACE/NAME.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    Register(Box<register::RegisterArguments>),
    /// List the services.
    List {
        /// List only this namespace.
        #[arg(long)]
        namespace: Option<String>,
    },
    Show(show::ShowArguments),
    Checks(checks::ChecksArguments),
    Heartbeat(checks::HeartbeatArguments),
    Watch(watch::WatchArguments),
    /// Drain an instance: stop sending it new requests and, with --window, remove it later.
    Drain {
        /// Service, as NAME or NAMESPACE/NAME.
        #[arg(value_parser = parse_service)]
        service: ServiceName,
        /// Id of the instance.
        id: String,
        /// Remove the instance after this long. If omitted, the instance is not removed. An instance of Consul's API takes
        /// no window, because the next process with its id could be removed instead.
        #[arg(long, value_parser = parse_duration)]
        window: Option<Duration>,
    },
    /// Put an instance into maintenance until `resume`, even if it registers again or has just expired.
    Maintenance {
        /// Service, as NAME or NAMESPACE/NAME.
        #[arg(value_parser = parse_service)]
        service: ServiceName,
        /// Id of the instance.
        id: String,
        /// Reason to show with the instance.
        #[arg(long)]
        reason: Option<String>,
    },
    /// Return a draining instance, or one in maintenance, to service.
    Resume {
        /// Service, as NAME or NAMESPACE/NAME.
        #[arg(value_parser = parse_service)]
        service: ServiceName,
        /// Id of the instance.
        id: String,
    },
    /// Remove an instance, even if another client registered it.
    Deregister {
        /// Service, as NAME or NAMESPACE/NAME.
        #[arg(value_parser = parse_service)]
        service: ServiceName,
        /// Id of the instance.
        id: String,
    },
    /// Allow another cluster to import a service (see `quorate link`).
    Export {
        /// Service, as NAME or NAMESPACE/NAME.
        #[arg(value_parser = parse_service)]
        service: ServiceName,
        /// Name of the importing cluster, which its operator chose with `quorate link create --as`.
        #[arg(long, value_name = "NAME")]
        to: String,
        /// Stop exporting the service.
        #[arg(long)]
        stop: bool,
    },
    Policy(Box<policy::PolicyArguments>),
    Scale(scale::ScaleArguments),
    Demand(demand::DemandArguments),
}

/// Parses `NAME` or `NAMESPACE/NAME`, where the name may be one that a client of Consul's API registered.
pub fn parse_service(text: &str) -> Result<ServiceName, String> {
    let (namespace, name) = text.split_at(text.find('/').map_or(0, |slash| slash + 1));
    if name.is_empty() {
        parse_new_service(text)
    } else {
        parse_new_service(&format!("{namespace}{}", to_label(name)))
    }
}

/// Parses `NAME` or `NAMESPACE/NAME`, where both are DNS labels.
fn parse_new_service(text: &str) -> Result<ServiceName, String> {
    text.parse().map_err(|error: quorate_core::error::Error| error.detail)
}

/// Like [`find_id`], but fetches the instances.
async fn resolve_id(context: &mut Context, service: &ServiceName, given: String) -> Outcome<String> {
    find_id(&list_instances(context, service).await?.unwrap_or_default(), given)
}

/// Returns a service's instances, or `None` if the caller may not list them.
async fn list_instances(context: &mut Context, service: &ServiceName) -> Outcome<Option<Vec<v1::Instance>>> {
    let request = v1::DiscoverRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        credentials: context.api.credentials(),
        ..Default::default()
    };
    let discover = async |client: &mut RegistryClient<Authorized>, request: v1::DiscoverRequest| {
        match client.discover(request).await {
            // A caller may be allowed to change an instance without listing the service.
            Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(tonic::Response::new(None)),
            response => Ok(response?.map(|response| Some(response.instances))),
        }
    };
    context.api.call(Call::Read, discover, &request).await
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("expected KEY=VALUE")?;
    Ok((key.into(), value.into()))
}

/// Returns the style for an instance status.
pub fn paint_status(status: &str) -> fn(&Style, &str) -> String {
    match status {
        "passing" => Style::good,
        "critical" => Style::bad,
        _ => Style::warn,
    }
}

pub async fn run(command: ServiceCommand, context: &mut Context) -> Outcome {
    match command {
        ServiceCommand::Register(arguments) => register::run(*arguments, context).await,
        ServiceCommand::List { namespace } => list(context, namespace).await,
        ServiceCommand::Show(arguments) => show::run(arguments, context).await,
        ServiceCommand::Checks(arguments) => checks::list(arguments, context).await,
        ServiceCommand::Heartbeat(arguments) => checks::heartbeat(arguments, context).await,
        ServiceCommand::Watch(arguments) => watch::run(arguments, context).await,
        ServiceCommand::Drain { service, id, window } => {
            let window_ms = window.map_or(0, milliseconds);
            set_mode(context, service, id, v1::Mode::Draining, window_ms, None).await
        }
        ServiceCommand::Maintenance { service, id, reason } => {
            set_mode(context, service, id, v1::Mode::Maintenance, 0, reason).await
        }
        ServiceCommand::Resume { service, id } => {
            set_mode(context, service, id, v1::Mode::Serving, 0, None).await
        }
        ServiceCommand::Deregister { service, id } => deregister(context, service, id).await,
        ServiceCommand::Export { service, to, stop } => {
            if !stop {
                policy::warn_of_export(context, &service).await;
            }
            let (namespace, service) = (service.namespace().into(), service.service().into());
            let request = v1::ExportRequest { namespace, service, to, stop, ..Default::default() };
            super::link::export(context, request).await
        }
        ServiceCommand::Policy(arguments) => policy::run(*arguments, context).await,
        ServiceCommand::Scale(arguments) => scale::run(arguments, context).await,
        ServiceCommand::Demand(arguments) => demand::run(arguments, context).await,
    }
}

async fn list(context: &mut Context, namespace: Option<String>) -> Outcome {
    let request = v1::ListServicesRequest {
        namespace: namespace.unwrap_or_default(),
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let response = context.api.call(Call::Read, RegistryClient::list_services, &request).await?;
    context.api.observe_zxid(response.zxid);
    context.output.show(&response, |style| {
        if response.services.is_empty() {
            return style.dim("no services");
        }
        let mut table = Table::new(&["NAMESPACE", "SERVICE", "INSTANCES", "USABLE", "VERSION"]);
        for service in &response.services {
            let is_short = service.usable < service.instances;
            table.row(vec![
                Cell::text(&service.namespace),
                Cell::text(&service.service),
                Cell::number(service.instances),
                Cell::number(service.usable).painted(if is_short { Style::warn } else { Style::good }),
                Cell::number(service.version),
            ]);
        }
        let mut text = table.render(style);
        for service in response.services.iter().filter(|service| service.panicking) {
            text += &style.bad(&format!(
                "{}/{} is in panic mode: too few instances are usable, so unhealthy ones receive traffic \
                 too\n",
                service.namespace, service.service
            ));
        }
        text
    })
}

/// The JSON output of a change to one instance.
#[derive(Debug, Serialize)]
struct ChangedJson {
    service: String,
    id: String,
    zxid: u64,
}

/// Prints a change to one instance, and makes later reads see it.
fn show_change(context: &mut Context, service: &ServiceName, id: &str, zxid: u64, text: String) -> Outcome {
    context.api.observe_zxid(zxid);
    context.output.show(&ChangedJson { service: service.to_string(), id: id.into(), zxid }, |_| text)
}

async fn set_mode(
    context: &mut Context,
    service: ServiceName,
    id: String,
    mode: v1::Mode,
    drain_window_ms: u32,
    reason: Option<String>,
) -> Outcome {
    let instances = list_instances(context, &service).await?;
    let id = find_any_id(context, &service, instances.as_deref().unwrap_or_default(), id).await?;
    let is_absent = instances.is_some_and(|instances| instances.iter().all(|instance| instance.id != id));
    let request = v1::SetModeRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        instance_id: id.clone(),
        mode: mode.into(),
        drain_window_ms,
        reason: reason.unwrap_or_default(),
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
    };
    let zxid = context.api.call(Call::IdempotentWrite, RegistryClient::set_mode, &request).await?.zxid;
    let new_state = match mode {
        v1::Mode::Serving if is_absent => "is no longer in maintenance, but is not registered",
        v1::Mode::Serving => "is serving again",
        v1::Mode::Draining => "is draining",
        v1::Mode::Maintenance => "is in maintenance",
    };
    show_change(context, &service, &id, zxid, format!("{id} of {service} {new_state}"))
}

async fn deregister(context: &mut Context, service: ServiceName, id: String) -> Outcome {
    let instances = list_instances(context, &service).await?.unwrap_or_default();
    let id = find_any_id(context, &service, &instances, id).await?;
    let request = v1::DeregisterRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        instance_id: id.clone(),
        lease: None,
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
    };
    let zxid = context.api.call(Call::IdempotentWrite, RegistryClient::deregister, &request).await?.zxid;
    if zxid == 0 {
        return Err(Failure::not_found(format!("{service} has no instance {id}")));
    }
    show_change(context, &service, &id, zxid, format!("instance {id} of {service} is deregistered"))
}
