//! Chooses the HTTP version in which Envoy calls a cluster's instances, by the protocols that they registered.

use prost_types::Any;
use quorate_proto::xds;

use super::resources::{ServiceView, any};

/// The name of the cluster extension that selects the HTTP version.
pub const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

/// The HTTP version in which Envoy calls a cluster's instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
    /// The version in which Envoy received the request.
    #[default]
    Downstream,
}

impl HttpVersion {
    /// Returns the HTTP version that a service's instances use, or `Downstream` if they differ. Instances
    /// whose protocol implies no HTTP version are ignored.
    ///
    /// If `release` names an application version that has available instances, only those instances are considered.
    pub fn of(view: &ServiceView, release: Option<&str>) -> HttpVersion {
        let instances = || view.entries.iter().map(|entry| &entry.instance);
        let release = release.filter(|release| !view.select().tiers_of(Some(release)).is_empty());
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
