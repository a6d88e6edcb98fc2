//! `quorate service register`: registers an ephemeral or persistent service instance.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use quorate::Client;
use quorate::failover::Backoff;
use quorate::registry::{ManagedRegistration, RegistrationState};
use quorate_core::error::ErrorKind;
use quorate_core::registry::extensions::{is_reserved_key, reserved_key_error};
use quorate_core::registry::instance::WEIGHT_MAX;
use quorate_core::registry::names::check_range;
use quorate_core::registry::{Instance, Locality, ServiceName, registration};
use quorate_proto::v1;
use tokio::time::Instant;

use super::check_options::CheckOptions;
use super::{command, own_address, parse_new_service, parse_pair, show_change};
use crate::api::{Call, RegistryClient};
use crate::child;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::outage::Outage;
use crate::values::parse_duration;

/// How long to wait for the registration of a killed process to expire: the maximum TTL plus a margin.
const STALE_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(45);
/// How long the command waits for deregistration after Ctrl-C, in addition to the time that registering
/// took. If that times out, the instance is removed when its TTL expires.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Register an instance and keep it registered until Ctrl-C, or while COMMAND runs.
///
/// The instance is removed when quorate exits, or after --ttl if quorate is killed. If quorate is restarted,
/// it waits for its previous registration to expire. After an outage or a pause, it registers the instance
/// again unless the instance was deregistered or replaced. With --persistent, the instance stays until it is
/// deregistered, and the cluster can check its health.
///
/// If COMMAND is given, SIGTERM first drains the instance, and is forwarded to COMMAND after --drain. The
/// exit code is that of COMMAND. If the cluster denies the registration for good, for example after a change
/// of password, COMMAND is terminated and quorate exits with that error.
#[derive(Args, Debug)]
pub struct RegisterArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_new_service)]
    service: ServiceName,
    /// The instance's id: a DNS label, unique within the service.
    id: String,
    /// The instance's IP address or host name, or `auto` for the address from which this host reaches the cluster.
    /// Default: that address, or 127.0.0.1 if the cluster is reached through loopback or a socket.
    #[arg(long)]
    address: Option<String>,
    /// Port as NAME=NUMBER, or a number for the port named main. Can be repeated.
    #[arg(long, value_name = "[NAME=]PORT", required = true, value_parser = parse_port)]
    port: Vec<(String, u16)>,
    /// Load balancing weight, relative to the other instances.
    #[arg(long, default_value = "1", value_parser = parse_weight)]
    weight: u32,
    /// Protocol of the instance, such as grpc or http.
    #[arg(long, default_value = "")]
    protocol: String,
    /// Region of the instance.
    #[arg(long, default_value = "")]
    region: String,
    /// Zone within the region.
    #[arg(long, default_value = "")]
    zone: String,
    /// Sub-zone within the zone.
    #[arg(long, default_value = "")]
    sub_zone: String,
    /// Cluster of the instance. Empty means the local cluster.
    #[arg(long, default_value = "")]
    cluster: String,
    /// Failover priority. Instances with a lower number are used first.
    #[arg(long, default_value = "0")]
    priority: u32,
    /// Software release that the instance runs, for traffic splitting.
    #[arg(long, default_value = "")]
    release: String,
    /// Metadata to attach to the instance. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    meta: Vec<(String, String)>,
    /// Tag to attach to the instance. Can be repeated.
    #[arg(long)]
    tag: Vec<String>,
    /// Never send traffic to the instance while it is critical, even in panic mode (when so few instances are
    /// healthy that clients use all of them). Use this if a failing check is normal, as for a database
    /// replica whose check passes only on the primary.
    #[arg(long)]
    no_panic: bool,
    /// Generation number. A registration replaces one with the same id and a lower generation.
    #[arg(long, default_value = "0")]
    generation: u64,
    /// How long the instance stays registered if this quorate process is killed. By default, the cluster
    /// clamps the value to between 4s and 40s.
    #[arg(long, default_value = "10s", value_parser = parse_duration, conflicts_with = "persistent")]
    ttl: Duration,
    /// Register a persistent instance, which stays until it is deregistered.
    #[arg(long)]
    persistent: bool,
    #[command(flatten)]
    checks: CheckOptions,
    /// How long the instance drains after SIGTERM, before the command receives the signal.
    #[arg(long, default_value = "5s", value_parser = parse_duration, requires = "command")]
    drain: Duration,
    /// Command to run while the instance is registered.
    #[arg(last = true, conflicts_with = "persistent")]
    command: Vec<String>,
}

