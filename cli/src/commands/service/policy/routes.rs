//! Parses and prints the routes of a policy, in the syntax of `--route`.

use std::collections::BTreeMap;

use quorate_core::registry::routes::Route;
use serde::Serialize;

use crate::failure::{Failure, Outcome};

/// A route in JSON output.
#[derive(Debug, Serialize)]
pub(super) struct RouteJson {
    prefix: String,
    /// The required value of each header; `null` matches any value.
    headers: BTreeMap<String, Option<String>>,
    split: Vec<(String, u32)>,
}

impl From<&Route> for RouteJson {
    fn from(route: &Route) -> RouteJson {
        RouteJson {
            prefix: route.prefix.clone(),
            headers: route.headers.iter().map(|header| (header.name.clone(), header.value.clone())).collect(),
            split: route.split.iter().map(|part| (part.version.clone(), part.weight)).collect(),
        }
    }
}

/// Parses the values of all `--route` options. Empty values are skipped.
pub(super) fn parse(texts: &[String]) -> Outcome<Vec<Route>> {
    let parse = |text: &String| {
        text.split(',').try_fold(Route::default(), with_part).ok_or_else(|| {
            Failure::usage(format!(
                "invalid --route {text}: expected prefix=PATH, header=NAME[:VALUE] and to=RELEASE[=WEIGHT], \
                 separated by commas"
            ))
        })
    };
    texts.iter().filter(|text| !text.is_empty()).map(parse).collect()
}

fn with_part(route: Route, part: &str) -> Option<Route> {
    // An empty prefix would match every request.
    match part
        .trim()
        .split_once('=')
        .filter(|(_, value)| !value.is_empty() && value.trim_matches(':') == *value)?
    {
        ("prefix", prefix) if route.prefix.is_empty() => Some(route.with_prefix(prefix)),
        ("header", header) => Some(match header.split_once(':') {
            Some((name, value)) => route.with_header(name, value.trim()),
            None => route.with_header_present(header),
        }),
        ("to", target) => Some(match target.rsplit_once('=') {
            Some((release, weight)) => route.with_release(release, weight.parse().ok()?),
            None => route.with_release(target, 1),
        }),
        _ => None,
    }
}

/// Formats a route as the value of `--route`.
pub(super) fn format(route: &Route) -> String {
    let prefix = (!route.prefix.is_empty()).then(|| format!("prefix={}", route.prefix));
    let headers = route.headers.iter().map(|header| match &header.value {
        Some(value) => format!("header={}:{value}", header.name),
        None => format!("header={}", header.name),
    });
    let targets = route.split.iter().map(|part| match part.weight {
        1 if route.split.len() == 1 => format!("to={}", part.version),
        weight => format!("to={}={weight}", part.version),
    });
    prefix.into_iter().chain(headers).chain(targets).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_printed_as_they_are_written() {
        let texts = ["prefix=/api/,header=x-team:a:b,header=debug,to=v1=9,to=v2=1", "header=x:y,to=v2"];
        let routes = parse(&texts.map(Into::into)).expect("valid routes");
        assert_eq!(routes[1], Route::default().with_header("x", "y").with_release("v2", 1));
        assert_eq!(routes.iter().map(format).collect::<Vec<_>>(), texts);
        for text in ["/api", "prefix=/a,prefix=/b,to=v1", "prefix=/,to=v1=x", "path=/,to=v1"] {
            assert!(parse(&[text.into()]).is_err(), "{text}");
        }
    }
}
