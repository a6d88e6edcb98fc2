//! Sends individual gRPC calls to any available member, without a session.
//!
//! The SDK's [`Failover`] chooses the member and retries. This module adds credentials and compression, and
//! maps errors to exit codes.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
pub use quorate::failover::Retry as Call;
use quorate::failover::{CallError, Connection, Failover, Timeouts, Unreachable, classify};
use quorate::tls::{TlsFiles, explain};
use quorate::{ClientBuilder, Credential, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_proto::keda::external_scaler_client::ExternalScalerClient;
use quorate_proto::rpc::client::Client;
use quorate_proto::v1;
use quorate_proto::v1::access_client::AccessClient;
use quorate_proto::v1::bulk_client::BulkClient;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::links_client::LinksClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::ring_client::RingClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::CompressionEncoding;
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

use crate::arguments::{ConsistencyArgument, DEFAULT_ENDPOINTS, GlobalArguments};
use crate::failure::{Failure, Outcome};
use crate::output::human::now_ms;
use crate::values::AuthArgument;

/// Maximum size of a gRPC message, in bytes. Responses stay below this size, because members split long lists
/// into several messages and because a node's data is limited in size.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// A sessionless gRPC client that fails over between the configured endpoints.
#[derive(Debug)]
pub struct Api {
    failover: Failover,
    tls: Option<TlsFiles>,
    names: Vec<String>,
    timeouts: Timeouts,
    credentials: Vec<Credential>,
    consistency: ConsistencyArgument,
    wire: WireOptions,
    /// The highest zxid seen in any response.
    seen: Zxid,
    /// The cluster time in Unix milliseconds, and the local instant at which it was fetched.
    time: Option<(i64, Instant)>,
}

/// A client for the `Cluster` administration service.
pub type AdminClient = ClusterClient<InterceptedService<Channel, Authorization>>;

/// A connection to a member that adds credentials to each call.
type Authorized = InterceptedService<Channel, Authorization>;

/// An interceptor that adds credentials to each call as `authorization` headers.
#[derive(Clone)]
pub struct Authorization(Vec<MetadataValue<Ascii>>);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for value in &self.0 {
            request.metadata_mut().append("authorization", value.clone());
        }
        Ok(request)
    }
}

/// Transport options shared by all gRPC clients.
#[derive(Clone, Copy, Debug)]
struct WireOptions {
    compression: Option<CompressionEncoding>,
}

impl WireOptions {
    fn of(global: &GlobalArguments) -> WireOptions {
        let gzip = global.gzip.then_some(CompressionEncoding::Gzip);
        WireOptions { compression: global.zstd.then_some(CompressionEncoding::Zstd).or(gzip) }
    }