fn parse_port(text: &str) -> Result<(String, u16), String> {
    let (name, port) = text.split_once('=').unwrap_or(("main", text));
    let port: u16 = port.parse().map_err(|_| "the port must be a number between 1 and 65535".to_string())?;
    Ok((name.into(), port))
}

fn parse_weight(text: &str) -> Result<u32, String> {
    let weight: u64 = text.parse().map_err(|_| "the weight must be a positive integer".to_string())?;
    check_range("weight", weight, 1, WEIGHT_MAX.into()).map_err(|error| error.detail)?;
    Ok(weight as u32)
}

impl RegisterArguments {
    fn instance(&self, address: &str) -> Outcome<Instance> {
        if let Some((key, _)) = self.meta.iter().find(|(key, _)| is_reserved_key(key)) {
            return Err(reserved_key_error(key).into());
        }
        let mut instance = Instance {
            ports: self.port.iter().cloned().collect::<BTreeMap<String, u16>>(),
            weight: self.weight,
            protocol: self.protocol.clone(),
            locality: Locality {
                region: self.region.clone(),
                zone: self.zone.clone(),
                sub_zone: self.sub_zone.clone(),
            },
            metadata: self.meta.iter().cloned().collect(),
            version: self.release.clone(),
            cluster: self.cluster.clone(),
            priority: self.priority,
            generation: self.generation,
            ..Instance::new(&self.id, address, 1)
        };
        instance.normalize_address()?;
        instance.set_tags(&self.tag);
        instance.set_allows_panic(!self.no_panic);
        let checks = self.checks.checks()?;
        if !checks.is_empty() {
            instance.set_checks(&checks);
            instance.init_health(None);
        }
        // Validate locally to report errors before sending anything.
        registration::validate(&instance)?;
        Ok(instance)
    }
}

pub async fn run(arguments: RegisterArguments, context: &mut Context) -> Outcome {
    let instance = arguments.instance(&own_address::choose(context, arguments.address.as_deref()).await?)?;
    if BTreeMap::from_iter(arguments.port.iter().cloned()).len() < arguments.port.len() {
        return Err(Failure::usage("several ports have the same name; name them with --port NAME=PORT"));
    }
    let RegisterArguments { service, id, ttl, persistent, drain, command, .. } = arguments;
    super::cluster_label::check(context, &instance.cluster)?;
    let request = v1::RegisterRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        instance: Some(instance.clone().into()),
        credentials: context.api.credentials(),
        ..Default::default()
    };
    let text = format!("instance {id} of {service} is registered");
    if persistent {
        let zxid = child::unless_stopped(register_persistent(context, request)).await??;
        return show_change(context, &service, &id, zxid, text);
    }
    let registering = async {
        if instance.has_checks() {
            validate_check(context, request).await?;
        }
        // The right to register does not include the right to read the policy.
        let port = match super::policy::read(context, &service).await {
            Err(failure) if failure.is_unavailable() => return Err(failure),
            current => current.unwrap_or_default().policy.port,
        };
        instance.limitation(&port).iter().for_each(|warning| context.output.warn(warning));
        register(context, &service, instance, ttl).await
    };
    let started = Instant::now();
    let (client, registration) = child::unless_stopped(registering).await??;
    let deregister_timeout = client.session_timeout().min(DEREGISTER_TIMEOUT + started.elapsed());
    let name = format!("{id} of {service}");
    let outcome = if command.is_empty() {
        let keeping = child::unless_stopped(async {
            show_change(context, &service, &id, registration.registered().0, text)?;
            context.output.note("keeping the registration until Ctrl-C");
            report(context, &registration, &name).await
        });
        keeping.await.and_then(|kept| kept)
    } else {
        // Standard output belongs to the command.
        context.output.note(&format!("{name} is registered"));
        command::run(context, &command, &registration, drain, report(context, &registration, &name)).await
    };
    let leaving = async {
        // An error means that the session is over, which removes the instance too.
        let _ = registration.deregister().await;
        client.close().await
    };
    let _ = tokio::time::timeout(deregister_timeout, leaving).await;
    outcome
}

