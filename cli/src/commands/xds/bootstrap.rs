//! `quorate xds bootstrap`: prints an xDS bootstrap file for gRPC or Envoy, or the environment of a Linkerd proxy.
//!
//! gRPC clients work best if the file has one DNS name that resolves to all cluster members. The members
//! could also be listed individually in two ways, but each has a drawback:
//! - As separate xDS servers. gRPC then falls back to the next server only for resources that it has not
//!   cached.
//! - As one target with several addresses (`ipv4:a:1,b:2`). gRPC then sends the whole list as the HTTP/2
//!   authority, which members reject.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_core::access::jwt::is_jwt;
use serde_json::{Value, json};
use tonic::service::Interceptor;

use super::envoy;
use super::linkerd::{self, LinkerdArguments};
use crate::arguments::TlsArguments;
use crate::context::Context;
use crate::failure::{DENIED, Failure, Outcome};

/// Print an xDS bootstrap file for proxyless gRPC clients or Envoy, or the environment of a Linkerd proxy.
///
/// Point GRPC_XDS_BOOTSTRAP at the file; the gRPC target `xds:///billing` then resolves to the service
/// billing. Files given with the --tls options are referenced in the output, and Envoy's file
/// contains the credential of --auth. Standard error names each option that the client cannot use.
#[derive(Args, Debug)]
pub struct BootstrapArguments {
    /// Print a complete Envoy configuration instead (envoy -c FILE). Envoy routes each request to the service
    /// named in the request's Host header.
    #[arg(long)]
    envoy: bool,
    /// Address on which Envoy listens for requests.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8080", requires = "envoy")]
    pub(super) listen: SocketAddr,
    /// Namespaces whose services are sent to Envoy.
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "default", requires = "envoy")]
    pub(super) namespaces: Vec<String>,
    /// File with the CAs that issue the certificates of instances. Without it, calls to a service with an identity
    /// fail, and so do Envoy's calls to any instance that uses TLS.
    #[arg(long, value_name = "FILE")]
    instance_ca: Option<PathBuf>,
    /// Accept any certificate of --instance-ca from a service without an identity, instead of requiring the name
    /// SERVICE.NAMESPACE.
    #[arg(long, requires = "instance_ca", conflicts_with = "linkerd")]
    no_instance_name_check: bool,
    /// Let Envoy accept any certificate from a service without an identity. Anyone on the network path can then read
    /// and change its requests.
    #[arg(long, requires = "envoy", conflicts_with = "instance_ca")]
    no_instance_verification: bool,
    /// File with the certificate that the client presents to instances.
    #[arg(long, value_name = "FILE", requires = "instance_ca", conflicts_with = "linkerd")]
    client_cert: Option<PathBuf>,
    /// File with the private key of --client-cert. Defaults to that file.
    #[arg(long, value_name = "FILE", requires = "client_cert")]
    client_key: Option<PathBuf>,
    #[command(flatten)]
    linkerd: LinkerdArguments,
    /// Node id of the client, as shown by `quorate xds clients`. Defaults to the host name.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Zone of the client, for zone-aware routing.
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// DNS name that resolves to all members, which lets a client fail over immediately. Defaults to the
    /// members' individual addresses.
    #[arg(long, value_name = "HOST:PORT")]
    server: Option<String>,
}

pub(super) async fn run(arguments: BootstrapArguments, context: &mut Context) -> Outcome {
    if arguments.linkerd.is_selected() {
        let server = arguments.server.as_deref().map(without_scheme);
        return linkerd::run(&arguments.linkerd, server, arguments.instance_ca.as_deref(), context);
    }
    let members = match &arguments.server {
        Some(server) => vec![without_scheme(server).to_owned()],
        None => {
            match context.api.admin.status().await.map_err(Failure::from) {
                Ok(status) => status.members.into_iter().map(|member| member.client_address).collect(),
                // The caller lacks the role required to read the membership, so use the configured endpoints
                // as the members' addresses.
                Err(failure) if failure.exit_code() == DENIED => {
                    let names = context.api.names().into_iter();
                    names.map(|name| without_scheme(&name).to_owned()).collect()
                }
                Err(failure) => return Err(failure),
            }
        }
    };
    let request = context.api.admin.authorization().call(tonic::Request::new(()));
    let request = request.map_err(|status| Failure::other(status.message()))?;
    let credentials: Vec<&str> =
        request.metadata().get_all("authorization").iter().filter_map(|value| value.to_str().ok()).collect();
    let mut warnings = option_warnings(&arguments, context, &members, credentials.len());
    if arguments.envoy
        && credentials.first().is_some_and(|header| is_jwt(header.trim_start_matches("Bearer ").as_bytes()))
    {
        warnings.push("Envoy cannot renew a JWT, and gets no updates once it has expired; prefer a certificate or `quorate token create`");
    }
    let omits_auth = (!arguments.envoy && !credentials.is_empty()).then_some(
        "the file omits --auth; identify the client with --tls-cert, or in Go and Python with a JWT in `call_creds`",
    );
    let omits_compression =
        context.is_compressed().then_some("xDS clients do not compress, so the file omits --gzip and --zstd");
    let notes = [omits_auth, omits_compression, failover_note(&arguments, &members)?];
    let has_https =
        context.api.names().iter().chain(&arguments.server).any(|name| name.starts_with("https://"));
    let tls = Some(context.tls()).filter(|tls| has_https || tls.files().is_some());
    let document = match arguments.envoy {
        true => envoy::configuration(&members, &arguments, tls, credentials.first().copied())?,
        false => grpc(&members, &arguments, tls),
    };
    let text = serde_json::to_string_pretty(&document).map_err(|error| Failure::other(error.to_string()))?;
    warnings.iter().for_each(|warning| context.output.warn(warning));
    notes.iter().flatten().for_each(|note| context.output.note(note));
    context.output.text(&text)
}

