//! Watches Services and EndpointSlices with the `kube` crate.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Debug;
use std::future::ready;
use std::time::{Duration, Instant};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::{core, discovery};
use k8s_openapi::serde::de::DeserializeOwned;
use kube::api::ListParams;
use kube::runtime::watcher;
use kube::{Api, Client, Config, Resource, ResourceExt};
use quorate::failover::Backoff;
use quorate_core::text::human::root_cause;

use super::Options;
use super::objects::{
    ANNOTATION_PREFIX, Endpoint, Event, Kubernetes, ObjectName, Port, Scope, Service, Slice,
};

/// The label that names a slice's Service.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// The API server ends each request of a watch after this long, which shows that it still responds.
const WATCH_SECONDS: u32 = 20;
/// A connection that delivers nothing for this long fails. Five seconds after [`WATCH_SECONDS`], `kube` would retry
/// without reporting an error.
const READ_TIMEOUT: Duration = Duration::from_secs(24);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RELIST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));

type Events = BoxStream<'static, Result<Event, String>>;

/// Finds the API server in `KUBECONFIG` or `~/.kube/config`, or else through the pod's service account.
///
/// # Errors
/// There is no valid configuration.
pub async fn connect(options: &Options) -> Result<Kubernetes, String> {
    let invalid =
        |error: &dyn Error| format!("cannot configure the client of Kubernetes; set KUBECONFIG: {error}");
    let mut config = match std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty()) {
        // `infer` would fall back to the cluster that this pod runs in.
        Some(_) => Config::from_kubeconfig(&Default::default()).await.map_err(|error| invalid(&error))?,
        None => Config::infer().await.map_err(|error| invalid(&error))?,
    };
    // `kube` would quote the URL with its password.
    if config.proxy_url.as_ref().is_some_and(|url| !matches!(url.scheme_str(), Some("http" | "https"))) {
        return Err(
            "the proxy in HTTPS_PROXY or in the kubeconfig must start with http:// or https://".into()
        );
    }
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    config.reset_reader_on_write = true;
    // Hidden retries would hide an outage.
    config.default_retry = false;
    let client = Client::try_from(config).map_err(|error| invalid(&error))?;
    let options = options.clone();
    Ok(Box::new(move |scope| {
        let watch = Watch {
            client: client.clone(),
            scope: scope.clone(),
            options: options.clone(),
            backoff: RELIST_BACKOFF,
            started: Instant::now(),
        };
        let events = Some(watch.start());
        stream::unfold((watch, events), |(mut watch, mut events)| async move {
            Some((watch.next(&mut events).await, (watch, events)))
        })
        .boxed()
    }))
}

/// Watches one scope, and lists it again after each error. A watch that `kube` resumes does not say when it works again.
struct Watch {
    client: Client,
    scope: Scope,
    options: Options,
    backoff: Backoff,
    started: Instant,
}

impl Watch {
    async fn next(&mut self, events: &mut Option<Events>) -> Event {
        if events.is_none() {
            // A watch that has lasted was working, whereas a list can succeed although every watch fails.
            if self.started.elapsed() > READ_TIMEOUT {
                self.backoff.reset();
            }
            self.backoff.wait().await;
            self.started = Instant::now();
        }
        let reason = match events.get_or_insert_with(|| self.start()).next().await {
            Some(Ok(event)) => return event,
            Some(Err(reason)) => reason,
            None => "the watch has ended".into(),
        };
        *events = None;
        Event::Failed(reason)
    }

    fn start(&self) -> Events {
        let services =
            self.of_kind(&self.options.selector, |name, object| Event::Service(name, object.map(service)));
        // A slice that was written by hand lacks its Service's labels, so the selector cannot apply.
        let slices = self.of_kind(SERVICE_LABEL, |name, object| Event::Slice(name, object.map(slice)));
        let mut is_other_listed = false;
        let keeps = move |event: &Event| {
            ready(!matches!(event, Event::Listed) || std::mem::replace(&mut is_other_listed, true))
        };
        let cluster =
            identify(self.client.clone(), self.scope.clone(), self.options.common.namespaces.clone());
        stream::once(cluster).chain(stream::select(services, slices).try_filter(keeps)).boxed()
    }