async fn register_persistent(context: &mut Context, mut request: v1::RegisterRequest) -> Outcome<u64> {
    request.request_id = context.api.request_id().await?;
    let response = context.api.call(Call::IdempotentWrite, RegistryClient::register, &request).await?;
    response.warnings.iter().for_each(|warning| context.output.warn(warning));
    Ok(response.zxid)
}

/// Fails if the cluster's `check_targets` setting forbids the instance's health check. Such a check would
/// never run, so the instance would stay critical.
///
/// Only the `Register` RPC performs this validation, so this function calls the RPC on behalf of a session
/// that does not exist. The server validates the check first and then rejects the session, so nothing is
/// written.
async fn validate_check(context: &mut Context, mut request: v1::RegisterRequest) -> Outcome {
    request.lease =
        Some(v1::Lease { session_id: u64::MAX, password: vec![0; 16].into(), ..Default::default() });
    match context.api.call(Call::Read, RegistryClient::register, &request).await {
        Err(failure) if !failure.is(ErrorKind::SessionExpired) => Err(failure),
        _ => Ok(()),
    }
}

/// Registers the instance, waiting up to [`STALE_REGISTRATION_TIMEOUT`] for an existing registration with
/// the same id to expire.
///
/// A registration left by a killed process expires within that time. One that lasts longer belongs to a live
/// process.
async fn register(
    context: &mut Context,
    service: &ServiceName,
    instance: Instance,
    ttl: Duration,
) -> Outcome<(Client, ManagedRegistration)> {
    let mut client = context.open_session(|builder| builder.session_timeout(ttl)).await?;
    let deadline = Instant::now() + STALE_REGISTRATION_TIMEOUT;
    let mut backoff = Backoff::default();
    let mut has_warned = false;
    loop {
        let failure = match client.registry().keep_registered(&service.to_string(), instance.clone()).await {
            Ok(registration) => return Ok((client, registration)),
            Err(error) => Failure::from(error),
        };
        let is_taken = failure.is(ErrorKind::NodeExists);
        if !(is_taken || failure.is_unavailable()) || Instant::now() >= deadline {
            super::super::lock::close(context, client).await;
            return Err(failure);
        }
        if is_taken && !std::mem::replace(&mut has_warned, true) {
            context.output.note(&format!("{failure}; waiting for the existing registration to end"));
        }
        backoff.wait().await;
        client = client.ensure_session().await?;
    }
}

/// Prints each state change of the registration, such as a disconnect or a replacement. Returns only if the
/// registration fails.
async fn report(context: &Context, registration: &ManagedRegistration, name: &str) -> Outcome {
    let output = &context.output;
    let (mut states, mut registered) = (registration.state(), registration.registered());
    let mut outage = Outage::default();
    loop {
        let state = states.borrow_and_update().clone();
        match &state {
            RegistrationState::Disconnected => {
                outage.begin(output, &"the session is not connected to any member")
            }
            RegistrationState::Rejected(error) => {
                let failure = Failure::from_client(error, "");
                if !context.api.may_recover(&failure) {
                    return Err(failure);
                }
                outage.begin(output, &failure);
            }
            RegistrationState::Failed(error) => return Err(Failure::from_client(error, "")),
            _ => outage.end(output),
        }
        match state {
            RegistrationState::Registered(zxid) if zxid != registered => {
                registered = zxid;
                output.log(&format!("{name} is registered again"));
            }
            RegistrationState::Conflict => {
                output.log(&format!(
                    "another process has registered {name}; waiting for that registration to end"
                ));
            }
            RegistrationState::Deregistered => {
                output.log(&format!("{name} was deregistered; restart this command to register it again"));
            }
            RegistrationState::Replaced => {
                output.log(&format!("{name} was replaced by another registration"))
            }
            _ => {}
        }
        if states.changed().await.is_err() {
            // The instance was deregistered or replaced for good. Keep running: if the command exited, a
            // service manager would restart it, which would register the instance again.
            return std::future::pending().await;
        }
    }
}