pub(super) fn without_scheme(endpoint: &str) -> &str {
    endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest.trim_matches('/'))
}

/// Explains each connection option that the client does not use as this command does.
fn option_warnings(
    arguments: &BootstrapArguments,
    context: &Context,
    members: &[String],
    credentials: usize,
) -> Vec<&'static str> {
    let (is_envoy, endpoints) = (arguments.envoy, context.api.names());
    let is_socket = endpoints.iter().any(|endpoint| endpoint.starts_with("unix:"));
    let is_listed = |endpoint: &String| members.iter().any(|member| member == without_scheme(endpoint));
    let warnings = [
        (is_envoy && credentials > 0, "the file contains the credential of --auth; keep it secret"),
        (
            is_envoy && credentials > 1,
            "Envoy sends only one credential, so the file has only the first --auth",
        ),
        (
            !is_envoy && context.tls().tls_server_name.is_some(),
            "gRPC's xDS client cannot use --tls-server-name, and verifies the name that it dials; pass --server with \
             a name that is in the members' certificates",
        ),
        (
            is_envoy && context.tls().files().is_some(),
            "Envoy reads the files of the --tls options only when it starts; restart it after renewing them",
        ),
        (
            !is_envoy && arguments.instance_ca.is_some(),
            "gRPC verifies instances only on a channel with xDS credentials; other channels ignore --instance-ca",
        ),
        (
            is_socket,
            "the file names the client port, where the admin socket's rights do not apply; pass the --tls and --auth \
             options that the client needs",
        ),
        (
            !is_socket && arguments.server.is_none() && !endpoints.iter().any(is_listed),
            "the file names the members' advertised addresses, not --endpoints; if the client cannot reach them, \
             pass --server",
        ),
    ];
    warnings.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}

/// Returns a note if the client stops receiving changes when one member fails.
fn failover_note(arguments: &BootstrapArguments, members: &[String]) -> Outcome<Option<&'static str>> {
    let [only] = members else {
        return Ok((!arguments.envoy).then_some(
            "single point of failure: gRPC stays with the first member that responds, and misses all changes while \
             it is down; pass --server with a DNS name or a load balancer for all members",
        ));
    };
    let (host, _) = envoy::host_and_port(only)?;
    let is_one_address = arguments.server.is_none() || host == "localhost" || host.parse::<IpAddr>().is_ok();
    Ok(is_one_address.then_some(
        "single point of failure: the file names one address; unless that is a load balancer, pass --server with a \
         DNS name for all members",
    ))
}

impl BootstrapArguments {
    /// Returns the `node` message with which the client identifies itself, without its metadata.
    pub(super) fn node(&self) -> Value {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let zone = self.zone.as_deref().unwrap_or_default();
        json!({"id": self.node.as_ref().unwrap_or(&host), "locality": {"zone": zone}})
    }

    /// Returns the node metadata that tells the members which TLS settings the client can apply.
    pub(super) fn tls_metadata(&self) -> Value {
        let mut metadata = json!({});
        if let Some(path) = &self.instance_ca {
            metadata["instance_ca"] = file(path).into();
            metadata["check_instance_name"] = (!self.no_instance_name_check).to_string().into();
        }
        if self.no_instance_verification {
            metadata["verify_instances"] = "false".into();
        }
        if let Some(certificate) = &self.client_cert {
            metadata["client_cert"] = file(certificate).into();
            metadata["client_key"] = file(self.client_key.as_ref().unwrap_or(certificate)).into();
        }
        metadata
    }
}

pub(super) fn file(path: &Path) -> String {
    // Use an absolute path, because the client may run in another working directory.
    std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string()
}

fn grpc(members: &[String], arguments: &BootstrapArguments, tls: Option<&TlsArguments>) -> Value {
    let credentials = tls.map_or(json!({"type": "insecure"}), |tls| {
        let files = watched_files(tls.tls_ca.as_ref(), tls.tls_cert.as_ref(), tls.tls_key.as_ref());
        json!({"type": "tls", "config": files})
    });
    let server = |member: &String| {
        json!({
            "server_uri": format!("dns:///{member}"),
            "channel_creds": [credentials],
            "server_features": ["xds_v3"],
        })
    };
    let servers: Vec<Value> = members.iter().map(server).collect();
    let mut document = json!({"xds_servers": servers, "node": arguments.node()});
    if let BootstrapArguments { instance_ca: Some(authority), client_cert, client_key, .. } = arguments {
        let files = watched_files(Some(authority), client_cert.as_ref(), client_key.as_ref());
        document["certificate_providers"] =
            json!({"quorate": {"plugin_name": "file_watcher", "config": files}});
        document["node"]["metadata"] = arguments.tls_metadata();
    }
    document
}

/// Returns the configuration of gRPC's watcher of TLS files.
fn watched_files(authority: Option<&PathBuf>, certificate: Option<&PathBuf>, key: Option<&PathBuf>) -> Value {
    // By default, gRPC reads renewed files only every ten minutes.
    let mut files = json!({"refresh_interval": "10s"});
    if let Some(authority) = authority {
        files["ca_certificate_file"] = file(authority).into();
    }
    if let Some(certificate) = certificate {
        files["certificate_file"] = file(certificate).into();
        files["private_key_file"] = file(key.unwrap_or(certificate)).into();
    }
    files
}