    fn of_kind<K>(&self, labels: &str, convert: fn(ObjectName, Option<K>) -> Event) -> Events
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + DeserializeOwned
            + Send
            + 'static,
    {
        let api = match &self.scope {
            Some(namespace) => Api::<K>::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        };
        let name = |object: &K| ObjectName {
            namespace: object.namespace().unwrap_or_default(),
            name: object.name_any(),
        };
        let translate = move |event| match event {
            watcher::Event::Init => None,
            watcher::Event::InitApply(object) | watcher::Event::Apply(object) => {
                Some(convert(name(&object), Some(object)))
            }
            watcher::Event::Delete(object) => Some(convert(name(&object), None)),
            watcher::Event::InitDone => Some(Event::Listed),
        };
        let config = watcher::Config::default().labels(labels).timeout(WATCH_SECONDS);
        watcher(api, config)
            .try_filter_map(move |event| ready(Ok(translate(event))))
            .map_err(|error| root_cause(&error))
            .boxed()
    }
}

/// Reads the UIDs of objects that last as long as their cluster. Which are readable depends on the syncer's role.
async fn identify(client: Client, scope: Scope, selected: BTreeSet<String>) -> Result<Event, String> {
    let mut uids = BTreeSet::new();
    let namespaces = Api::<core::v1::Namespace>::all(client.clone());
    for name in selected.iter().map(String::as_str).chain(["kube-system"]) {
        match unless_forbidden(namespaces.get_opt(name).await)? {
            // Listing an unknown namespace succeeds, and would delete all its instances.
            Some(None) if scope.as_deref() == Some(name) => return Err("it does not exist".into()),
            None if scope.as_deref() == Some(name) && may_be_unknown(&client, name).await? => return Err(
                "it has no Service, and the syncer may not check that it exists; allow it to get namespaces"
                    .into(),
            ),
            found => uids.extend(found.flatten().and_then(|namespace| namespace.uid())),
        }
    }
    let services = Api::<core::v1::Service>::namespaced(client, "default");
    let api_server = services.list(&ListParams::default().fields("metadata.name=kubernetes")).await;
    uids.extend(unless_forbidden(api_server)?.into_iter().flatten().filter_map(|service| service.uid()));
    Ok(Event::Cluster(uids))
}

/// Returns whether nothing shows that a namespace exists: neither a Service in it, nor a role that is limited to it.
async fn may_be_unknown(client: &Client, namespace: &str) -> Result<bool, String> {
    let first = ListParams::default().limit(1);
    let anywhere = unless_forbidden(Api::<core::v1::Service>::all(client.clone()).list(&first).await)?;
    let own =
        unless_forbidden(Api::<core::v1::Service>::namespaced(client.clone(), namespace).list(&first).await)?;
    Ok(anywhere.is_some() && own.is_some_and(|services| services.items.is_empty()))
}

fn unless_forbidden<T>(response: kube::Result<T>) -> Result<Option<T>, String> {
    match response {
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
        response => response.map(Some).map_err(|error| root_cause(&error)),
    }
}

fn service(object: core::v1::Service) -> Service {
    let own = |(key, value): (String, String)| Some((key.strip_prefix(ANNOTATION_PREFIX)?.to_owned(), value));
    let spec = object.spec.unwrap_or_default();
    let mut ports = spec.ports.unwrap_or_default();
    ports.sort_by_key(|port| port.protocol.as_deref().is_some_and(|protocol| protocol != "TCP"));
    Service {
        annotations: object.metadata.annotations.into_iter().flatten().filter_map(own).collect(),
        ports: ports.into_iter().map(|port| port.name.unwrap_or_default()).collect(),
        is_external_name: spec.type_.as_deref() == Some("ExternalName"),
        family: spec.selector.and(spec.ip_families).into_iter().flatten().next().unwrap_or_default(),
    }
}

fn slice(object: discovery::v1::EndpointSlice) -> Slice {
    let port = |port: discovery::v1::EndpointPort| {
        let number = port.port?.try_into().ok()?;
        Some(Port {
            name: port.name.unwrap_or_default(),
            number,
            protocol: port.app_protocol.unwrap_or_default(),
        })
    };
    Slice {
        service: object.labels().get(SERVICE_LABEL).cloned().unwrap_or_default(),
        family: object.address_type,
        ports: object.ports.into_iter().flatten().filter_map(port).collect(),
        endpoints: object.endpoints.into_iter().filter_map(endpoint).collect(),
    }
}

fn endpoint(object: discovery::v1::Endpoint) -> Option<Endpoint> {
    let conditions = object.conditions.unwrap_or_default();
    let target = object.target_ref.unwrap_or_default();
    Some(Endpoint {
        address: object.addresses.into_iter().next()?,
        pod: target.name,
        uid: target.uid.unwrap_or_default(),
        zone: object.zone.unwrap_or_default(),
        ready: conditions.ready,
        serving: conditions.serving,
        is_terminating: conditions.terminating == Some(true),
    })
}
