//! The `Links` service: manages links to other clusters, and streams exports to the clusters that import
//! them.

use std::collections::BTreeMap;
use std::pin::Pin;

use futures_util::Stream;
use prost::Message;
use quorate_coordination::Coordinator;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::ServiceName;
use quorate_core::registry::names::check_label;
use quorate_discovery::links::exports::{ExportStream, Exported};
use quorate_discovery::links::record::{Link, State, StoredStatus};
use quorate_frontends::Backend;
use quorate_frontends::administration::Administration;
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, caller_of, to_status};

/// The approximate size in bytes of each message in which exported data is sent to a linked cluster. It is
/// well below gRPC's default receive limit of 4 MiB.
const MESSAGE_BYTES: usize = 1 << 20;

/// The `Links` service.
#[derive(Debug)]
pub struct LinksService {
    context: ServiceContext,
    backend: Backend,
    administration: Administration,
}

impl LinksService {
    pub fn new(context: ServiceContext, backend: Backend, administration: Administration) -> LinksService {
        LinksService { context, backend, administration }
    }

    async fn authorise<M>(
        &self,
        operation: &'static str,
        request: Request<M>,
        credentials: impl FnOnce(&M) -> &[v1::Credential],
        role: Role,
    ) -> Result<M, Status> {
        let (message, identities) = self.context.open(request, credentials)?;
        let coordinator = &self.context.coordinator;
        self.administration.authorise(coordinator, operation, &identities, role).await.map_err(to_status)?;
        Ok(message)
    }

    fn status(
        &self,
        link: Link,
        stored: Option<StoredStatus>,
        lags: &BTreeMap<String, u64>,
    ) -> v1::LinkStatus {
        let imports = self.backend.links.import_counts(&link.name);
        let stored = stored.unwrap_or_default();
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        v1::LinkStatus {
            state: match stored.state {
                State::New => v1::LinkState::Unspecified,
                State::Connected => v1::LinkState::Connected,
                State::Silent => v1::LinkState::Silent,
                State::Refused => v1::LinkState::Refused,
            }
            .into(),
            since_ms: stored.since_ms,
            endpoint: stored.endpoint,
            problem: stored.problem,
            cluster_id: stored.cluster,
            services: count(imports.services),
            instances: count(imports.instances),
            stale_services: count(imports.stale_services),
            lag_ms: lags.get(&link.name).copied(),
            link: Some(v1::Link {
                name: link.name,
                endpoints: link.endpoints,
                own_name: link.own_name,
                authorities: link.authorities,
                server_name: link.server_name,
                accept: link.accept.unwrap_or_default(),
            }),
        }
    }
}

#[tonic::async_trait]
impl v1::links_server::Links for LinksService {
    async fn create(
        &self,
        request: Request<v1::CreateLinkRequest>,
    ) -> Result<Response<v1::CreateLinkResponse>, Status> {
        let message =
            self.authorise("create_link", request, |message| &message.credentials, Role::Admin).await?;
        let link = message.link.unwrap_or_default();
        let link = Link {
            name: link.name,
            endpoints: link.endpoints,
            own_name: link.own_name,
            authorities: link.authorities,
            server_name: link.server_name,
            accept: Some(link.accept),
            changed: Zxid(0),
        };
        self.backend.links.create_link(link, message.replace).await.map_err(to_status)?;
        Ok(Response::new(v1::CreateLinkResponse {}))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveLinkRequest>,
    ) -> Result<Response<v1::RemoveLinkResponse>, Status> {
        let message =
            self.authorise("remove_link", request, |message| &message.credentials, Role::Admin).await?;
        check_label("name", &message.name).map_err(to_status)?;
        self.backend.links.remove_link(&message.name).await.map_err(to_status)?;
        Ok(Response::new(v1::RemoveLinkResponse {}))
    }

    async fn list(
        &self,
        request: Request<v1::ListLinksRequest>,
    ) -> Result<Response<v1::ListLinksResponse>, Status> {
        self.authorise("list_links", request, |message| &message.credentials, Role::Reader).await?;
        let coordinator = &self.context.coordinator;
        let links = self.backend.links.links().await.map_err(to_status)?;
        let lags = self.backend.links.fetch_lags().await;
        let mut exports: BTreeMap<String, v1::Exports> = BTreeMap::new();
        for (to, services) in self.backend.links.exports() {
            let names = services.iter().map(|name| format!("{}/{}", name.namespace(), name.service()));
            exports.entry(to).or_default().services = names.collect();
        }
        for (to, names) in self.backend.links.exported_values() {
            exports.entry(to).or_default().configuration = names;
        }
        let exports = exports.into_iter().map(|(to, exports)| v1::Exports { to, ..exports });
        Ok(Response::new(v1::ListLinksResponse {
            links: links.into_iter().map(|(link, stored)| self.status(link, stored, &lags)).collect(),
            exports: exports.collect(),
            time_ms: coordinator.cluster_time().0,
        }))
    }

