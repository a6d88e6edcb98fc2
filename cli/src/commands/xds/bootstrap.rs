//! `quorate xds bootstrap`: prints an xDS bootstrap file for gRPC or Envoy.
//!
//! For gRPC clients, one DNS name that resolves to all members works best. Given a list of servers, gRPC
//! falls back to the next one only for resources that it has not cached. Given several addresses in one
//! target (`ipv4:a:1,b:2`), gRPC sends the whole list as the HTTP/2 authority, which members reject.

use std::net::SocketAddr;
use std::path::Path;

use clap::Args;
use quorate_proto::v1;
use serde_json::{Value, json};

use crate::api::Call;
use crate::arguments::TlsArguments;
use crate::context::Context;
use crate::failure::{DENIED, Failure, Outcome};

/// Print an xDS bootstrap file for proxyless gRPC clients or Envoy.
///
/// Point GRPC_XDS_BOOTSTRAP at the file; the gRPC target `xds:///billing` then resolves to the service
/// billing. Files given with the --tls options are referenced in the output.
#[derive(Args, Debug)]
pub struct BootstrapArguments {
    /// Print a complete Envoy configuration instead (envoy -c FILE). Envoy routes each request to the service
    /// named by its host.
    #[arg(long)]
    envoy: bool,
    /// Address on which Envoy listens for requests.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8080", requires = "envoy")]
    listen: SocketAddr,
    /// Namespaces whose services are sent to Envoy.
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "default", requires = "envoy")]
    namespaces: Vec<String>,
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
    let members = match &arguments.server {
        Some(server) => vec![server.clone()],
        None => {
            let status =
                context.api.cluster(Call::Read, async |client| client.status(v1::StatusRequest {}).await);
            match status.await {
                Ok(status) => {
                    status.into_inner().members.into_iter().map(|member| member.client_address).collect()
                }
                // The caller lacks the role required to read the membership, so use the configured endpoints
                // as the members' addresses.
                Err(failure) if failure.exit_code() == DENIED => {
                    let names = context.api.names().into_iter();
                    names.map(|name| name.trim_start_matches("https://").to_owned()).collect()
                }
                Err(failure) => return Err(failure),
            }
        }
    };
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let node = Node {
        id: arguments.node.unwrap_or(name),
        zone: arguments.zone.unwrap_or_default(),
        namespaces: arguments.namespaces,
    };
    let document = match arguments.envoy {
        true => envoy(&members, &node, arguments.listen, context.tls())?,
        false => grpc(&members, &node, context.tls()),
    };
    let text = serde_json::to_string_pretty(&document).map_err(|error| Failure::other(error.to_string()))?;
    context.output.text(&text)
}

struct Node {
    id: String,
    zone: String,
    namespaces: Vec<String>,
}

fn file(path: &Path) -> String {
    // Use an absolute path, because the client may run in another working directory.
    std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string()
}

fn grpc(members: &[String], node: &Node, tls: &TlsArguments) -> Value {
    let mut files = json!({});
    if let Some(authority) = &tls.tls_ca {
        files["ca_certificate_file"] = file(authority).into();
    }
    if let Some(certificate) = &tls.tls_cert {
        files["certificate_file"] = file(certificate).into();
        files["private_key_file"] = file(tls.tls_key.as_ref().unwrap_or(certificate)).into();
    }
    let credentials = match tls.files() {
        Some(_) => json!({"type": "tls", "config": files}),
        None => json!({"type": "insecure"}),
    };
    let server = |member: &String| {
        json!({
            "server_uri": format!("dns:///{member}"),
            "channel_creds": [credentials],
            "server_features": ["xds_v3"],
        })
    };
    let servers: Vec<Value> = members.iter().map(server).collect();
    json!({
        "xds_servers": servers,
        "node": {"id": node.id, "locality": {"zone": node.zone}},
    })
}

fn envoy(members: &[String], node: &Node, listen: SocketAddr, tls: &TlsArguments) -> Outcome<Value> {
    const TYPE: &str = "type.googleapis.com/envoy";
    const SERVER: &str = "quorate";
    let socket = |host: &str, port: u16| json!({"socket_address": {"address": host, "port_value": port}});
    let endpoint = |member: &String| {
        let (host, port) = member.rsplit_once(':').unwrap_or((member, "7400"));
        let port = port.parse().map_err(|_| {
            Failure::usage(format!("the member address {member} has no valid port; expected HOST:PORT"))
        })?;
        let host = host.trim_matches(['[', ']']);
        Ok(json!({"endpoint": {"address": socket(host, port)}}))
    };
    let endpoints = members.iter().map(endpoint).collect::<Outcome<Vec<Value>>>()?;
    let http2 = json!({
        "@type": format!("{TYPE}.extensions.upstreams.http.v3.HttpProtocolOptions"),
        "explicit_http_config": {"http2_protocol_options": {
            "connection_keepalive": {"interval": "1s", "timeout": "3s"},
        }},
    });
    let mut server = json!({
        "name": SERVER,
        "type": "STRICT_DNS",
        // Use all addresses of a DNS name. By default, Envoy ignores the IPv4 addresses of a name that also
        // has IPv6 addresses.
        "dns_lookup_family": "ALL",
        "connect_timeout": "1s",
        "typed_extension_protocol_options": {"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": http2},
        "load_assignment": {"cluster_name": SERVER, "endpoints": [{"lb_endpoints": endpoints}]},
    });
    if tls.files().is_some() {
        let mut context = json!({"alpn_protocols": ["h2"]});
        if let Some(certificate) = &tls.tls_cert {
            let key = tls.tls_key.as_ref().unwrap_or(certificate);
            context["tls_certificates"] = json!([{
                "certificate_chain": {"filename": file(certificate)},
                "private_key": {"filename": file(key)},
            }]);
        }
        if let Some(authority) = &tls.tls_ca {
            context["validation_context"] = json!({"trusted_ca": {"filename": file(authority)}});
        }
        server["transport_socket"] = json!({
            "name": "tls",
            "typed_config": {
                "@type": format!("{TYPE}.extensions.transport_sockets.tls.v3.UpstreamTlsContext"),
                "common_tls_context": context,
                "sni": tls.tls_server_name.as_deref().unwrap_or_default(),
            },
        });
    }
    let from_server = json!({"ads": {}, "resource_api_version": "V3"});
    let manager = json!({
        "@type": format!("{TYPE}.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": SERVER,
        "rds": {"route_config_name": SERVER, "config_source": from_server},
        "http_filters": [{
            "name": "router",
            "typed_config": {"@type": format!("{TYPE}.extensions.filters.http.router.v3.Router")},
        }],
    });
    Ok(json!({
        "node": {
            "id": node.id,
            "cluster": node.id,
            "locality": {"zone": node.zone},
            "metadata": {"namespaces": node.namespaces.join(",")},
        },
        "dynamic_resources": {
            "ads_config": {
                "api_type": "DELTA_GRPC",
                "transport_api_version": "V3",
                "grpc_services": [{"envoy_grpc": {"cluster_name": SERVER}}],
            },
            "cds_config": from_server,
        },
        "static_resources": {
            "clusters": [server],
            "listeners": [{
                "name": SERVER,
                "address": socket(&listen.ip().to_string(), listen.port()),
                "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
            }],
        },
    }))
}
