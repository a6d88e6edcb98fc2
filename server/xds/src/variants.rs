//! Converts between the messages of the two xDS protocol variants and one common form.
//!
//! With [`StateOfTheWorld`], each cluster or listener response contains all resources of its type. With
//! [`Delta`], it contains only the changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use prost_types::Any;
use quorate_proto::xds;
use xxhash_rust::xxh3::xxh3_64;

use super::cache::Resource;

/// A resource with its name.
pub(super) type Named = (String, Arc<Resource>);

/// A response larger than this many bytes is split into several messages, if the protocol allows it. This
/// saves memory, because a connection keeps a buffer the size of its largest message.
const MESSAGE_BYTES: usize = 32 << 10;

/// A discovery request, independent of the protocol variant.
#[derive(Debug)]
pub struct XdsRequest {
    pub(super) node: Option<xds::Node>,
    pub(super) url: String,
    pub(super) nonce: String,
    pub(super) nack: Option<String>,
    pub(super) names: Names,
}

/// The subscriptions in a request.
#[derive(Debug)]
pub(super) enum Names {
    /// The complete list of names that the client subscribes to, as sent in the state-of-the-world protocol.
    /// `has_resources` says whether the client already has resources of this type.
    Full {
        names: Vec<String>,
        has_resources: bool,
    },
    Changed {
        subscribe: Vec<String>,
        unsubscribe: Vec<String>,
        initial_versions: BTreeMap<String, String>,
    },
}

/// A discovery response, independent of the protocol variant.
#[derive(Debug, Default)]
pub struct XdsResponse {
    pub(super) url: String,
    pub(super) nonce: u64,
    pub(super) resources: Vec<Named>,
    pub(super) removed: Vec<String>,
}

/// Splits resources into messages of about [`MESSAGE_BYTES`] each. Without resources, returns one empty
/// message.
pub(super) fn split_into_messages(resources: Vec<Named>) -> Vec<Vec<Named>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for resource in resources {
        if bytes >= MESSAGE_BYTES {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += resource.1.value.len();
        if let Some(part) = parts.last_mut() {
            part.push(resource);
        }
    }
    parts
}

/// A variant of the xDS protocol: state of the world or delta.
pub trait Variant: 'static {
    /// The request message on the wire.
    type Request: Message + Default + 'static;
    /// The response message on the wire.
    type Response: Message + Default + Send + 'static;
    /// Whether responses contain only changes.
    const IS_DELTA: bool;
    /// Converts a wire request to the common form.
    fn read(request: Self::Request) -> XdsRequest;
    /// Converts a response from the common form to the wire message.
    fn write(sent: XdsResponse) -> Self::Response;
}

/// The state-of-the-world (SotW) protocol variant.
#[derive(Debug)]
pub enum StateOfTheWorld {}

/// The incremental (delta) protocol variant.
#[derive(Debug)]
pub enum Delta {}

fn wrap(url: &str, resource: &Resource) -> Any {
    Any { type_url: url.into(), value: resource.value.clone() }
}

fn control_plane() -> Option<xds::ControlPlane> {
    Some(xds::ControlPlane { identifier: format!("quorate {}", env!("CARGO_PKG_VERSION")) })
}

impl Variant for StateOfTheWorld {
    type Request = xds::DiscoveryRequest;
    type Response = xds::DiscoveryResponse;
    const IS_DELTA: bool = false;

    fn read(request: xds::DiscoveryRequest) -> XdsRequest {
        XdsRequest {
            node: request.node,
            url: request.type_url,
            nonce: request.response_nonce,
            nack: request.error_detail.map(|status| status.message),
            names: Names::Full {
                names: request.resource_names,
                has_resources: !request.version_info.is_empty(),
            },
        }
    }

    fn write(sent: XdsResponse) -> xds::DiscoveryResponse {
        let version = sent
            .resources
            .iter()
            .fold(0, |all, (name, resource)| all ^ resource.version ^ xxh3_64(name.as_bytes()));
        xds::DiscoveryResponse {
            version_info: format!("{version:x}"),
            resources: sent.resources.iter().map(|(_, resource)| wrap(&sent.url, resource)).collect(),
            type_url: sent.url,
            nonce: sent.nonce.to_string(),
            control_plane: control_plane(),
        }
    }
}

impl Variant for Delta {
    type Request = xds::DeltaDiscoveryRequest;
    type Response = xds::DeltaDiscoveryResponse;
    const IS_DELTA: bool = true;

    fn read(request: xds::DeltaDiscoveryRequest) -> XdsRequest {
        XdsRequest {
            node: request.node,
            url: request.type_url,
            nonce: request.response_nonce,
            nack: request.error_detail.map(|status| status.message),
            names: Names::Changed {
                subscribe: request.resource_names_subscribe,
                unsubscribe: request.resource_names_unsubscribe,
                initial_versions: request.initial_resource_versions.into_iter().collect(),
            },
        }
    }

    fn write(sent: XdsResponse) -> xds::DeltaDiscoveryResponse {
        let resource = |(name, resource): Named| xds::Resource {
            version: format!("{:x}", resource.version),
            resource: Some(wrap(&sent.url, &resource)),
            name,
        };
        xds::DeltaDiscoveryResponse {
            system_version_info: String::new(),
            resources: sent.resources.into_iter().map(resource).collect(),
            type_url: sent.url,
            nonce: sent.nonce.to_string(),
            removed_resources: sent.removed,
            control_plane: control_plane(),
        }
    }
}
