//! Gets an issuer's key set from a file, from a URL, or through OIDC discovery.
//!
//! Only the settings and the discovery document choose a URL: never a token's `jku` or `x5u`, and no redirect.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use http::header::{ACCEPT, AUTHORIZATION, HOST, USER_AGENT};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper_util::rt::TokioIo;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::blocking_io;
use quorate_transport::connect::connect_any;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::lookup_host;
use tokio_rustls::TlsConnector;

use crate::settings::{IssuerSettings, read_text};
use crate::token::quote;

/// A larger response fails the fetch.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A plaintext or TLS connection.
trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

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
    send(&parse_url(url)?, settings).await.map_err(|error| format!("{url}: {error}"))
}

/// Sends one request. The token and the CAs are read for each, because Kubernetes renews them.
async fn send(url: &Uri, settings: &IssuerSettings) -> Result<Vec<u8>, Failure> {
    let mut request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
        .header(ACCEPT, "application/json, application/jwk-set+json")
        .header(USER_AGENT, "quorate");
    if let Some(path) = settings.token_file.clone() {
        let token = blocking_io(move || read_text(&path)).await?;
        request = request.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
    }
    let stream = TokioIo::new(connect(url, settings).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    // The response reports the connection's errors.
    let _connection = TaskGuard::spawn("JWT key fetch", async { drop(connection.await) });
    let response = sender.send_request(request.body(String::new())?).await?;
    if response.status() != StatusCode::OK {
        return Err(format!("HTTP {}", response.status()).into());
    }
    Ok(Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await?.to_bytes().into())
}

async fn connect(url: &Uri, settings: &IssuerSettings) -> Result<Box<dyn Connection>, Failure> {
    let is_tls = url.scheme_str() == Some("https");
    let port = url.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let addresses = Vec::from_iter(lookup_host((host(url).to_owned(), port)).await?);
    let stream = connect_any(addresses).await?;
    if !is_tls {
        return Ok(Box::new(stream));
    }
    let certificates = match settings.ca_file.clone() {
        Some(path) => blocking_io(move || read_cas(&path)).await?,
        None => blocking_io(|| rustls_native_certs::load_native_certs().certs).await,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    let configuration = ClientConfig::builder_with_provider(Arc::new(quorate_transport::crypto_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from(host(url).to_owned())?;
    Ok(Box::new(TlsConnector::from(Arc::new(configuration)).connect(name, stream).await?))
}