    async fn export(
        &self,
        request: Request<v1::ExportRequest>,
    ) -> Result<Response<v1::ExportResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        if !message.configuration.is_empty() {
            let exporting = self.backend.links.export_values(
                &message.configuration,
                &message.to,
                message.stop,
                &identities,
            );
            exporting.await.map_err(to_status)?;
            return Ok(Response::new(v1::ExportResponse {}));
        }
        let name = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        self.backend.links.export(&name, &message.to, message.stop, &identities).await.map_err(to_status)?;
        Ok(Response::new(v1::ExportResponse {}))
    }

    type FollowStream = Pin<Box<dyn Stream<Item = Result<v1::FollowResponse, Status>> + Send>>;

    async fn follow(
        &self,
        request: Request<v1::FollowRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let caller = caller_of(&request);
        let (message, identities) = self.context.open(request, |_| &[])?;
        check_label("name", &message.name).map_err(to_status)?;
        match caller.link() {
            Some(link) if link != message.name => {
                let detail = format!(
                    "the importing cluster's certificate identifies it as {link}, but it sent another \
                     name; on that cluster, create the link with --as {link}"
                );
                return Err(to_status(Error::new(ErrorKind::NoAuth, detail)));
            }
            None if caller.authenticated.iter().any(|identity| identity.scheme == "x509") => tracing::warn!(
                link = message.name,
                "a linked cluster's CA is trusted for client certificates, so that cluster can impersonate \
                 any client; move that CA from tls_client_ca to tls_link_cas"
            ),
            _ => {}
        }
        let coordinator = self.context.coordinator.clone();
        let own = format!("{:032x}", coordinator.link_id());
        let (mut known, mut known_values) = (BTreeMap::new(), BTreeMap::new());
        // The importing cluster lists the versions that it already has. Use them only if they carry this
        // cluster's id. Versions from another cluster, or from before a restore (which changes the id), are
        // not comparable.
        if message.known_cluster_id == own {
            for known_service in &message.known {
                let name = ServiceName::new(&known_service.namespace, &known_service.service);
                known.insert(name.map_err(to_status)?, Zxid(known_service.version));
            }
            known_values
                .extend(message.known_values.into_iter().map(|value| (value.name, Zxid(value.version))));
        }
        let importer =
            ExportStream::new(self.backend.links.clone(), message.name, identities, known, known_values);
        let parts = futures_util::stream::unfold(Some((importer, true)), move |state| {
            let coordinator = coordinator.clone();
            async move {
                let (mut importer, is_first) = state?;
                Some(match importer.next().await {
                    Ok(exported) => (Ok(messages(&coordinator, exported, is_first)), Some((importer, false))),
                    Err(error) => (Err(to_status(error)), None),
                })
            }
        });
        let messages = futures_util::StreamExt::flat_map(parts, |part| {
            let messages = match part {
                Ok(messages) => messages.into_iter().map(Ok).collect(),
                Err(status) => vec![Err(status)],
            };
            futures_util::stream::iter(messages)
        });
        Ok(Response::new(Box::pin(messages)))
    }
}

/// Converts `exported`, the changes to send to a linked cluster, into messages of about [`MESSAGE_BYTES`]
/// each. If there are no changes, it still returns one message, which serves as a heartbeat.
fn messages(coordinator: &Coordinator, exported: Exported, is_first: bool) -> Vec<v1::FollowResponse> {
    let (own, former) = (coordinator.link_id(), coordinator.former_link_ids());
    let empty = || v1::FollowResponse {
        cluster_id: format!("{own:032x}"),
        former_cluster_ids: former.iter().map(|id| format!("{id:032x}")).collect(),
        time_ms: coordinator.cluster_time().0,
        withheld: u32::try_from(exported.withheld).unwrap_or(u32::MAX),
        denied: exported.is_denied,
        ..v1::FollowResponse::default()
    };
    let service = |name: &ServiceName, version: Zxid| v1::ServiceVersion {
        namespace: name.namespace().into(),
        service: name.service().into(),
        version: version.0,
    };
    let unchanged = exported.unchanged.iter().map(|(name, version, is_restricted)| v1::ExportedService {
        restricted: *is_restricted,
        service: Some(service(name, *version)),
        unchanged: true,
        instances: Vec::new(),
    });
    let put = exported.put.iter().map(|(name, version, view)| v1::ExportedService {
        restricted: view.is_restricted,
        service: Some(service(name, *version)),
        unchanged: false,
        instances: view.instances.iter().map(|entry| entry.as_ref().into()).collect(),
    });
    let unchanged_values =
        exported.unchanged_values.iter().map(|(name, version, is_restricted)| v1::ExportedValue {
            restricted: *is_restricted,
            value: Some(v1::ValueVersion { name: name.clone(), version: version.0 }),
            unchanged: true,
            revisions: Vec::new(),
        });
    let values = exported.values.iter().map(|(name, value)| v1::ExportedValue {
        restricted: value.is_restricted,
        value: Some(v1::ValueVersion { name: name.clone(), version: value.version.0 }),
        unchanged: false,
        revisions: value
            .revisions
            .iter()
            .map(|(revision, data)| v1::ValueRevision { revision: *revision, data: data.clone() })
            .collect(),
    });
    let (mut messages, mut last, mut filled) = (Vec::new(), empty(), 0);
    last.removed = exported.removed.iter().map(|name| service(name, Zxid(0))).collect();
    last.removed_values.clone_from(&exported.removed_values);
    let mut close_if_full = |last: &mut v1::FollowResponse, bytes: usize| {
        filled += bytes;
        if filled > MESSAGE_BYTES {
            filled = 0;
            messages.push(std::mem::replace(last, empty()));
        }
    };
    for item in unchanged_values.chain(values) {
        let bytes = item.encoded_len();
        last.values.push(item);
        close_if_full(&mut last, bytes);
    }
    for item in unchanged.chain(put) {
        let bytes = item.encoded_len();
        last.services.push(item);
        close_if_full(&mut last, bytes);
    }
    last.complete = is_first;
    messages.push(last);
    messages
}