    /// Applies the message size limit and the selected compression to `client`.
    fn client<K, T>(self, client: Client<K, T>) -> Client<K, T>
    where
        T: GrpcService<Body>,
        T::Error: Into<StdError>,
        T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
        <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    {
        let client =
            client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
        match self.compression {
            Some(encoding) => client.send_compressed(encoding).accept_compressed(encoding),
            None => client,
        }
    }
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
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        let failover = builder(&names, tls.as_ref()).failover();
        Ok(Api {
            failover: failover.map_err(|error| Failure::from_client(&error, ""))?,
            tls,
            names,
            timeouts: Timeouts::new(global.timeout),
            credentials: global.auth.iter().map(|auth| auth.0.reloaded()).collect(),
            consistency: global.consistency,
            wire: WireOptions::of(global),
            seen: Zxid(0),
            time: None,
        })
    }

    /// Returns the endpoints as the user specified them.
    pub fn names(&self) -> Vec<String> {
        self.names.clone()
    }

    /// Returns an endpoint for the single member at the client address `address`.
    pub fn endpoint_of(&self, address: &str) -> Outcome<Endpoint> {
        endpoint(address, self.tls.as_ref())
    }

    /// Returns an SDK client builder with the configured endpoints and TLS files.
    pub fn builder(&self) -> ClientBuilder {
        builder(&self.names, self.tls.as_ref())
    }

    /// Raises the timeout of later calls to at least `timeout`, for operations that block on the server.
    pub fn extend_timeout(&mut self, timeout: Duration) {
        if timeout > self.timeouts.total {
            self.timeouts = Timeouts { total: timeout, attempt: timeout / 2 };
        }
    }

    /// Fails if no member can be reached within the timeout.
    pub async fn check_reachable(&mut self) -> Outcome {
        let connection = self.failover.connection(self.timeouts.total).await;
        connection.map(drop).map_err(|error| self.unreachable(error))
    }

    /// Finds an up-to-date member: one that completes a `sync`, which requires a quorum. Returns the
    /// connection to that member and its last zxid.
    pub async fn current_member(&mut self) -> Outcome<(Connection, Zxid)> {
        self.call_member(Call::Read, "", Api::accounts, async |member, _| {
            member.sync().await.map(|zxid| (member, zxid))
        })
        .await
    }

    /// Returns all members that respond, with or without a quorum.
    pub async fn all_members(&self) -> Vec<Connection> {
        self.failover.connect_all().await
    }

    /// Makes later calls prefer members other than `member`. Call this after a stream from `member` has
    /// failed.
    pub fn abandon(&mut self, member: &Connection) {
        self.failover.abandon(member);
    }

    /// Returns an administration client for one member.
    pub fn admin_client(&self, member: &Connection) -> AdminClient {
        self.wire.client(ClusterClient::with_interceptor(member.channel(), self.authorization()))
    }

    /// Opens a node watch stream and returns it with the member that serves it.
    pub async fn watch(
        &mut self,
        request: &v1::WatchRequest,
    ) -> Outcome<(Connection, Streaming<v1::WatchResponse>)> {
        let wire = self.wire;
        self.call_member(Call::Read, &request.path, Api::accounts, async |member, accounts| {
            let client = ZnodesClient::with_interceptor(member.channel(), accounts);
            let stream = wire.client(client).watch(request.clone()).await?;
            Ok((member, stream.into_inner()))
        })
        .await
    }

    /// Opens a service watch stream and returns it with the member that serves it.
    pub async fn watch_service(
        &mut self,
        request: &v1::WatchServiceRequest,
    ) -> Outcome<(Connection, Streaming<v1::WatchServiceResponse>)> {
        let wire = self.wire;
        self.call_member(Call::Read, "", Api::accounts, async |member, accounts| {
            let mut client = wire.client(RegistryClient::with_interceptor(member.channel(), accounts));
            Ok((member, client.watch_service(request.clone()).await?.into_inner()))
        })
        .await
    }

    /// Adds a credential that is sent with all later calls.
    pub fn add_credential(&mut self, auth: &AuthArgument) {
        self.credentials.push(auth.0.clone());
    }

    /// Returns the credentials to put into a request. Renewable accounts go only into its headers, which a retry
    /// can replace.
    pub fn credentials(&self) -> Vec<v1::Credential> {
        let fixed = self.credentials.iter().filter(|own| !(own.is_renewable() && is_account(own.scheme())));
        fixed.map(Into::into).collect()
    }

    /// Returns whether to reopen a stream that has ended with `failure`. Opening it renews the credentials, or
    /// fails for good.
    pub fn may_reopen(&self, failure: &Failure) -> bool {
        failure.is_unavailable()
            || failure.is(ErrorKind::AuthFailed) && self.credentials.iter().any(Credential::is_renewable)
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
        let mut nonce = [0; 16];
        getrandom::fill(&mut nonce)
            .map_err(|error| Failure::other(format!("cannot generate a random request id: {error}")))?;
        let issued_at_ms = self.time_ms().await?;
        Ok(Some(v1::RequestId { issued_at_ms, nonce: bytes::Bytes::copy_from_slice(&nonce) }))
    }

    /// Returns the cluster time in Unix milliseconds.
    ///
    /// The time comes from the cluster because the local clock may be wrong. It is fetched once and then
    /// advanced locally. Members of release 0.1.0 have no `Time` RPC, so the local clock is used with them.
    pub async fn time_ms(&mut self) -> Outcome<i64> {
        if self.time.is_none() {
            let fetched =
                self.cluster(Call::Read, async |client| match client.time(v1::TimeRequest {}).await {
                    Ok(response) => Ok(response.into_inner().time_ms),
                    Err(status) if status.code() == tonic::Code::Unimplemented => Ok(now_ms()),
                    Err(status) => Err(status),
                });
            self.time = Some((fetched.await?, Instant::now()));
        }
        let (time_ms, fetched) = self.time.unwrap_or((now_ms(), Instant::now()));
        Ok(time_ms + i64::try_from(fetched.elapsed().as_millis()).unwrap_or(i64::MAX / 2))
    }

    /// Calls the `Znodes` service. `subject` is the path to name in error messages.
    pub async fn znodes<T>(
        &mut self,
        call: Call,
        subject: &str,
        send: impl AsyncFnMut(&mut ZnodesClient<Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(call, subject, Api::accounts, send).await
    }

    /// Returns an interceptor that authenticates calls to the `Cluster` service, whose requests have no
    /// credentials field.
    pub fn authorization(&self) -> Authorization {
        self.headers(|_| true)
    }

    /// Returns an interceptor that sends only the `user` and `token` credentials as headers.
    ///
    /// The request's own credentials field is not enough for these two schemes. Members accept user passwords
    /// only in a header. A newly created token also needs the header to work on a member that has not yet
    /// applied the token's creation.
    fn accounts(&self) -> Authorization {
        self.headers(is_account)
    }

    fn headers(&self, is_sent: impl Fn(&str) -> bool) -> Authorization {
        let header = |own: &Credential| {
            let credential = own.secret();
            let text = match own.scheme() {
                scheme if !is_sent(scheme) => return None,
                "token" => format!("Bearer {}", String::from_utf8_lossy(credential)),
                "user" => format!("Password {}", BASE64_STANDARD.encode(credential)),
                _ => format!("Basic {}", BASE64_STANDARD.encode(credential)),
            };
            let mut value: MetadataValue<Ascii> = text.parse().ok()?;
            value.set_sensitive(true);
            Some(value)
        };
        Authorization(self.credentials.iter().filter_map(header).collect())
    }

    /// Calls the `Access` service.
    pub async fn access<T>(
        &mut self,
        call: Call,
        send: impl AsyncFnMut(&mut AccessClient<Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(call, "", Api::authorization, send).await
    }

    /// Calls the `Cluster` administration service.
    pub async fn cluster<T>(
        &mut self,
        call: Call,
        send: impl AsyncFnMut(&mut AdminClient) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(call, "", Api::authorization, send).await
    }

    /// Calls the `Bulk` service.
    pub async fn bulk<T>(
        &mut self,
        call: Call,
        send: impl AsyncFnMut(&mut BulkClient<Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(call, "", Api::authorization, send).await
    }

    /// Calls the `Registry` service.
    pub async fn registry<T>(
        &mut self,
        call: Call,
        send: impl AsyncFnMut(&mut RegistryClient<Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(call, "", Api::accounts, send).await
    }

    /// Calls the `Links` service.
    pub async fn links<T>(
        &mut self,
        call: Call,
        send: impl AsyncFnMut(&mut LinksClient<Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(call, "", Api::accounts, send).await
    }

    /// Calls the KEDA `ExternalScaler` service.
    pub async fn scaler<T>(
        &mut self,
        send: impl AsyncFnMut(&mut ExternalScalerClient<Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(Call::Read, "", Api::authorization, send).await
    }

    /// Calls the `Ring` service.
    pub async fn ring<T>(
        &mut self,
        send: impl AsyncFnMut(&mut RingClient<Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        self.call(Call::Read, "", Api::accounts, send).await
    }

    async fn call<K, T>(
        &mut self,
        call: Call,
        subject: &str,
        headers: fn(&Api) -> Authorization,
        mut send: impl AsyncFnMut(&mut Client<K, Authorized>) -> Result<T, Status>,
    ) -> Outcome<T> {
        let wire = self.wire;
        self.call_member(call, subject, headers, async |member, headers| {
            send(&mut wire.client(Client::with_interceptor(member.channel(), headers))).await
        })
        .await
    }

    /// Calls any member, and again if it rejects credentials whose files have been renewed.
    async fn call_member<T>(
        &mut self,
        call: Call,
        subject: &str,
        headers: fn(&Api) -> Authorization,
        mut send: impl AsyncFnMut(Connection, Authorization) -> Result<T, Status>,
    ) -> Outcome<T> {
        loop {
            let headers = headers(self);
            let attempt = async |member| send(member, headers.clone()).await;
            let error = match self.failover.call(call, self.timeouts, attempt).await {
                Ok(response) => return Ok(response),
                Err(CallError::Unreachable(error)) => return Err(self.unreachable(error)),
                Err(CallError::Failed(error)) => error,
            };
            if error.kind != ErrorKind::AuthFailed || !Credential::renew(&mut self.credentials).await {
                return Err(Failure::from_cluster(&error, subject));
            }
        }
    }

    fn unreachable(&self, error: Unreachable) -> Failure {
        match error.tls {
            Some(reason) if quorate::tls::is_rejection(&reason) => {
                Failure::from_cluster(&quorate_core::error::Error::new(ErrorKind::AuthFailed, reason), "")
            }
            Some(reason) => Failure::unavailable(format!("{}: {reason}", self.unreachable_failure())),
            None => self.unreachable_failure(),
        }
    }

    /// Returns the error to report when no endpoint is reachable.
    pub fn unreachable_failure(&self) -> Failure {
        let names = self.names.join(",");
        let failure = Failure::unavailable(format!("cannot reach any member at {names}"));
        if names == DEFAULT_ENDPOINTS {
            failure.with_hint(
                "start `quorated dev`, or select another cluster with --endpoints or QUORATE_ENDPOINTS",
            )
        } else {
            failure.with_hint(
                "check that the members are running and that --endpoints or QUORATE_ENDPOINTS lists their client addresses",
            )
        }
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

fn is_account(scheme: &str) -> bool {
    matches!(scheme, "user" | "token")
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
        return Err(bad("the port is missing"));
    }
    if endpoint.uri().scheme_str() == Some("https") {
        let loaded = tls.cloned().unwrap_or_default().load();
        let config = loaded.map_err(|error| Failure::from_client(&error, ""))?;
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
