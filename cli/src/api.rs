//! Sends individual gRPC calls to any available member, without a session.
//!
//! The SDK's [`Admin`] chooses the member, authenticates and retries. This module builds it from the global
//! options, and tracks the consistency of reads.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::Chroot;
pub use quorate::admin::MemberClient;
use quorate::admin::{self, Admin, Authorized, Headers};
pub use quorate::failover::Retry as Call;
use quorate::failover::{Connection, classify};
use quorate::tls::{TlsFiles, explain};
use quorate::{ClientBuilder, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::MultiOperation;
use quorate_core::operations::request::Consistency;
pub use quorate_proto::keda::external_scaler_client::ExternalScalerClient;
use quorate_proto::rpc::client::Client;
use quorate_proto::v1;
pub use quorate_proto::v1::access_client::AccessClient;
pub use quorate_proto::v1::links_client::LinksClient;
pub use quorate_proto::v1::registry_client::RegistryClient;
pub use quorate_proto::v1::ring_client::RingClient;
pub use quorate_proto::v1::znodes_client::ZnodesClient;
use tonic::transport::Endpoint;
use tonic::{Response, Status, Streaming};

use crate::arguments::{ConsistencyArgument, GlobalArguments};
use crate::failure::{Failure, Outcome};
use crate::values::AuthArgument;

/// The client of a gRPC service that commands call.
pub trait Service {
    /// The credentials to send as headers. Most services take the others in their requests.
    const HEADERS: Headers = Headers::Accounts;
}

impl Service for LinksClient<Authorized> {}
impl Service for RegistryClient<Authorized> {}
impl Service for RingClient<Authorized> {}
impl Service for ZnodesClient<Authorized> {}

impl Service for AccessClient<Authorized> {
    const HEADERS: Headers = Headers::All;
}

impl Service for ExternalScalerClient<Authorized> {
    const HEADERS: Headers = Headers::All;
}

/// A sessionless gRPC client that fails over between the configured endpoints.
#[derive(Debug)]
pub struct Api {
    pub admin: Admin,
    /// The chroot that applies to the running command.
    pub chroot: Chroot,
    tls: Option<TlsFiles>,
    consistency: ConsistencyArgument,
    /// The highest zxid seen in any response.
    seen: Zxid,
}

impl Api {
    pub fn new(global: &GlobalArguments) -> Outcome<Api> {
        global.auth.iter().try_for_each(AuthArgument::check)?;
        let names: Vec<&str> =
            global.endpoints.iter().map(|name| name.trim()).filter(|name| !name.is_empty()).collect();
        if names.is_empty() {
            return Err(Failure::usage("no endpoints specified; use --endpoints HOST:PORT"));
        }
        if names.iter().any(|name| name.contains('@') && !name.starts_with("unix:")) {
            return Err(Failure::usage("an endpoint cannot contain credentials; use --auth"));
        }
        let is_encrypted = names.iter().any(|name| name.starts_with("https://"));
        let tls = global.tls.files().or_else(|| is_encrypted.then(TlsFiles::new));
        for name in &names {
            endpoint(name, tls.as_ref())?;
        }
        let mut names: Vec<String> = names.into_iter().map(Into::into).collect();
        let chroot = Chroot::split_off(&mut names)?;
        let admin = with_call_options(builder(&names, tls.as_ref()), global).admin(global.timeout)?;
        Ok(Api { admin, chroot, tls, consistency: global.consistency, seen: Zxid(0) })
    }

    /// Returns the path to put into a request.
    pub fn path(&self, given: &str) -> String {
        self.chroot.to_server_path(given)
    }

    /// Returns the endpoints as the user specified them.
    pub fn names(&self) -> Vec<String> {
        self.admin.endpoints().to_vec()
    }

    /// Returns an endpoint for the single member at the client address `address`.
    pub fn endpoint_of(&self, address: &str) -> Outcome<Endpoint> {
        endpoint(address, self.tls.as_ref())
    }

    /// Sends a request to each of `members` at once. Returns their ids, with the responses that came within `timeout`.
    pub async fn ask_each<T>(
        &self,
        members: &[v1::Member],
        timeout: Duration,
        send: impl AsyncFn(MemberClient) -> Result<Response<T>, Status>,
    ) -> Vec<(u64, Option<T>)> {
        let ask = async |member: &v1::Member| {
            let request = async {
                let channel = self.endpoint_of(&member.client_address).ok()?.connect().await.ok()?;
                send(v1::cluster_client::ClusterClient::with_interceptor(channel, self.admin.authorization()))
                    .await
                    .ok()
            };
            (member.id, tokio::time::timeout(timeout, request).await.ok().flatten().map(Response::into_inner))
        };
        join_all(members.iter().map(ask)).await
    }

    /// Returns an SDK client builder with the configured endpoints and TLS files.
    pub fn builder(&self) -> ClientBuilder {
        builder(self.admin.endpoints(), self.tls.as_ref())
    }

    /// Opens a node watch stream and returns it with the member that serves it.
    pub async fn watch(
        &mut self,
        request: &v1::WatchRequest,
    ) -> Outcome<(Connection, Streaming<v1::WatchResponse>)> {
        let open = async |member, mut client: ZnodesClient<Authorized>| {
            Ok((member, client.watch(request.clone()).await?.into_inner()))
        };
        self.admin
            .call(Call::Read, Headers::Accounts, open)
            .await
            .map_err(|error| about(&request.path, error))
    }

    /// Opens a service watch stream and returns it with the member that serves it.
    pub async fn watch_service(
        &mut self,
        request: &v1::WatchServiceRequest,
    ) -> Outcome<(Connection, Streaming<v1::WatchServiceResponse>)> {
        let open = async |member, mut client: RegistryClient<Authorized>| {
            Ok((member, client.watch_service(request.clone()).await?.into_inner()))
        };
        Ok(self.admin.call(Call::Read, Headers::Accounts, open).await?)
    }

    /// Returns the credentials to put into a request.
    pub fn credentials(&self) -> Vec<v1::Credential> {
        self.admin.request_credentials()
    }

    /// Returns whether a long-running command that has once worked should try again after `failure`. Otherwise it
    /// exits, so that a service manager can restart it with a new credential.
    pub fn may_recover(&self, failure: &Failure) -> bool {
        let is_locked_out =
            matches!(failure, Failure::Message { cause, .. } if self.admin.is_locked_out_by(*cause));
        failure.is_outage() && !is_locked_out
    }

    /// Returns whether the user accepts a member's own data, which may lack acknowledged writes.
    pub fn accepts_stale_data(&self) -> bool {
        matches!(self.consistency, ConsistencyArgument::Session)
    }

    /// Returns the consistency level for reads. With `--consistency session`, the level requires the member
    /// to have applied the highest zxid that this client has seen.
    pub fn consistency(&self) -> Option<v1::Consistency> {
        let consistency = match (self.consistency, self.seen) {
            (ConsistencyArgument::Linearizable, _) => Consistency::Linearizable,
            (ConsistencyArgument::Session, Zxid(0)) => Consistency::Session,
            (ConsistencyArgument::Session, seen) => Consistency::AtLeast(seen),
        };
        quorate_proto::convert::values::consistency_to_wire(consistency)
    }

    /// Records a zxid seen in a response.
    pub fn observe_zxid(&mut self, zxid: u64) {
        self.seen = self.seen.max(Zxid(zxid));
    }

    /// Returns a new request id, which lets the cluster deduplicate retries of a write.
    pub async fn request_id(&mut self) -> Outcome<Option<v1::RequestId>> {
        Ok(Some(self.admin.request_id().await?))
    }

    /// Runs `operations` as one transaction, and records its zxid. `subject` is the path to name in error messages.
    pub async fn multi(
        &mut self,
        subject: &str,
        mut operations: Vec<MultiOperation>,
    ) -> Outcome<v1::MultiResponse> {
        for path in operations.iter_mut().map(MultiOperation::path_mut) {
            *path = self.path(path);
        }
        let request = v1::MultiRequest {
            operations: operations.into_iter().map(Into::into).collect(),
            request_id: self.request_id().await?,
            credentials: self.credentials(),
        };
        let response = self.call_on(subject, Call::IdempotentWrite, ZnodesClient::multi, &request).await?;
        self.observe_zxid(response.zxid);
        Ok(response)
    }

    /// Sends `request` with `method`, such as `RegistryClient::discover`, and returns the response's message.
    pub async fn call<K, Q: Clone, T>(
        &mut self,
        call: Call,
        method: impl AsyncFn(&mut Client<K, Authorized>, Q) -> Result<Response<T>, Status>,
        request: &Q,
    ) -> Outcome<T>
    where
        Client<K, Authorized>: Service,
    {
        self.call_on("", call, method, request).await
    }

    /// Like [`Api::call`], for a request about a node. `subject` is the path to name in error messages.
    pub async fn call_on<K, Q: Clone, T>(
        &mut self,
        subject: &str,
        call: Call,
        method: impl AsyncFn(&mut Client<K, Authorized>, Q) -> Result<Response<T>, Status>,
        request: &Q,
    ) -> Outcome<T>
    where
        Client<K, Authorized>: Service,
    {
        let headers = <Client<K, Authorized> as Service>::HEADERS;
        let response =
            self.admin.call(call, headers, async |_, mut client| method(&mut client, request.clone()).await);
        response.await.map(Response::into_inner).map_err(|error| about(subject, error))
    }
}

/// Adds the compression and the credentials that the global options select.
pub fn with_call_options(mut builder: ClientBuilder, global: &GlobalArguments) -> ClientBuilder {
    if global.zstd {
        builder = builder.zstd();
    } else if global.gzip {
        builder = builder.gzip();
    }
    global.auth.iter().fold(builder, |builder, auth| builder.credential(auth.0.reloaded()))
}

/// Converts the error of a call about the path `subject`.
fn about(subject: &str, error: admin::Error) -> Failure {
    match error {
        admin::Error::Rejected(error) => Failure::from_cluster(&error, subject),
        other => other.into(),
    }
}

/// Converts the gRPC error of a response stream into a `Failure`. A broken connection is reported as
/// "unavailable" rather than "outcome unknown", because a response stream only reads and so leaves no write
/// in doubt.
pub fn stream_failure(status: &Status, subject: &str) -> Failure {
    let mut error = classify(status);
    if error.kind == ErrorKind::OutcomeUnknown {
        error.kind = ErrorKind::Unavailable;
    }
    Failure::from_cluster(&error, subject)
}

fn builder(names: &[String], tls: Option<&TlsFiles>) -> ClientBuilder {
    let builder = quorate::Client::builder().endpoints(names);
    match tls {
        Some(files) => builder.tls_files(files.clone()),
        None => builder,
    }
}

/// Builds an endpoint from `HOST:PORT`, a URL, or `unix:PATH` for a member's admin socket.
fn endpoint(name: &str, tls: Option<&TlsFiles>) -> Outcome<Endpoint> {
    if name.starts_with("unix:") {
        return Endpoint::from_shared(name.to_owned())
            .map_err(|error| Failure::usage(format!("invalid endpoint {name}: {error}")));
    }
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = if name.contains("://") { name.to_string() } else { format!("{scheme}://{name}") };
    let bad =
        |problem: &str| Failure::usage(format!("invalid endpoint {name:?}: {problem}; expected HOST:PORT"));
    let mut endpoint = Endpoint::from_shared(url).map_err(|error| bad(&error.to_string()))?;
    if endpoint.uri().port_u16().is_none() {
        return Err(bad("the port is missing, or is not a number up to 65535"));
    }
    if endpoint.uri().scheme_str() == Some("https") {
        let config = tls.cloned().unwrap_or_default().load()?;
        let to_failure = |error: tonic::transport::Error| {
            Failure::usage(explain(&error).unwrap_or_else(|| error.to_string()))
        };
        endpoint = endpoint.tls_config(config).map_err(to_failure)?;
    }
    Ok(endpoint.tcp_nodelay(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_need_a_port() {
        for name in ["127.0.0.1:7400", "localhost:1", "[::1]:7400", "http://h:1"] {
            assert!(endpoint(name, None).is_ok(), "{name}");
        }
        for name in ["127.0.0.1", "h:x", "a b:1", "h:"] {
            assert_eq!(endpoint(name, None).expect_err(name).exit_code(), 2, "{name}");
        }
    }
}
