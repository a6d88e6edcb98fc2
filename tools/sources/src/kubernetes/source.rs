//! Kubernetes as a [`Source`].

use std::collections::BTreeSet;

use crate::{Desired, Event, Extent, Scope, Source};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use quorate::{Client, Error};
use quorate_backup::Report;
use quorate_core::registry::{Instance, ServiceName};

use super::objects::{self, Kubernetes, ObjectName, Service, Slice};
use super::view::View;
use super::{Options, instances};

/// Syncs as [`crate::run`] does.
pub async fn run(
    client: &mut Client,
    kubernetes: &Kubernetes,
    options: &Options,
    report: &dyn Report,
) -> Error {
    crate::run(client, &Pods { kubernetes, options }, &options.common, report).await
}

struct Pods<'a> {
    kubernetes: &'a Kubernetes,
    options: &'a Options,
}

enum Change {
    Service(ObjectName, Option<Service>),
    Slice(ObjectName, Option<Slice>),
}

impl Source for Pods<'_> {
    type Change = Change;
    type View = View;

    fn watch(&self, _client: &Client, scope: &Scope) -> BoxStream<'static, Event<Change>> {
        let watched = match scope {
            Some(namespace) => format!("the namespace {namespace} of Kubernetes"),
            None => "Kubernetes".into(),
        };
        (self.kubernetes)(scope).flat_map(move |event| stream::iter(convert(event, &watched))).boxed()
    }

    fn apply(&self, view: &mut View, change: Change) -> (BTreeSet<ServiceName>, Extent) {
        match change {
            Change::Service(name, service) => (view.set_service(name, service), Extent::All),
            Change::Slice(name, slice) => view.set_slice(name, slice, self.options),
        }
    }

    fn is_removal(view: &View, change: &Change) -> bool {
        match change {
            Change::Service(_, service) => service.is_none(),
            Change::Slice(name, slice) => view.loses_endpoint(name, slice.as_ref()),
        }
    }

    fn desired(&self, view: &View, name: &ServiceName, extent: &Extent) -> Result<Desired, String> {
        Ok(view.desired(name, extent, self.options))
    }

    fn explain_binding(&self) -> String {
        let source = &self.options.common.source;
        format!(
            "the source {source} is bound to another Kubernetes cluster: give this one its own --source, or if it \
             replaces the other or all --namespaces have changed, run `quorate kubernetes rebind {source}`"
        )
    }

    fn merge(desired: &Instance, stored: &Instance) -> Instance {
        instances::merge(desired, stored)
    }

    fn take_due(view: &mut View) -> Vec<ServiceName> {
        view.take_regrouped()
    }

    fn namespaces(view: &View) -> BTreeSet<String> {
        view.namespaces()
    }
}

fn convert(event: objects::Event, watched: &str) -> Vec<Event<Change>> {
    match event {
        objects::Event::Cluster(uids) if uids.is_empty() => {
            let warning = "cannot identify the Kubernetes cluster: allow the syncer to get its namespaces";
            vec![Event::Warning(warning.into()), Event::Identity(uids)]
        }
        objects::Event::Cluster(uids) => vec![Event::Identity(uids)],
        objects::Event::Service(name, service) => vec![Event::Changed(Change::Service(name, service))],
        objects::Event::Slice(name, slice) => vec![Event::Changed(Change::Slice(name, slice))],
        objects::Event::Listed => vec![Event::Listed],
        objects::Event::Failed(reason) => vec![Event::Failed(format!("cannot read {watched}: {reason}"))],
    }
}
