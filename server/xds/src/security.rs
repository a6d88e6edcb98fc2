//! Decides how a client secures its connections to a service's instances, and builds its TLS settings.
//!
//! Certificates and keys stay on the client's machine. gRPC reads them through the certificate provider in its
//! bootstrap file. Envoy reloads only files that it learned of through SDS, so it is sent secrets that hold their
//! paths.

use std::path::Path;

use prost_types::Struct;
use quorate_core::registry::{PeerName, ServiceIdentity};
use quorate_proto::xds;

use super::resources::{ClientInfo, ServiceView, ads_source, any};
use super::subset::Transport;

/// The name of Envoy's secret with the CAs of instances.
const CA_SECRET: &str = "quorate-instance-ca";
/// The name of Envoy's secret with its own certificate.
const CERTIFICATE_SECRET: &str = "quorate-certificate";
/// The name of the certificate provider in the file that `quorate xds bootstrap` prints for gRPC.
const PROVIDER: &str = "quorate";

/// The TLS files that a client has for calling instances, as paths on its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientTls {
    /// The CAs that issue the certificates of instances.
    pub ca: Option<String>,
    /// The client's own certificate and key.
    pub certificate: Option<(String, String)>,
    /// Whether an instance of a service without an identity must prove the name `SERVICE.NAMESPACE`.
    pub checks_host: bool,
    /// Whether Envoy, if it has no CA, accepts any certificate instead of none.
    pub skips_verification: bool,
}

impl ClientTls {
    /// Returns whether an Envoy with these files can call no TLS instance.
    pub fn rejects_all_certificates(&self) -> bool {
        self.ca.is_none() && !self.skips_verification
    }
}

/// Explains why the client cannot verify the service's identity, if that is so. It must then call no instance.
pub fn obstacle(view: &ServiceView) -> Option<&'static str> {
    match (view.service.identity()?.names(), &view.client.tls.ca) {
        ([], _) => Some(
            "the service's stored identity is damaged; set it again with `quorate service policy --identity`",
        ),
        (_, None) => Some(
            "the service has an identity, but this client has no CA to verify it; print its bootstrap file with \
             --instance-ca",
        ),
        _ => None,
    }
}

/// Adds the TLS settings to a cluster. Without an identity, Envoy chooses TLS for each endpoint, by its metadata.
pub fn configure(cluster: &mut xds::Cluster, view: &ServiceView, transport: Transport) {
    if transport == Transport::Plaintext || view.refusal().is_some() {
        return;
    }
    let (name, client, identity) = (view.service.name(), &view.client, view.service.identity());
    let host = ServiceIdentity::of_host(name);
    let names = identity.or(client.tls.checks_host.then_some(&host)).map_or(&[][..], ServiceIdentity::names);
    let socket = |context: xds::CommonTlsContext| {
        let sni = identity.unwrap_or(&host).server_name(name);
        let context = xds::UpstreamTlsContext { common_tls_context: Some(context), sni };
        let typed_config =
            Some(any("envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext", &context));
        Some(xds::Plugin { name: "envoy.transport_sockets.tls".into(), typed_config })
    };
    if !client.is_envoy {
        // Without a CA, the channel's own credentials apply.
        if client.tls.ca.is_some() {
            cluster.transport_socket = socket(grpc_context(&client.tls, names));
        }
    } else if identity.is_some() {
        cluster.transport_socket = socket(envoy_context(&client.tls, names));
    } else {
        cluster.transport_socket_matches.push(xds::TransportSocketMatch {
            name: "tls".into(),
            r#match: Some(tls_marker()),
            transport_socket: socket(envoy_context(&client.tls, names)),
        });
    }
}

/// Returns the names of the secrets that the client needs before it can use the service's clusters.
pub fn secret_names(view: &ServiceView) -> Vec<&'static str> {
    let tls = &view.client.tls;
    let names = [tls.ca.as_ref().map(|_| CA_SECRET), tls.certificate.as_ref().map(|_| CERTIFICATE_SECRET)];
    let is_used = view.client.is_envoy
        && Transport::of_service(view) != Transport::Plaintext
        && view.refusal().is_none();
    names.into_iter().flatten().filter(|_| is_used).collect()
}

