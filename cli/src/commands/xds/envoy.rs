//! Builds the Envoy configuration that `quorate xds bootstrap --envoy` prints.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use quorate_core::text::HostPort;
use serde_json::{Value, json};

use super::bootstrap::{BootstrapArguments, file};
use crate::arguments::TlsArguments;
use crate::failure::{Failure, Outcome};

const TYPE: &str = "type.googleapis.com/envoy";
/// The name of two Envoy resources: the static cluster that points at the Quorate members, and the route
/// configuration that covers all services.
const SERVER: &str = "quorate";
/// The paths of the system's CA bundle on Debian, Red Hat and macOS. Envoy does not look for the bundle
/// itself, so its configuration must name the file.
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Builds a configuration that gets its routes and clusters from `members`, and listens on `--listen`.
pub(super) fn configuration(
    members: &[String],
    arguments: &BootstrapArguments,
    tls: Option<&TlsArguments>,
    authorization: Option<&str>,
) -> Outcome<Value> {
    let socket = |host: &str, port: u16| json!({"socket_address": {"address": host, "port_value": port}});
    let members = members.iter().map(|member| host_and_port(member)).collect::<Outcome<Vec<_>>>()?;
    let endpoints: Vec<Value> =
        members.iter().map(|(host, port)| json!({"endpoint": {"address": socket(host, *port)}})).collect();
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
        // This includes the TLS handshake, and so several round trips.
        "connect_timeout": "3s",
        "typed_extension_protocol_options": {"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": http2},
        "load_assignment": {"cluster_name": SERVER, "endpoints": [{"lb_endpoints": endpoints}]},
    });
    if let Some(tls) = tls {
        server["transport_socket"] = transport_socket(members.iter().map(|(host, _)| *host), tls)?;
    }
    let mut node = arguments.node();
    node["cluster"] = node["id"].clone();
    node["metadata"] = arguments.tls_metadata();
    node["metadata"]["namespaces"] = arguments.namespaces.join(",").into();
    // After a timeout, Envoy would open its port without routes, and respond with 404 for every service.
    let from_server = json!({"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s"});
    // By default, Envoy waits up to 30 s between attempts to reconnect.
    let retries = json!({"retry_back_off": {"base_interval": "0.5s", "max_interval": "3s"}});
    let mut service = json!({"envoy_grpc": {"cluster_name": SERVER, "retry_policy": retries}});
    if let Some(value) = authorization {
        service["initial_metadata"] = json!([{"key": "authorization", "value": value}]);
    }
    let manager = json!({
        "@type": format!("{TYPE}.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": SERVER,
        "rds": {"route_config_name": SERVER, "config_source": from_server},
        "upgrade_configs": [{"upgrade_type": "websocket"}],
        // By default Envoy resets a stream that is idle for 300 s, such as a watch. That default also limits
        // how long a client may take to send its headers, so they need a timeout of their own.
        "stream_idle_timeout": "0s",
        "request_headers_timeout": "60s",
        "http_filters": [{
            // This filter limits nothing by itself. The routes of a service carry its policy's limit.
            "name": "envoy.filters.http.local_ratelimit",
            "typed_config": {
                "@type": format!("{TYPE}.extensions.filters.http.local_ratelimit.v3.LocalRateLimit"),
                "stat_prefix": SERVER,
            },
        }, {
            "name": "router",
            "typed_config": {"@type": format!("{TYPE}.extensions.filters.http.router.v3.Router")},
        }],
    });
    Ok(json!({
        "node": node,
        "dynamic_resources": {
            "ads_config": {
                "api_type": "DELTA_GRPC",
                "transport_api_version": "V3",
                "grpc_services": [service],
            },
            "cds_config": from_server,
        },
        "static_resources": {
            "clusters": [server],
            "listeners": [{
                "name": SERVER,
                "address": socket(&arguments.listen.ip().to_string(), arguments.listen.port()),
                "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
            }],
        },
    }))
}

/// Builds the TLS settings for connections to the members at `hosts`.
fn transport_socket<'a>(hosts: impl Iterator<Item = &'a str>, tls: &'a TlsArguments) -> Outcome<Value> {
    let system_files = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).into_iter();
    let mut system_files = system_files.chain(SYSTEM_CA_FILES.map(PathBuf::from));
    let authority = tls.tls_ca.clone().or_else(|| system_files.find(|path| path.exists()));
    let authority = authority
        .ok_or_else(|| Failure::usage("Envoy needs a CA file to verify the members; pass --tls-ca"))?;
    // Envoy accepts any certificate of the CA, such as a client's, unless it is given names to check.
    let names: BTreeSet<&str> =
        tls.tls_server_name.as_deref().map_or_else(|| hosts.collect(), |name| [name].into());
    let matcher = |name: &&str| match name.parse::<IpAddr>() {
        Ok(address) => json!({"san_type": "IP_ADDRESS", "matcher": {"exact": address.to_string()}}),
        Err(_) => json!({"san_type": "DNS", "matcher": {"exact": name}}),
    };
    let mut context = json!({
        "alpn_protocols": ["h2"],
        // As a client, Envoy stops at TLS 1.2 by default.
        "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
        "validation_context": {
            "trusted_ca": {"filename": file(&authority)},
            "match_typed_subject_alt_names": names.iter().map(matcher).collect::<Vec<_>>(),
        },
    });
    if let Some(certificate) = &tls.tls_cert {
        let key = tls.tls_key.as_ref().unwrap_or(certificate);
        context["tls_certificates"] = json!([{
            "certificate_chain": {"filename": file(certificate)},
            "private_key": {"filename": file(key)},
        }]);
    }
    let server_name = names.first().filter(|name| names.len() == 1 && name.parse::<IpAddr>().is_err());
    Ok(json!({
        "name": "tls",
        "typed_config": {
            "@type": format!("{TYPE}.extensions.transport_sockets.tls.v3.UpstreamTlsContext"),
            "common_tls_context": context,
            "sni": server_name.copied().unwrap_or_default(),
        },
    }))
}

/// Splits a member's address into its host and port.
pub(super) fn host_and_port(member: &str) -> Outcome<(&str, u16)> {
    let Some(address) = HostPort::split(member) else { return Ok((member, 7400)) };
    let port = address.port_number().ok_or_else(|| {
        Failure::usage(format!("the member address {member} has no valid port; expected HOST:PORT"))
    })?;
    Ok((address.bare_host(), port))
}
