//! The `Links` service: manages links to other clusters, and streams exports to the clusters that import
//! them.

use std::collections::BTreeMap;

use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::ServiceName;
use quorate_core::registry::names::check_label;
use quorate_discovery::links::exports::ExportStream;
use quorate_discovery::links::record::{Link, State, StoredStatus};
use quorate_frontends::Backend;
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, caller_of, to_status};
use super::large_responses::{Streamed, streaming};

/// The `Links` service.
#[derive(Debug)]
pub struct LinksService {
    pub(crate) context: ServiceContext,
    pub(crate) backend: Backend,
}

impl LinksService {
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
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        self.context.require_role("create_link", &identities, Role::Admin).await?;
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
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        self.context.require_role("remove_link", &identities, Role::Admin).await?;
        check_label("name", &message.name).map_err(to_status)?;
        self.backend.links.remove_link(&message.name).await.map_err(to_status)?;
        Ok(Response::new(v1::RemoveLinkResponse {}))
    }

    async fn list(
        &self,
        request: Request<v1::ListLinksRequest>,
    ) -> Result<Response<v1::ListLinksResponse>, Status> {
        let (_, identities) = self.context.open(request, |message| &message.credentials)?;
        self.context.require_role("list_links", &identities, Role::Reader).await?;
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
            time_ms: coordinator.view().cluster_time().0,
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

    type FollowStream = Streamed<v1::FollowResponse>;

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
        let exports =
            ExportStream::new(self.backend.links.clone(), message, identities).map_err(to_status)?;
        Ok(streaming(futures_util::stream::try_unfold(exports, |mut exports| async move {
            Ok(Some((exports.next().await.map_err(to_status)?, exports)))
        })))
    }
}
