//! Translates the conditions of a service's routes into Linkerd's request matches.
//!
//! A request takes the first route that matches it. A proxy instead prefers the longest path, then the most headers,
//! and only then the first rule. So the matches are built to tie:
//! - Every path is a regular expression, which counts as long as the request's path. Linkerd's own prefixes would also
//!   match only whole segments.
//! - Every list of headers is padded to the same length, by repeating a condition.
//! - A route without headers also gets a match with a header of each later route.

use linkerd2_proxy_api::http_route::{HeaderMatch, HttpRouteMatch, PathMatch, header_match, path_match};
use quorate_core::registry::routes::{self, Route};

/// Returns the matches of the route at `index`.
pub fn of_route(routes: &[&Route], index: usize) -> Vec<HttpRouteMatch> {
    let length = routes.iter().map(|route| route.headers.len()).max().unwrap_or(0);
    let route = routes[index];
    let with = |headers: &[routes::HeaderMatch]| HttpRouteMatch {
        path: Some(PathMatch { kind: Some(path_match::Kind::Regex(format!("{}.*", escape(&route.prefix)))) }),
        headers: headers.iter().cycle().take(length).map(header).collect(),
        ..HttpRouteMatch::default()
    };
    let later = routes[index + 1..].iter().filter_map(|later| later.headers.get(..1));
    std::iter::once(&route.headers[..]).chain(later.filter(|_| route.headers.is_empty())).map(with).collect()
}

/// Returns the match for all requests, which is never preferred to a route's.
pub fn any() -> Vec<HttpRouteMatch> {
    let path = PathMatch { kind: Some(path_match::Kind::Prefix("/".into())) };
    vec![HttpRouteMatch { path: Some(path), ..HttpRouteMatch::default() }]
}

fn header(condition: &routes::HeaderMatch) -> HeaderMatch {
    let value = match &condition.value {
        Some(value) => header_match::Value::Exact(value.clone().into_bytes()),
        None => header_match::Value::Regex(".*".into()),
    };
    HeaderMatch { name: condition.name.clone(), value: Some(value) }
}

/// Escapes the characters that have a meaning in a regular expression.
fn escape(text: &str) -> String {
    let escaped = |character: char| {
        r"\.+*?()|[]{}^$".contains(character).then_some('\\').into_iter().chain([character])
    };
    text.chars().flat_map(escaped).collect()
}
