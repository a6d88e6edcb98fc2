//! Converts the routes in a service's traffic policy. `quorate_core` validates them after the conversion.

use quorate_core::registry::routes::{HeaderMatch, Route};

use crate::v1;

impl From<&[Route]> for v1::RouteList {
    fn from(routes: &[Route]) -> v1::RouteList {
        let route = |route: &Route| v1::Route {
            prefix: route.prefix.clone(),
            headers: route.headers.iter().map(Into::into).collect(),
            split: route
                .split
                .iter()
                .map(|part| v1::TrafficSplit { version: part.version.clone(), weight: part.weight })
                .collect(),
        };
        v1::RouteList { routes: routes.iter().map(route).collect() }
    }
}

impl From<&HeaderMatch> for v1::HeaderMatch {
    fn from(header: &HeaderMatch) -> v1::HeaderMatch {
        v1::HeaderMatch { name: header.name.clone(), value: header.value.clone() }
    }
}

impl From<v1::Route> for Route {
    fn from(wire: v1::Route) -> Route {
        let route = Route::default().with_prefix(wire.prefix);
        let route = wire.headers.into_iter().fold(route, |route, header| match header.value {
            Some(value) => route.with_header(&header.name, value),
            None => route.with_header_present(&header.name),
        });
        wire.split.into_iter().fold(route, |route, part| route.with_release(part.version, part.weight))
    }
}

impl From<v1::RouteList> for Vec<Route> {
    fn from(wire: v1::RouteList) -> Vec<Route> {
        wire.routes.into_iter().map(Route::from).collect()
    }
}
