//! Builds the environment that `quorate xds bootstrap --linkerd` prints for linkerd2-proxy.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_core::registry::{PeerName, ServiceName};

use super::bootstrap::{file, without_scheme};
use super::envoy::host_and_port;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::values::read_text;

/// The options of `xds bootstrap` that only concern Linkerd.
#[derive(Args, Debug)]
pub struct LinkerdArguments {
    /// Print the environment of a Linkerd proxy in ingress mode instead, for a shell or systemd. It gets its
    /// certificate from a SPIFFE Workload API, and trusts --instance-ca for instances and members.
    #[arg(long, conflicts_with_all = ["envoy", "node", "zone"], requires_all = ["instance_ca", "service", "spiffe_id"])]
    linkerd: bool,
    /// Service that the Linkerd proxy runs beside, as NAME or NAMESPACE/NAME.
    #[arg(long, value_name = "NAME", requires = "linkerd")]
    service: Option<ServiceName>,
    /// SPIFFE id of the Linkerd proxy.
    #[arg(long, value_name = "ID", requires = "linkerd", value_parser = parse_spiffe_id)]
    spiffe_id: Option<PeerName>,
    /// Unix socket of the SPIFFE Workload API, such as a SPIRE agent's.
    #[arg(
        long,
        value_name = "SOCKET",
        requires = "linkerd",
        default_value = "/tmp/spire-agent/public/api.sock"
    )]
    workload_api: String,
}

impl LinkerdArguments {
    pub(super) fn is_selected(&self) -> bool {
        self.linkerd
    }
}

fn parse_spiffe_id(text: &str) -> Result<PeerName, String> {
    PeerName::parse(text)
        .ok()
        .filter(PeerName::is_spiffe_id)
        .ok_or_else(|| "expected spiffe://DOMAIN/PATH".into())
}

/// Prints the environment of a proxy that calls the members at `server`, or else at the first endpoint.
pub(super) fn run(
    arguments: &LinkerdArguments,
    server: Option<&str>,
    instance_ca: Option<&Path>,
    context: &Context,
) -> Outcome {
    let (Some(service), Some(id), Some(instance_ca)) =
        (&arguments.service, &arguments.spiffe_id, instance_ca)
    else {
        return Err(Failure::usage("--linkerd needs --service, --spiffe-id and --instance-ca"));
    };
    let endpoints = context.api.names();
    let first = endpoints.first().filter(|endpoint| !endpoint.starts_with("unix:"));
    let server = server.or(first.map(|endpoint| without_scheme(endpoint)));
    let server = server.ok_or_else(|| Failure::usage("pass --server with a DNS name for all members"))?;
    let (host, port) = host_and_port(server)?;
    let ip = host.parse::<IpAddr>().ok();
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let is_loopback = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
    let tls = context.tls();
    let server_name = tls.tls_server_name.as_deref().unwrap_or(host);
    if !is_loopback && server_name.parse::<IpAddr>().is_ok() {
        return Err(Failure::usage(
            "Linkerd verifies the members by a DNS name; pass one with --server or --tls-server-name",
        ));
    }
    let mut anchors = certificates(instance_ca)?;
    if let Some(members_ca) = tls.tls_ca.as_deref().filter(|_| !is_loopback) {
        let more = certificates(members_ca)?;
        if !anchors.contains(&more) {
            context.output.warn("Linkerd has one set of CAs, so it also trusts --tls-ca for instances");
            anchors = format!("{anchors}\n{more}");
        }
    }
    if is_loopback {
        context.output.note(
            "Linkerd calls a loopback address in plaintext, and does not notice if that member freezes; in production, \
             pass --server with a DNS name for all members",
        );
    } else if ip.is_some() {
        context.output.note(
            "single point of failure: unless the address is a load balancer's, pass --server with a DNS name for all members",
        );
    }
    let socket = PathBuf::from(arguments.workload_api.trim_start_matches("unix://"));
    let mut variables = vec![
        ("DESTINATION_SVC_ADDR", address.clone()),
        ("POLICY_SVC_ADDR", address),
        ("POLICY_WORKLOAD", service.to_string()),
        ("INGRESS_MODE", "true".into()),
        // The proxy sends no pings, so only these timeouts make it leave a frozen member.
        ("CONTROL_STREAM_INITIAL_TIMEOUT", "3s".into()),
        ("CONTROL_STREAM_IDLE_TIMEOUT", "5s".into()),
        // By default the proxy forgets a destination after 5 s, and cannot resolve it again without a quorum.
        ("OUTBOUND_DISCOVERY_IDLE_TIMEOUT", "1h".into()),
        // By default the proxy accepts plaintext from any address.
        ("INBOUND_DEFAULT_POLICY", "all-authenticated".into()),
        ("IDENTITY_SPIRE_WORKLOAD_API_ADDRESS", format!("unix://{}", file(&socket))),
        ("IDENTITY_SERVER_ID", id.as_str().into()),
        ("IDENTITY_SERVER_NAME", id.server_name(service)),
        ("IDENTITY_TRUST_ANCHORS", anchors),
    ];
    if !is_loopback {
        variables
            .splice(2..2, ["DESTINATION_SVC_NAME", "POLICY_SVC_NAME"].map(|name| (name, server_name.into())));
    }
    let line =
        |(name, value): &(&str, String)| format!("LINKERD2_PROXY_{name}='{}'", value.replace('\'', r"'\''"));
    context.output.text(&variables.iter().map(line).collect::<Vec<_>>().join("\n"))
}

/// Returns the certificates in a PEM file, without any key or other text that it holds.
fn certificates(path: &Path) -> Outcome<String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let text = read_text(path)?;
    let bodies = text.split(BEGIN).skip(1).filter_map(|rest| Some(rest.split_once(END)?.0));
    let sections: Vec<String> = bodies
        .map(|body| format!("{BEGIN}\n{}\n{END}", body.split_whitespace().collect::<Vec<_>>().join("\n")))
        .collect();
    match sections.is_empty() {
        true => Err(Failure::usage(format!("{}: contains no PEM certificate", path.display()))),
        false => Ok(sections.join("\n")),
    }
}
