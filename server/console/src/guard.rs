//! Middleware that applies the console's security checks to every request.
//!
//! - The `Host` header must be an allowed name ([`AllowedHosts`]), which prevents DNS rebinding.
//! - Writes are rejected unless `console_writes` is set. No other code enforces that setting.
//! - Writes must come from the console's own page, which prevents cross-site request forgery. Browsers send
//!   the required `Sec-Fetch-Site` header only over HTTPS or to a loopback address.
//! - Response headers restrict scripts, styles and data to this origin, and disable content type sniffing.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use quorate_frontends::hosts::AllowedHosts;

use crate::logins;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                      form-action 'none'; frame-ancestors 'none'; base-uri 'none'";

/// Security headers set on every response, including errors.
const HEADERS: [(HeaderName, &str); 5] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The settings that the middleware enforces.
#[derive(Clone, Debug)]
pub struct Guard {
    /// The allowed values of the `Host` header.
    pub hosts: AllowedHosts,
    /// Whether `console_writes` is set. ACLs and roles still apply to each write.
    pub may_write: bool,
}

/// Forwards or rejects a request, and adds the security headers to the response.
pub async fn guard(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    let mut response = match guard.rejection(&request) {
        Some(rejection) => rejection.into_response(),
        None => next.run(request).await,
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

impl Guard {
    fn rejection(&self, request: &Request) -> Option<(StatusCode, String)> {
        if let Some(host) = self.hosts.disallowed_host(request) {
            let message = format!("host name {host:?} is not allowed: add it to console_hosts\n");
            return Some((StatusCode::MISDIRECTED_REQUEST, message));
        }
        if !request.headers().contains_key(header::HOST) {
            let message = "the Host header is missing: it must be an IP address or a name in console_hosts\n";
            return Some((StatusCode::MISDIRECTED_REQUEST, message.into()));
        }
        if matches!(*request.method(), Method::GET | Method::HEAD) {
            return None;
        }
        if !self.may_write && request.uri().path() != logins::ROUTE {
            let message = "this console is read-only: set console_writes = true in the member's configuration to allow writes\n";
            return Some((StatusCode::METHOD_NOT_ALLOWED, message.into()));
        }
        if !is_same_origin(request.headers()) {
            let message = "writes must come from the console's own page, opened over HTTPS or on localhost\n";
            return Some((StatusCode::FORBIDDEN, message.into()));
        }
        None
    }
}

/// Returns whether the request comes from the console's own page, judging by two headers that another site
/// cannot forge. The browser sets `Sec-Fetch-Site` itself, and sends the custom `X-Quorate-Console` header
/// across origins only after a successful CORS preflight.
fn is_same_origin(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin")
        && headers.contains_key("x-quorate-console")
}
