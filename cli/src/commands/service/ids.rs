//! Finds the registry's id of an instance that the user names as its application does: by its id in Consul's API, the
//! name of its pod or its ZooKeeper node, or the address and port that it has registered there.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::registry::names::scoped_label;
use quorate_core::registry::source::{ORIGINAL_ID_KEY, SOURCE_KEY};
use quorate_core::registry::{Instance, ServiceName};
use quorate_proto::v1;

use super::absent;
use crate::api::{Call, ZnodesClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// What an instance is known by.
struct Names {
    id: String,
    /// Its id and its node in Consul's API.
    alias: Option<(String, String)>,
    source: Option<String>,
    original_id: Option<String>,
}

impl From<&v1::Instance> for Names {
    fn from(instance: &v1::Instance) -> Names {
        Names {
            id: instance.id.clone(),
            alias: instance.alias.as_ref().map(|alias| (alias.id.clone(), alias.node.clone())),
            source: instance.metadata.get(SOURCE_KEY).cloned(),
            original_id: instance.metadata.get(ORIGINAL_ID_KEY).cloned(),
        }
    }
}

impl From<Instance> for Names {
    fn from(mut instance: Instance) -> Names {
        Names {
            alias: instance.alias().map(|alias| (alias.id, alias.node)),
            source: instance.metadata.remove(SOURCE_KEY),
            original_id: instance.metadata.remove(ORIGINAL_ID_KEY),
            id: instance.id,
        }
    }
}

impl Names {
    fn include(&self, given: &str) -> bool {
        self.alias.as_ref().is_some_and(|(id, _)| id.eq_ignore_ascii_case(given))
            || self.source.as_ref().is_some_and(|source| scoped_label(source, given) == self.id)
            || self.original_id.as_deref() == Some(given)
    }
}

/// Returns the id of the registered instance with the name `given`, or else that name.
pub fn find_id(instances: &[v1::Instance], given: String) -> Outcome<String> {
    Ok(find(&Vec::from_iter(instances.iter().map(Names::from)), &given)?.unwrap_or(given))
}

/// Like [`find_id`], but also finds an instance that has left, if it is in maintenance or still in the change log.
pub async fn find_any_id(
    context: &mut Context,
    service: &ServiceName,
    instances: &[v1::Instance],
    given: String,
) -> Outcome<String> {
    if let Some(id) = find(&Vec::from_iter(instances.iter().map(Names::from)), &given)? {
        return Ok(id);
    }
    // A maintenance node has only the id. An id that is derived from a name differs between scopes only in its hash.
    let derived = scoped_label("", &given);
    let marked = absent::in_maintenance(context, service, &[]).await.into_iter().map(|instance| instance.id);
    let marked = BTreeSet::from_iter(marked.filter(|id| instances.iter().all(|instance| instance.id != *id)));
    if marked.contains(&given) {
        return Ok(given);
    }
    let departed = departed(context, service).await;
    // Of several instances with this name, the one in maintenance is meant.
    let is_derived = |id: &&String| {
        id.len() == derived.len() && without_hash(id) == without_hash(&derived) && id.contains('-')
    };
    let is_named = |id: &&String| {
        let mut records = departed.iter().filter(|names| names.id == **id).peekable();
        if records.peek().is_some() { records.any(|names| names.include(&given)) } else { is_derived(id) }
    };
    match Vec::from_iter(marked.iter().filter(is_named))[..] {
        [] => Ok(find(&departed, &given)?.unwrap_or(given)),
        [id] => Ok(id.clone()),
        ref ids => Err(ambiguous(&given, ids.iter().map(|id| id.to_string()))),
    }
}

fn without_hash(id: &str) -> &str {
    id.rsplit_once('-').map_or("", |(name, _)| name)
}

fn find(instances: &[Names], given: &str) -> Outcome<Option<String>> {
    if instances.iter().any(|instance| instance.id == given) {
        return Ok(Some(given.into()));
    }
    let matches = instances.iter().filter(|instance| instance.include(given));
    let mut matches = BTreeMap::from_iter(matches.map(|instance| (&instance.id, &instance.alias)));
    if matches.len() <= 1 {
        return Ok(matches.pop_first().map(|(id, _)| id.clone()));
    }
    let described = matches.into_iter().map(|(id, alias)| match alias {
        Some((_, node)) => format!("{id} (on {node})"),
        None => id.clone(),
    });
    Err(ambiguous(given, described))
}

fn ambiguous(given: &str, ids: impl Iterator<Item = String>) -> Failure {
    let ids = Vec::from_iter(ids).join(", ");
    Failure::usage(format!("several nodes have registered {given}; name one of {ids}"))
}

/// Returns the service's instances in the change log, as far as the caller may read it.
async fn departed(context: &mut Context, service: &ServiceName) -> Vec<Names> {
    let mut request = v1::HistoryRequest {
        path: service.instances_path(),
        recursive: true,
        before: None,
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let mut departed = Vec::new();
    while let Ok(page) = context.api.call(Call::Read, ZnodesClient::history, &request).await {
        let records =
            page.changes.into_iter().filter_map(|change| Instance::decode(&change.value?.data?).ok());
        departed.extend(records.map(Names::from));
        request.before = page.next;
        if request.before.is_none() {
            break;
        }
    }
    departed
}
