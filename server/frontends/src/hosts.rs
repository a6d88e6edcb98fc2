//! An allowlist for the `Host` header of HTTP requests, as a defence against DNS rebinding.
//!
//! A malicious site can point its own DNS name at any address, and its scripts can then read responses from
//! that address as same-origin. The browser still sends the site's name in `Host`, so such requests can be
//! rejected.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

/// The allowed host names. IP addresses, `*.localhost` and names without a dot are always allowed, because a
/// public site cannot use them for rebinding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedHosts(Vec<String>);

impl AllowedHosts {
    /// Allows every host name.
    pub fn any() -> AllowedHosts {
        AllowedHosts(vec!["*".into()])
    }

    /// Allows the host names in a comma-separated list.
    pub fn named(names: &str) -> AllowedHosts {
        let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
        AllowedHosts(names.map(str::to_ascii_lowercase).collect())
    }

    /// Returns the request's `Host` header or URI authority if it is not allowed.
    pub fn disallowed_host<'a>(&self, request: &'a Request) -> Option<&'a str> {
        let named = request.headers().get(header::HOST).map(|host| host.to_str().unwrap_or("."));
        let authority = request.uri().authority().map(|authority| authority.as_str());
        [named, authority].into_iter().flatten().find(|host| !self.allows(host))
    }

    /// Returns whether `authority` (`HOST` or `HOST:PORT`) is allowed.
    pub fn allows(&self, authority: &str) -> bool {
        let host = match authority.strip_prefix('[') {
            Some(rest) => rest.split(']').next().unwrap_or_default(),
            None => authority.split(':').next().unwrap_or_default(),
        };
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        !host.contains('.')
            || host.ends_with(".localhost")
            || host.parse::<IpAddr>().is_ok()
            || self.0.iter().any(|known| known == "*" || *known == host)
    }
}

/// Middleware that responds with 421 Misdirected Request if the host name is not allowed.
pub async fn guard(State(hosts): State<AllowedHosts>, request: Request, next: Next) -> Response {
    if let Some(host) = hosts.disallowed_host(&request) {
        let message = format!("host name {host:?} is not allowed on this port: add it to http_hosts\n");
        return (StatusCode::MISDIRECTED_REQUEST, message).into_response();
    }
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_safe_from_rebinding_are_allowed_by_default() {
        for (host, expected) in [
            ("127.0.0.1:7480", true),
            ("[::1]:7480", true),
            ("LocalHost", true),
            ("quorate-1:7480", true),
            ("dev.localhost:7480", true),
            ("evil.example:7480", false),
            ("127.0.0.1.evil.example", false),
            ("metrics.example.org.", false),
        ] {
            assert_eq!(AllowedHosts::default().allows(host), expected, "{host}");
        }
        assert!(AllowedHosts::named("a.example, Metrics.Example.org").allows("metrics.example.org:80"));
        assert!(AllowedHosts::any().allows("evil.example"));
    }
}
