//! Prometheus HTTP service discovery: one target per instance, with the instance's attributes as labels.
//!
//! Callers are not authenticated, so they see only world-readable instances. A member that cannot confirm
//! that it is up to date returns an error, and Prometheus then keeps its current targets.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::{ParsedEntry, ServiceName};
use quorate_discovery::Directory;
use serde::{Deserialize, Serialize};

use super::HttpFrontend;

/// Query parameters that select instances and their port.
#[derive(Debug, Default, Deserialize)]
pub struct TargetQuery {
    /// Returns only instances in this namespace.
    namespace: Option<String>,
    /// Returns only instances of this service.
    service: Option<String>,
    /// Returns only instances that were imported from the remote cluster with this name. An empty string
    /// selects the instances of the local cluster.
    cluster: Option<String>,
    /// Returns only instances with this tag.
    tag: Option<String>,
    /// The named port to scrape. Defaults to each instance's main port.
    #[serde(default)]
    port: String,
}

/// A target group in Prometheus' format, holding a single instance.
#[derive(Debug, Serialize)]
pub struct Target {
    targets: [String; 1],
    labels: BTreeMap<String, String>,
}

/// Handles `GET /v1/prometheus/targets`: returns the targets that match the query.
pub async fn targets(
    State(frontend): State<HttpFrontend>,
    Query(query): Query<TargetQuery>,
) -> Result<Json<Vec<Target>>, (StatusCode, String)> {
    let unavailable = |reason: String| (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"));
    let directory = frontend
        .backend
        .get()
        .map(|backend| backend.discovery.directory())
        .ok_or_else(|| unavailable(frontend.switch.unready_reason()))?;
    directory.wait_fresh(Consistency::Linearizable).await.map_err(|error| unavailable(error.to_string()))?;
    let selects = |filter: &Option<String>, own: &str| filter.as_ref().is_none_or(|filter| filter == own);
    let mut found = Vec::new();
    for service in directory.services_matching(query.namespace.as_deref(), query.service.as_deref()) {
        let name = service.name();
        for entry in directory.visible(name, service.parsed_entries(), &[]) {
            let instance = &entry.instance;
            let has_tag = query.tag.as_ref().is_none_or(|tag| entry.has_tag(tag));
            if instance.port(&query.port).is_none() || !has_tag || !selects(&query.cluster, &instance.cluster)
            {
                continue;
            }
            let mut labels = labels(entry);
            labels.insert("__meta_quorate_stale".into(), entry.is_stale.to_string());
            if !instance.cluster.is_empty() {
                // Prometheus drops `__meta_` labels, so without this one the series would look like local ones.
                labels.insert("cluster".into(), instance.cluster.clone());
            }
            labels.insert("__meta_quorate_namespace".into(), name.namespace().into());
            labels.insert("__meta_quorate_service".into(), name.service().into());
            found.push(Target { targets: [instance.endpoint(&query.port)], labels });
        }
    }
    if found.is_empty() {
        check_access(directory, &query).map_err(|error| (StatusCode::FORBIDDEN, format!("{error}\n")))?;
        directory.check_absence().map_err(|error| unavailable(error.to_string()))?;
    }
    Ok(Json(found))
}

/// Fails if the query names a service or a namespace that anonymous clients may not read.
fn check_access(directory: &Directory, query: &TargetQuery) -> Result<(), Error> {
    let namespace = query.namespace.as_deref();
    let Some(service) = &query.service else {
        return namespace.map_or(Ok(()), |namespace| directory.check_namespace(namespace, &[]));
    };
    // Without a namespace, the query selects the services of this name in all namespaces.
    let mut named = directory.services_matching(namespace, Some(service));
    if named.is_empty() {
        named.extend(
            ServiceName::new(namespace.unwrap_or_default(), service).map(|name| directory.service(&name)),
        );
    }
    named.iter().map(|one| directory.check_access(one, &[])).reduce(Result::or).unwrap_or(Ok(()))
}

fn labels(entry: &ParsedEntry) -> BTreeMap<String, String> {
    let instance = &entry.instance;
    // The commas around the list let a relabeling rule match any tag with `.*,TAG,.*`.
    let tags = entry.tags().iter().fold(String::from(","), |list, tag| list + tag + ",");
    let own = [
        ("instance", instance.id.as_str()),
        ("status", instance.status().name()),
        ("version", &instance.version),
        ("region", &instance.locality.region),
        ("zone", &instance.locality.zone),
        ("protocol", &instance.protocol),
        ("cluster", &instance.cluster),
        ("tags", &tags),
    ];
    let own = own.into_iter().map(|(key, value)| (format!("__meta_quorate_{key}"), value.to_owned()));
    // Prometheus label names may contain only letters, digits and underscores.
    let sanitise = |key: &str| key.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    let metadata = instance.user_metadata();
    own.chain(
        metadata.map(|(key, value)| (format!("__meta_quorate_metadata_{}", sanitise(key)), value.clone())),
    )
    .collect()
}
