//! What holds for every request to the console, whatever it asks for.
//!
//! - It asks by a name that no foreign web page can have ([`Hosts`]).
//! - It only reads, unless the configuration lets people change things here. This is the one place that says so.
//! - What changes something comes from the console's own page. A browser says where a page comes from, but over HTTPS or on
//!   the member's own machine only.
//! - A browser loads scripts, styles and data for the page from this port alone, and takes no answer for another kind of
//!   file than it is.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::logins;
use crate::hosts::Hosts;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                      form-action 'none'; frame-ancestors 'none'; base-uri 'none'";

/// On every answer, refusals too.
const HEADERS: [(HeaderName, &str); 5] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// What the configuration allows.
#[derive(Clone, Debug)]
pub struct Guard {
    /// Names that the console answers to.
    pub hosts: Hosts,
    /// Whether people may change things here, as far as they have the right.
    pub may_write: bool,
}

/// Lets a request pass, or refuses it.
pub async fn guard(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    let mut response = match guard.refusal(&request) {
        Some(refusal) => refusal.into_response(),
        None => next.run(request).await,
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

impl Guard {
    fn refusal(&self, request: &Request) -> Option<(StatusCode, String)> {
        if let Some(host) = self.hosts.refused(request) {
            let why = format!("the console does not answer to the name {host:?}: add it to console_hosts\n");
            return Some((StatusCode::MISDIRECTED_REQUEST, why));
        }
        if !request.headers().contains_key(header::HOST) {
            let why = "the header Host is missing: it must be an IP address or a name in console_hosts\n";
            return Some((StatusCode::MISDIRECTED_REQUEST, why.into()));
        }
        if matches!(*request.method(), Method::GET | Method::HEAD) {
            return None;
        }
        if !self.may_write && request.uri().path() != logins::PLACE {
            let why = "this console only reads: console_writes = true in the member's configuration lets people change things\n";
            return Some((StatusCode::METHOD_NOT_ALLOWED, why.into()));
        }
        if !is_from_own_page(request.headers()) {
            let why =
                "only the console's own page changes things, opened over HTTPS or on the member's machine\n";
            return Some((StatusCode::FORBIDDEN, why.into()));
        }
        None
    }
}

/// Both are out of a foreign page's reach: the browser writes the first, and asks us before it lets a page write the second.
fn is_from_own_page(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin")
        && headers.contains_key("x-quorate-console")
}
