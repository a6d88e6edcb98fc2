//! Routes: the rules in a service's policy that match requests by path and headers, and send them to
//! particular releases (software versions) of the service.
//!
//! A request takes the first route that matches it and has an available instance. Any other request follows
//! the policy's split.
//!
//! Older SDK releases decode the policy's znode themselves and reject any change to its format. So the routes
//! are stored in a child znode, which those SDKs ignore. Both znodes are written in one transaction, so the
//! policy's version also changes whenever its routes do.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::instance::TEXT_BYTES_MAX;
use super::names::{bad, check_count, check_range, check_text};
use super::policy::{Split, validate_split};
use super::selection::{Pool, Selection, split_pools};
use super::{Entry, ServiceName};
use crate::codec::registry as record;
use crate::error::Error;
use crate::operations::command::MultiOperation;
use crate::tree::znode::CreateMode;

/// The maximum number of routes of a service.
pub const ROUTES_MAX: usize = 64;
/// The maximum number of header conditions of a route.
pub const HEADERS_MAX: usize = 8;
/// The maximum size of a service's encoded routes, in bytes.
const BYTES_MAX: usize = 64 * 1024;

/// A routing rule, which sends the requests that match its path prefix and headers to particular software
/// versions (releases) of the service.
///
/// ```
/// use quorate_core::registry::routes::Route;
///
/// let testers = Route::default().with_prefix("/api/").with_header("x-tester", "yes").with_release("v2", 1);
/// assert_eq!(testers.split.len(), 1);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Route {
    // The order of the fields is part of the stored format. Any change to them requires a new format version.
    /// The text that the request's path must start with; empty matches any path. A gRPC call has the path
    /// `/package.Service/Method`.
    pub prefix: String,
    /// The headers that the request must have.
    pub headers: Vec<HeaderMatch>,
    /// The releases (instance versions) that receive the requests, with their weights.
    pub split: Vec<Split>,
}

/// A condition on a request header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HeaderMatch {
    /// The header's name, in lowercase.
    pub name: String,
    /// The exact value; `None` matches any value. The values of a repeated header are joined with commas.
    pub value: Option<String>,
}

impl Route {
    /// Restricts the route to requests whose path starts with `prefix`.
    pub fn with_prefix(mut self, prefix: impl Into<String>) -> Route {
        self.prefix = prefix.into();
        self
    }

    /// Restricts the route to requests that have this header with exactly this value.
    pub fn with_header(mut self, name: &str, value: impl Into<String>) -> Route {
        self.headers.push(HeaderMatch { name: name.to_ascii_lowercase(), value: Some(value.into()) });
        self
    }

    /// Restricts the route to requests that have this header with any value.
    pub fn with_header_present(mut self, name: &str) -> Route {
        self.headers.push(HeaderMatch { name: name.to_ascii_lowercase(), value: None });
        self
    }

    /// Sends a share of the matching requests to the instances that run software version `version`. `weight`
    /// is relative to the weights of the route's other versions.
    pub fn with_release(mut self, version: impl Into<String>, weight: u32) -> Route {
        self.split.push(Split { version: version.into(), weight });
        self
    }

    /// Returns whether a request matches. `header` returns the value of the header with a given name.
    pub fn matches<V: AsRef<[u8]>>(&self, path: &str, header: impl Fn(&str) -> Option<V>) -> bool {
        let is_met = |condition: &HeaderMatch| {
            let expected = condition.value.as_ref().map(String::as_bytes);
            header(&condition.name)
                .is_some_and(|value| expected.is_none_or(|expected| value.as_ref() == expected))
        };
        path.starts_with(&self.prefix) && self.headers.iter().all(is_met)
    }

    /// Returns the instances that receive this route's requests, grouped by software version. `selection`
    /// groups the available instances into failover tiers, and this method uses the nearest tier that runs
    /// any of the route's versions. If there is no such tier, the result is empty and the route does not
    /// apply.
    pub fn pools<'a>(&self, selection: &Selection<'a>) -> Vec<Pool<'a>> {
        let in_tier = |tier: &Vec<&'a Arc<Entry>>| split_pools(&self.split, tier);
        selection.tiers.iter().map(in_tier).find(|pools| !pools.is_empty()).unwrap_or_default()
    }

    fn validate(&self) -> Result<(), Error> {
        if self.prefix.is_empty() && self.headers.is_empty() {
            return Err(bad("policy.routes", "has a route without a path prefix or a header"));
        }
        check_text("policy.routes.prefix", &self.prefix, TEXT_BYTES_MAX)?;
        let is_path_byte = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'?' | b'#');
        if !(self.prefix.is_empty()
            || (self.prefix.starts_with('/') && self.prefix.bytes().all(is_path_byte)))
        {
            return Err(bad(
                "policy.routes.prefix",
                "must start with a slash, and be ASCII without spaces, ? or #",
            ));
        }
        check_count("policy.routes.headers", self.headers.len(), HEADERS_MAX)?;
        self.headers.iter().try_for_each(HeaderMatch::validate)?;
        if self.split.is_empty() {
            return Err(bad("policy.routes.split", "is empty"));
        }
        validate_split("policy.routes.split", &self.split)
    }
}