/// Builds the secret `name`, if the client has its files. With `is_respelled`, their paths have a redundant `./`.
pub fn secret(client: &ClientInfo, name: &str, is_respelled: bool) -> Option<xds::Secret> {
    let file = |path: &str| {
        let filename = if is_respelled { path.replacen('/', "/./", 1) } else { path.into() };
        Some(xds::DataSource { filename })
    };
    // By default Envoy notices only files that are moved into place, but SPIRE's helper overwrites them.
    let directory = |path: &str| {
        let path = Path::new(path).parent()?.to_str().filter(|parent| !parent.is_empty())?.into();
        Some(xds::WatchedDirectory { path, watch_modify: true })
    };
    let mut secret = xds::Secret { name: name.into(), ..Default::default() };
    match (name, &client.tls.ca, &client.tls.certificate) {
        (CA_SECRET, Some(ca), _) => {
            secret.validation_context = Some(xds::CertificateValidationContext {
                trusted_ca: file(ca),
                watched_directory: directory(ca),
                ..Default::default()
            });
        }
        (CERTIFICATE_SECRET, _, Some((certificate, key))) => {
            secret.tls_certificate = Some(xds::TlsCertificate {
                certificate_chain: file(certificate),
                private_key: file(key),
                watched_directory: directory(certificate).filter(|own| directory(key).as_ref() == Some(own)),
            });
        }
        _ => return None,
    }
    Some(secret)
}

fn envoy_context(tls: &ClientTls, names: &[PeerName]) -> xds::CommonTlsContext {
    let secret = |name: &str| xds::SdsSecretConfig { name: name.into(), sds_config: ads_source() };
    let matcher = |name: &PeerName| xds::SubjectAltNameMatcher {
        san_type: if name.is_spiffe_id() { xds::SanType::Uri } else { xds::SanType::Dns }.into(),
        matcher: Some(exact(name)),
    };
    let validation = || xds::CombinedCertificateValidationContext {
        default_validation_context: Some(xds::CertificateValidationContext {
            match_typed_subject_alt_names: names.iter().map(matcher).collect(),
            ..Default::default()
        }),
        validation_context_sds_secret_config: Some(secret(CA_SECRET)),
    };
    // Without a validation context, Envoy accepts any certificate. None has this SHA-256 digest.
    let reject_all = || xds::CertificateValidationContext {
        verify_certificate_hash: vec!["00".repeat(32)],
        ..Default::default()
    };
    xds::CommonTlsContext {
        validation_context: tls.rejects_all_certificates().then(reject_all),
        // As a client, Envoy stops at TLS 1.2 by default.
        tls_params: Some(xds::TlsParameters {
            tls_maximum_protocol_version: xds::TlsProtocol::TlsV13.into(),
        }),
        combined_validation_context: tls.ca.is_some().then(validation),
        tls_certificate_sds_secret_configs: tls
            .certificate
            .iter()
            .map(|_| secret(CERTIFICATE_SECRET))
            .collect(),
        ..Default::default()
    }
}

/// Builds gRPC's settings. It reads only the untyped matchers (gRFC A29).
fn grpc_context(tls: &ClientTls, names: &[PeerName]) -> xds::CommonTlsContext {
    let provider = || xds::CertificateProviderPluginInstance { instance_name: PROVIDER.into() };
    xds::CommonTlsContext {
        validation_context: Some(xds::CertificateValidationContext {
            ca_certificate_provider_instance: Some(provider()),
            match_subject_alt_names: names.iter().map(exact).collect(),
            ..Default::default()
        }),
        tls_certificate_provider_instance: tls.certificate.is_some().then(provider),
        ..Default::default()
    }
}

fn exact(name: &PeerName) -> xds::StringMatcher {
    xds::StringMatcher { exact: name.as_str().into() }
}

pub(super) fn tls_marker() -> Struct {
    Struct { fields: [("tls".to_owned(), true.into())].into() }
}
