//! Configures how Envoy connects to instances, according to the protocol that they registered.
//!
//! TLS is chosen for each endpoint, by its metadata. The HTTP version can only be chosen for a whole cluster.

use prost_types::value::Kind;
use prost_types::{Any, Struct, Value};
use quorate_core::registry::Instance;
use quorate_proto::xds;

use super::names::authority;
use super::resources::{ServiceView, any};

/// The name of the cluster extension that selects the HTTP version.
pub const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

/// The HTTP version in which Envoy calls a cluster's instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
    /// The version in which Envoy received the request.
    Downstream,
}

impl HttpVersion {
    /// Returns the HTTP version that a service's instances use, or `Downstream` if they differ. Instances
    /// whose protocol implies no HTTP version are ignored.
    ///
    /// If `release` names an application version that has instances, only those instances are considered.
    pub fn of(view: &ServiceView, release: Option<&str>) -> HttpVersion {
        let instances = || view.entries.iter().map(|entry| &entry.instance);
        let release = release.filter(|release| instances().any(|instance| instance.version == *release));
        let members =
            instances().filter(|instance| release.is_none_or(|release| instance.version == release));
        let mut versions = members.filter_map(|instance| match instance.protocol.as_str() {
            "http" | "https" | "http1" | "ws" | "wss" => Some(HttpVersion::Http1),
            "grpc" | "grpcs" | "http2" | "h2c" | "h2" => Some(HttpVersion::Http2),
            _ => None,
        });
        let first = versions.next().unwrap_or(HttpVersion::Downstream);
        if versions.all(|version| version == first) { first } else { HttpVersion::Downstream }
    }

    /// Builds the `HttpProtocolOptions` that make an Envoy cluster use this HTTP version. `streams_max`
    /// limits the requests in flight on one HTTP/2 connection.
    pub fn options(self, streams_max: Option<u32>) -> Any {
        let http2 = xds::Http2ProtocolOptions { max_concurrent_streams: streams_max };
        let versions = Some(xds::HttpVersions {
            http_protocol_options: (self != HttpVersion::Http2).then_some(xds::Empty {}),
            http2_protocol_options: (self != HttpVersion::Http1).then_some(http2),
        });
        let options = match self {
            HttpVersion::Downstream => {
                xds::HttpProtocolOptions { use_downstream_protocol_config: versions, ..Default::default() }
            }
            _ => xds::HttpProtocolOptions { explicit_http_config: versions, ..Default::default() },
        };
        any(HTTP_OPTIONS, &options)
    }
}

/// Builds the transport socket for a cluster's TLS endpoints, if the service has any.
pub fn tls_socket(view: &ServiceView) -> Option<xds::TransportSocketMatch> {
    if !view.entries.iter().any(|entry| uses_tls(&entry.instance)) {
        return None;
    }
    let trusted = |filename: &String| xds::CertificateValidationContext {
        trusted_ca: Some(xds::DataSource { filename: filename.clone() }),
    };
    let context = xds::UpstreamTlsContext {
        common_tls_context: Some(xds::CommonTlsContext {
            validation_context: view.client.instance_ca.as_ref().map(trusted),
        }),
        sni: authority(view.service.name()),
    };
    let typed_config = Some(any("envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext", &context));
    Some(xds::TransportSocketMatch {
        name: "tls".into(),
        r#match: Some(tls_marker()),
        transport_socket: Some(xds::Plugin { name: "envoy.transport_sockets.tls".into(), typed_config }),
    })
}

/// Builds the endpoint metadata that selects [`tls_socket`], if the instance uses TLS.
pub fn tls_metadata(instance: &Instance) -> Option<xds::Metadata> {
    let metadata = || [("envoy.transport_socket_match".to_owned(), tls_marker())].into();
    uses_tls(instance).then(|| xds::Metadata { filter_metadata: metadata() })
}

fn uses_tls(instance: &Instance) -> bool {
    matches!(instance.protocol.as_str(), "https" | "wss" | "grpcs" | "h2" | "tls")
}

fn tls_marker() -> Struct {
    Struct { fields: [("tls".to_owned(), Value { kind: Some(Kind::BoolValue(true)) })].into() }
}