impl HeaderMatch {
    /// Checks that the header name and value are ones that Envoy, gRPC and the SDK all match in the same way.
    fn validate(&self) -> Result<(), Error> {
        const NAME: &str = "policy.routes.headers.name";
        const VALUE: &str = "policy.routes.headers.value";
        check_text(NAME, &self.name, TEXT_BYTES_MAX)?;
        let is_name_byte = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
        if self.name.is_empty() || !self.name.bytes().all(is_name_byte) {
            return Err(bad(NAME, "must consist of a-z, 0-9, hyphens, underscores and dots"));
        }
        if self.name == "host" || self.name.starts_with("grpc-") || self.name.ends_with("-bin") {
            return Err(bad(
                NAME,
                "must not be host, grpc-* or *-bin: gRPC clients cannot route on these headers",
            ));
        }
        let Some(value) = &self.value else { return Ok(()) };
        check_text(VALUE, value, TEXT_BYTES_MAX)?;
        if value.is_empty() || !value.is_ascii() || value.trim() != value {
            return Err(bad(VALUE, "must be ASCII, not empty, and without spaces around it"));
        }
        Ok(())
    }
}

/// Checks that all routes are valid and within their limits.
///
/// # Errors
/// [`crate::error::ErrorKind::BadArguments`] or `TooLarge`, naming the field and the limit.
pub fn validate(routes: &[Route]) -> Result<(), Error> {
    check_count("policy.routes", routes.len(), ROUTES_MAX)?;
    routes.iter().try_for_each(Route::validate)?;
    check_range("the size of policy.routes in bytes", encode(routes).len() as u64, 0, BYTES_MAX as u64)
}

/// Encodes routes as znode data.
pub fn encode(routes: &[Route]) -> Bytes {
    record::encode(&routes)
}

/// Reads and validates a znode's data.
///
/// # Errors
/// `MarshallingError` if the bytes are malformed, or any error of [`validate`].
pub fn decode(bytes: &[u8]) -> Result<Vec<Route>, Error> {
    let routes: Vec<Route> = record::decode(bytes, "routes", BYTES_MAX)?;
    validate(&routes)?;
    Ok(routes)
}

/// The path of a child of a policy's znode, with its new data, or with `None` to remove it.
pub type PolicyChild = (String, Option<Bytes>);

/// Returns the child of the policy's znode that stores `routes`.
pub fn child(service: &ServiceName, routes: &[Route]) -> PolicyChild {
    (service.routes_path(), (!routes.is_empty()).then(|| encode(routes)))
}

/// Builds the transaction that stores an encoded policy and its `children`, for a service that has no policy.
pub fn creation(service: &ServiceName, policy: Bytes, children: &[PolicyChild]) -> Vec<MultiOperation> {
    let children = children.iter().cloned().filter_map(|(path, data)| Some(create(path, data?)));
    std::iter::once(create(service.policy_path(), policy)).chain(children).collect()
}

pub(super) fn create(path: String, data: Bytes) -> MultiOperation {
    MultiOperation::create(path, Some(data), CreateMode::Persistent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_must_meet_all_conditions() {
        let route =
            Route::default().with_prefix("/api").with_header("X-Team", "blue").with_header_present("debug");
        let matches = |path: &str, headers: &[(&str, &str)]| {
            route.matches(path, |name| headers.iter().find(|(own, _)| *own == name).map(|(_, value)| *value))
        };
        assert!(matches("/api/orders", &[("x-team", "blue"), ("debug", "")]));
        assert!(!matches("/API/orders", &[("x-team", "blue"), ("debug", "")]));
        assert!(!matches("/api/orders", &[("x-team", "Blue"), ("debug", "")]));
        assert!(!matches("/api/orders", &[("x-team", "blue")]));
    }

    #[test]
    fn invalid_routes_are_rejected_with_their_field() {
        let to_v2 = || Route::default().with_release("v2", 1);
        for (routes, expected) in [
            (vec![to_v2()], "without a path prefix or a header"),
            (vec![to_v2().with_prefix("api")], "policy.routes.prefix"),
            (vec![to_v2().with_prefix("/a?b")], "policy.routes.prefix"),
            (vec![to_v2().with_header(":path", "/")], "policy.routes.headers.name"),
            (vec![to_v2().with_header_present("key-bin")], "policy.routes.headers.name"),
            (vec![to_v2().with_header("a", "b\n")], "policy.routes.headers.value"),
            (vec![Route::default().with_prefix("/")], "policy.routes.split is empty"),
            (vec![Route::default().with_prefix("/").with_release("v2", 0)], "policy.routes.split weights"),
            (vec![to_v2().with_prefix("/"); 65], "at most 64"),
        ] {
            let error = decode(&encode(&routes)).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    /// Checks the example in docs/internals/formats.md.
    #[test]
    fn the_encoding_matches_the_documented_bytes() {
        let routes = vec![Route::default().with_prefix("/").with_header("a", "b").with_release("2", 5)];
        assert_eq!(encode(&routes), b"\x01\x01\x01/\x01\x01a\x01\x01b\x01\x012\x05".as_slice());
        assert_eq!(decode(&encode(&routes)), Ok(routes));
    }
}
