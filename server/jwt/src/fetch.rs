//! Gets an issuer's key set from a file, from a URL, or through OIDC discovery.
//!
//! Only the settings and the discovery document choose a URL: never a token's `jku` or `x5u`, and no redirect.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use http::header::ACCEPT;
use http::{StatusCode, Uri};
use quorate_core::text::human::root_cause;
use quorate_runtime::threads::blocking_io;
use reqwest::Url;
use reqwest::redirect::Policy;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;

use crate::settings::{IssuerSettings, read_text};
use crate::token::quote;

/// A larger response fails the fetch.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Returns the document that holds the issuer's keys.
pub(crate) async fn key_set(settings: &IssuerSettings) -> Result<Vec<u8>, String> {
    if let Some(path) = settings.keys_file.clone() {
        return Ok(blocking_io(move || read_text(&path)).await?.into_bytes());
    }
    let url = settings.url();
    let document = get(&url, settings).await?;
    if settings.jwks_url.is_some() {
        return Ok(document);
    }
    let discovery: Value = serde_json::from_slice(&document).unwrap_or_default();
    match (discovery["issuer"].as_str(), discovery["jwks_uri"].as_str()) {
        (Some(issuer), Some(keys)) if issuer == settings.issuer => get(keys, settings).await,
        (Some(issuer), Some(_)) => Err(format!("{url} describes another issuer, {}", quote(issuer))),
        _ => Err(format!("{url} is not an OIDC discovery document")),
    }
}

/// Parses a URL from which keys can be fetched safely.
pub(crate) fn parse_url(text: &str) -> Result<Uri, String> {
    let url: Uri = text.parse().unwrap_or_default();
    let is_loopback =
        host(&url) == "localhost" || host(&url).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match url.scheme_str() {
        Some("https") => Ok(url),
        Some("http") if is_loopback => Ok(url),
        _ => Err(format!("cannot fetch keys from {}: use https, or http on loopback", quote(text))),
    }
}

pub(crate) fn read_cas(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates = Vec::from_iter(CertificateDer::pem_slice_iter(read_text(path)?.as_bytes()).flatten());
    if certificates.is_empty() {
        return Err(format!("{} contains no PEM certificate", path.display()));
    }
    Ok(certificates)
}

fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

async fn get(url: &str, settings: &IssuerSettings) -> Result<Vec<u8>, String> {
    send(&parse_url(url)?, settings).await.map_err(|error| format!("{url}: {}", root_cause(&*error)))
}

/// Sends one request. The token and the CAs are read for each, because Kubernetes renews them.
async fn send(url: &Uri, settings: &IssuerSettings) -> Result<Vec<u8>, Failure> {
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls(settings).await?)
        .redirect(Policy::none())
        .no_proxy()
        .user_agent("quorate")
        .build()?;
    let mut request =
        client.get(url.to_string()).header(ACCEPT, "application/json, application/jwk-set+json");
    // A discovery document may name any host, which must not get the token. Kubernetes adds the default port.
    let is_configured = Url::parse(&url.to_string())?.origin() == Url::parse(&settings.url())?.origin();
    if let Some(path) = settings.token_file.clone().filter(|_| is_configured) {
        request = request.bearer_auth(blocking_io(move || read_text(&path)).await?.trim());
    }
    let mut response = request.send().await?;
    if response.status() != StatusCode::OK {
        return Err(format!("HTTP {}", response.status()).into());
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend(chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response exceeds the length limit of {RESPONSE_BYTES_MAX} bytes").into());
        }
    }
    Ok(body)
}

async fn tls(settings: &IssuerSettings) -> Result<ClientConfig, Failure> {
    let certificates = match settings.ca_file.clone() {
        Some(path) => blocking_io(move || read_cas(&path)).await?,
        None => blocking_io(|| rustls_native_certs::load_native_certs().certs).await,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    Ok(ClientConfig::builder_with_provider(Arc::new(quorate_transport::crypto_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}
