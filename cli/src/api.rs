//! Sends single calls to any member that answers, without a session.
//!
//! - The first call tries all endpoints at once. The first member that answers is used until it fails.
//! - A read, or a write with a request id, is sent again to another member until the timeout. Any other write
//!   is repeated only if the refusal says that nothing happened. See [`Call`].
//! - During a rolling upgrade members of the older release do not know every call: the others are asked, too.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::future::select_ok;
use quorate::tls::{TlsFiles, explain};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::request::Consistency;
use quorate_proto::convert::error_from_status;
use quorate_proto::keda::external_scaler_client::ExternalScalerClient;
use quorate_proto::rpc::client::Client;
use quorate_proto::v1;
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
use tonic::{Request, Status};

use crate::arguments::{ConsistencyArgument, DEFAULT_ENDPOINTS, GlobalArguments};
use crate::failure::{Failure, Outcome};
use crate::output::human::now_ms;
use crate::values::AuthArgument;

/// No answer is larger: a list is streamed, and data has a limit.
const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// Reaching a member takes no longer than this if it is alive.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// A silent connection is probed this often, and given up if the probe is not answered in as long.
const PROBE: Duration = Duration::from_secs(10);
/// Between two tries.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What to do with a call whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Nothing can have happened.
    Read,
    /// A write that may be sent again, under its request id.
    NamedWrite,
    /// A write that may not, unless the cluster says that nothing happened.
    Write,
    /// A write of many steps: even then some of them may be done.
    LongWrite,
}

/// See the file's comment.
#[derive(Debug)]
pub struct Api {
    endpoints: Vec<Endpoint>,
    tls: Option<TlsFiles>,
    names: Vec<String>,
    timeout: Duration,
    /// How long a member may be silent before another is asked; by default half of the timeout.
    silence_max: Option<Duration>,
    credentials: Vec<v1::Credential>,
    consistency: ConsistencyArgument,
    wire: Wire,
    /// The newest transaction that any answer showed.
    seen: Zxid,
    /// The member in use: its place among the endpoints.
    connected: Option<(usize, Channel)>,
    /// Those that disappointed last: the others come first.
    avoided: Vec<usize>,
    /// The cluster's time, and when it was asked for.
    time: Option<(i64, Instant)>,
}

/// The operators' service.
pub type Operators = ClusterClient<InterceptedService<Channel, Authorization>>;

/// Writes names and passwords into the headers of a call.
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

/// How messages travel.
#[derive(Clone, Copy, Debug)]
struct Wire {
    compression: Option<CompressionEncoding>,
}

impl Wire {
    fn of(global: &GlobalArguments) -> Wire {
        let gzip = global.gzip.then_some(CompressionEncoding::Gzip);
        Wire { compression: global.zstd.then_some(CompressionEncoding::Zstd).or(gzip) }
    }

    /// A client for large messages, compressed if the user wants it.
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

/// The attempts of one call.
struct Attempts<'a> {
    call: Call,
    subject: &'a str,
    deadline: Instant,
    /// When the attempt under way began.
    began: Instant,
    /// When it is given up.
    until: Instant,
    /// The member that is asked: its place among the endpoints.
    member: usize,
    pause: Duration,
    /// An earlier attempt may have been done, whatever a later one says of itself.
    may_be_done: bool,
}

impl<'a> Attempts<'a> {
    fn new(call: Call, subject: &'a str, timeout: Duration) -> Attempts<'a> {
        let began = Instant::now();
        let deadline = began + timeout;
        Attempts {
            call,
            subject,
            deadline,
            began,
            until: deadline,
            member: 0,
            pause: PAUSE_FIRST,
            may_be_done: false,
        }
    }
}

impl Api {
    pub fn new(global: &GlobalArguments) -> Outcome<Api> {
        let names: Vec<&str> =
            global.endpoints.iter().map(|name| name.trim()).filter(|name| !name.is_empty()).collect();
        if names.is_empty() {
            return Err(Failure::usage("no endpoints: give --endpoints HOST:PORT"));
        }
        let is_encrypted = names.iter().any(|name| name.starts_with("https://"));
        let tls = global.tls.files().or_else(|| is_encrypted.then(TlsFiles::new));
        let endpoints = names.iter().map(|name| endpoint(name, tls.as_ref()));
        let endpoints = endpoints.collect::<Outcome<Vec<Endpoint>>>()?;
        Ok(Api {
            endpoints,
            tls,
            names: names.into_iter().map(Into::into).collect(),
            timeout: global.timeout,
            silence_max: None,
            credentials: global.auth.iter().map(credential).collect(),
            consistency: global.consistency,
            wire: Wire::of(global),
            seen: Zxid(0),
            connected: None,
            avoided: Vec::new(),
            time: None,
        })
    }

    /// The endpoints as they were given.
    pub fn names(&self) -> Vec<String> {
        self.names.clone()
    }

    /// One member alone, by the address that clients have of it.
    pub fn endpoint_of(&self, address: &str) -> Outcome<Endpoint> {
        endpoint(address, self.tls.as_ref())
    }

    /// Later calls may take at least this long: the cluster itself waits for something.
    pub fn allow(&mut self, patience: Duration) {
        self.timeout = self.timeout.max(patience);
    }

    /// Limits how long later calls wait for a member before they ask another, because a lease must not end
    /// meanwhile.
    pub fn hurry(&mut self, silence_max: Duration) {
        self.silence_max = Some(silence_max);
    }

    /// Fails if no member can be reached.
    pub async fn reach(&mut self) -> Outcome {
        self.channel(Instant::now() + self.timeout).await.map(|_| ())
    }

    /// Later calls prove this identity too.
    pub fn add_credential(&mut self, auth: &AuthArgument) {
        self.credentials.push(credential(auth));
    }

    /// What the caller proves.
    pub fn credentials(&self) -> Vec<v1::Credential> {
        self.credentials.clone()
    }

    /// How fresh reads must be: at least as new as what this process has seen.
    pub fn consistency(&self) -> Option<v1::Consistency> {
        let consistency = match (self.consistency, self.seen) {
            (ConsistencyArgument::Linearizable, _) => Consistency::Linearizable,
            (ConsistencyArgument::Session, Zxid(0)) => Consistency::Session,
            (ConsistencyArgument::Session, seen) => Consistency::AtLeast(seen),
        };
        quorate_proto::convert::values::consistency_to_wire(consistency)
    }

    /// An answer showed this transaction.
    pub fn saw(&mut self, zxid: u64) {
        self.seen = self.seen.max(Zxid(zxid));
    }

    /// A fresh name for a write, so that sending it again is harmless.
    pub async fn request_id(&mut self) -> Outcome<Option<v1::RequestId>> {
        let mut nonce = [0; 16];
        getrandom::fill(&mut nonce).map_err(|error| {
            Failure::other(format!("the operating system provides no random numbers: {error}"))
        })?;
        let issued_at_ms = self.time_ms().await?;
        Ok(Some(v1::RequestId { issued_at_ms, nonce: bytes::Bytes::copy_from_slice(&nonce) }))
    }

    /// The cluster's time. It is asked once: this machine's clock may be wrong. Release 0.1.0 does not tell, and goes
    /// by the clients' clocks.
    pub async fn time_ms(&mut self) -> Outcome<i64> {
        if self.time.is_none() {
            let asked =
                self.cluster(Call::Read, async |client| match client.time(v1::TimeRequest {}).await {
                    Ok(answer) => Ok(answer.into_inner().time_ms),
                    Err(status) if status.code() == tonic::Code::Unimplemented => Ok(now_ms()),
                    Err(status) => Err(status),
                });
            self.time = Some((asked.await?, Instant::now()));
        }
        let (time_ms, asked) = self.time.unwrap_or((now_ms(), Instant::now()));
        Ok(time_ms + i64::try_from(asked.elapsed().as_millis()).unwrap_or(i64::MAX / 2))
    }

    /// A call of the tree's service.
    pub async fn znodes<T>(
        &mut self,
        call: Call,
        subject: &str,
        ask: impl AsyncFnMut(&mut ZnodesClient<Channel>) -> Result<T, Status>,
    ) -> Outcome<T> {
        let (mut ask, wire) = (ask, self.wire);
        self.call(call, subject, async |channel| ask(&mut wire.client(ZnodesClient::new(channel))).await)
            .await
    }

    /// Proves the caller's names and passwords to the operators' service, whose messages have no place for them.
    pub fn authorization(&self) -> Authorization {
        let basic = |credential: &v1::Credential| {
            let text = format!("Basic {}", BASE64_STANDARD.encode(&credential.credential));
            let mut value: MetadataValue<Ascii> = text.parse().ok()?;
            value.set_sensitive(true);
            Some(value)
        };
        Authorization(self.credentials.iter().filter_map(basic).collect())
    }

    /// A call of the operators' service.
    pub async fn cluster<T>(
        &mut self,
        call: Call,
        ask: impl AsyncFnMut(&mut Operators) -> Result<T, Status>,
    ) -> Outcome<T> {
        let (mut ask, wire) = (ask, self.wire);
        let authorization = self.authorization();
        self.call(call, "", async |channel| {
            let client = ClusterClient::with_interceptor(channel, authorization.clone());
            ask(&mut wire.client(client)).await
        })
        .await
    }

    /// A call of the registry's service.
    pub async fn registry<T>(
        &mut self,
        call: Call,
        ask: impl AsyncFnMut(&mut RegistryClient<Channel>) -> Result<T, Status>,
    ) -> Outcome<T> {
        let (mut ask, wire) = (ask, self.wire);
        self.call(call, "", async |channel| ask(&mut wire.client(RegistryClient::new(channel))).await).await
    }

    /// A call of the service for linked clusters.
    pub async fn links<T>(
        &mut self,
        call: Call,
        ask: impl AsyncFnMut(&mut LinksClient<Channel>) -> Result<T, Status>,
    ) -> Outcome<T> {
        let (mut ask, wire) = (ask, self.wire);
        self.call(call, "", async |channel| ask(&mut wire.client(LinksClient::new(channel))).await).await
    }

    /// A question as an autoscaler asks it.
    pub async fn scaler<T>(
        &mut self,
        ask: impl AsyncFnMut(&mut ExternalScalerClient<Channel>) -> Result<T, Status>,
    ) -> Outcome<T> {
        let (mut ask, wire) = (ask, self.wire);
        self.call(Call::Read, "", async |channel| {
            ask(&mut wire.client(ExternalScalerClient::new(channel))).await
        })
        .await
    }

    /// A call of the rings' service.
    pub async fn ring<T>(
        &mut self,
        ask: impl AsyncFnMut(&mut RingClient<Channel>) -> Result<T, Status>,
    ) -> Outcome<T> {
        let (mut ask, wire) = (ask, self.wire);
        self.call(Call::Read, "", async |channel| ask(&mut wire.client(RingClient::new(channel))).await).await
    }

    /// Calls until there is an answer, or until trying again is no use. The little that depends on the answer's
    /// type is here; [`begin`](Api::begin) and [`fail`](Api::fail) are compiled once for all calls.
    async fn call<T>(
        &mut self,
        call: Call,
        subject: &str,
        mut ask: impl AsyncFnMut(Channel) -> Result<T, Status>,
    ) -> Outcome<T> {
        let mut attempts = Attempts::new(call, subject, self.timeout);
        loop {
            let channel = self.begin(&mut attempts).await?;
            let status = match tokio::time::timeout_at(attempts.until, ask(channel)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(status)) => Some(status),
                Err(_) => None,
            };
            self.fail(&mut attempts, status).await?;
        }
    }

    /// Finds a member for the next attempt, and sets its time.
    async fn begin(&mut self, attempts: &mut Attempts<'_>) -> Outcome<Channel> {
        let (member, channel) = match self.channel(attempts.deadline).await {
            Err(_) if attempts.may_be_done => {
                let error = Error::new(ErrorKind::OutcomeUnknown, "no member answers any more");
                return Err(Failure::refused(&error, attempts.subject));
            }
            other => other?,
        };
        attempts.member = member;
        attempts.began = Instant::now();
        // A member that is silent for half of the time gets no second half, if another may be asked.
        let silence_max = self.silence_max.unwrap_or(self.timeout / 2);
        attempts.until = match attempts.call {
            Call::Read | Call::NamedWrite if self.endpoints.len() > 1 => {
                attempts.deadline.min(Instant::now() + silence_max)
            }
            _ => attempts.deadline,
        };
        Ok(channel)
    }

    /// Waits before the next attempt, or fails if there is to be none. `status`: `None` if there was no answer.
    async fn fail(&mut self, attempts: &mut Attempts<'_>, status: Option<Status>) -> Outcome {
        let call = attempts.call;
        // A certificate that was not taken, or is missing, will not be taken by another try.
        if let Some(why) = status.as_ref().and_then(|status| explain(status)) {
            return Err(Failure::refused(&Error::new(ErrorKind::AuthFailed, why), ""));
        }
        let error = match status {
            Some(status) => error_from_status(&status),
            None => Error::new(ErrorKind::OutcomeUnknown, format!("no answer within {:?}", self.timeout)),
        };
        if error.kind == ErrorKind::Unimplemented && self.may_another_know(attempts.member) {
            return Ok(());
        }
        let is_lost = error.kind == ErrorKind::OutcomeUnknown;
        attempts.may_be_done |= is_lost && call != Call::Read;
        let may_repeat = match call {
            Call::Read | Call::NamedWrite => error.kind.is_retryable() || is_lost,
            Call::Write => error.kind.is_retryable(),
            Call::LongWrite => false,
        };
        if may_repeat || is_lost {
            self.connected = None;
            self.avoided = vec![attempts.member];
        }
        // One more that takes as long would have no answer in time, and this refusal says why.
        let next = Instant::now() + attempts.pause + attempts.began.elapsed();
        if !may_repeat || next >= attempts.deadline {
            let kind = match error.kind {
                ErrorKind::OutcomeUnknown if call == Call::Read => ErrorKind::Unavailable,
                kind if attempts.may_be_done && kind.is_retryable() => ErrorKind::OutcomeUnknown,
                kind => kind,
            };
            return Err(Failure::refused(&Error { kind, ..error }, attempts.subject));
        }
        tokio::time::sleep(attempts.pause).await;
        attempts.pause = (attempts.pause * 2).min(PAUSE_MAX);
        Ok(())
    }

    /// Leaves a member that does not know a call, unless it is the last one.
    fn may_another_know(&mut self, index: usize) -> bool {
        if self.avoided.contains(&index) || self.avoided.len() + 1 >= self.endpoints.len() {
            return false;
        }
        self.avoided.push(index);
        self.connected = None;
        true
    }

    /// A channel to the member in use, or else to the first that answers.
    async fn channel(&mut self, deadline: Instant) -> Outcome<(usize, Channel)> {
        if let Some((index, channel)) = &self.connected {
            return Ok((*index, channel.clone()));
        }
        let others: Vec<usize> =
            (0..self.endpoints.len()).filter(|index| !self.avoided.contains(index)).collect();
        let mut connected = self.race(&others, deadline).await;
        if connected.is_err() && !self.avoided.is_empty() {
            connected = self.race(&self.avoided, deadline).await;
        }
        let connected = connected?;
        self.connected = Some(connected.clone());
        Ok(connected)
    }

    async fn race(&self, candidates: &[usize], deadline: Instant) -> Outcome<(usize, Channel)> {
        if candidates.is_empty() {
            return Err(self.nobody_answers());
        }
        let tries = candidates.iter().map(|index| {
            let endpoint = &self.endpoints[*index];
            Box::pin(async move { endpoint.connect().await.map(|channel| (*index, channel)) })
        });
        let until = deadline.min(Instant::now() + CONNECT_MAX);
        match tokio::time::timeout_at(until, select_ok(tries)).await {
            Ok(Ok((connected, _))) => Ok(connected),
            Ok(Err(error)) => Err(match explain(&error) {
                Some(why) => self.nobody_answers().with_hint(why),
                None => self.nobody_answers(),
            }),
            Err(_) => Err(self.nobody_answers()),
        }
    }

    /// What to say when no endpoint can be reached.
    pub fn nobody_answers(&self) -> Failure {
        let names = self.names.join(",");
        let failure = Failure::unavailable(format!("no member answers at {names}"));
        if names == DEFAULT_ENDPOINTS {
            failure
                .with_hint("is `quorated dev` running? --endpoints or QUORATE_ENDPOINTS names other members")
        } else {
            failure.with_hint(
                "are these the members' client addresses (--endpoints, QUORATE_ENDPOINTS), and do they run?",
            )
        }
    }
}

/// Connects to one address of many: `HOST:PORT`, a URL, or `unix:PATH` for a member's own socket.
fn endpoint(name: &str, tls: Option<&TlsFiles>) -> Outcome<Endpoint> {
    if name.starts_with("unix:") {
        return Endpoint::from_shared(name.to_owned())
            .map_err(|error| Failure::usage(format!("{name}: {error}")));
    }
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = if name.contains("://") { name.to_string() } else { format!("{scheme}://{name}") };
    let bad = |why: &str| Failure::usage(format!("endpoint {name:?}: {why}; write HOST:PORT"));
    let mut endpoint = Endpoint::from_shared(url).map_err(|error| bad(&error.to_string()))?;
    if endpoint.uri().port_u16().is_none() {
        return Err(bad("no port"));
    }
    if endpoint.uri().scheme_str() == Some("https") {
        let loaded = tls.cloned().unwrap_or_default().load();
        let config = loaded.map_err(|error| Failure::from_client(&error, ""))?;
        let told = |error: tonic::transport::Error| {
            Failure::usage(explain(&error).unwrap_or_else(|| error.to_string()))
        };
        endpoint = endpoint.tls_config(config).map_err(told)?;
    }
    Ok(endpoint
        .connect_timeout(CONNECT_MAX)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(PROBE)
        .keep_alive_timeout(PROBE)
        .keep_alive_while_idle(true))
}

fn credential(auth: &AuthArgument) -> v1::Credential {
    v1::Credential { scheme: auth.scheme.clone(), credential: auth.credential.clone().into() }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::arguments::Arguments;

    /// Answers a call over HTTP/2 with a stream, and is never heard of again.
    async fn answer_and_vanish(listener: TcpListener) -> tokio::net::TcpStream {
        let (mut peer, _) = listener.accept().await.expect("connected");
        let mut heard = Vec::new();
        while !heard.windows(6).any(|part| part == b"orders") {
            assert_ne!(peer.read_buf(&mut heard).await.expect("it calls"), 0);
        }
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        // :status 200 and content-type, on the first stream.
        let headers = [0, 0, 19, 1, 4, 0, 0, 0, 1, 0x88, 0x5f, 16];
        let answer = [&settings[..], &headers[..], b"application/grpc"].concat();
        peer.write_all(&answer).await.expect("written");
        peer
    }

    #[tokio::test]
    async fn a_stream_ends_when_its_member_has_vanished() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let name = listener.local_addr().expect("bound").to_string();
        let peer = tokio::spawn(answer_and_vanish(listener));
        let channel = endpoint(&name, None).expect("valid").connect().await.expect("connected");
        let request = v1::WatchServiceRequest { service: "orders".into(), ..Default::default() };
        let answer = RegistryClient::new(channel).watch_service(request).await;
        let mut stream = answer.expect("answered").into_inner();
        let _peer = peer.await.expect("no panic");
        tokio::time::pause();
        let ended = tokio::time::timeout(PROBE * 3, stream.message()).await.expect("noticed in time");
        let error = error_from_status(&ended.expect_err("it has vanished"));
        assert_eq!(error.kind, ErrorKind::OutcomeUnknown, "{error:?}");
    }

    #[tokio::test]
    async fn a_call_that_a_member_does_not_know_goes_to_each_of_the_others_once() {
        let (mut members, mut names) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            names.push(listener.local_addr().expect("bound").to_string());
            members.push(listener);
        }
        let line = ["quorate", "--endpoints", &names.join(","), "cluster", "status"];
        let global = Arguments::parse_from(line).global;
        for (knowing, is_answered) in [(1, true), (3, true), (4, false)] {
            let mut asked = 0;
            let mut api = Api::new(&global).expect("valid");
            let answer = api.call(Call::Write, "", async |_| {
                asked += 1;
                if asked == knowing { Ok(()) } else { Err(Status::unimplemented("")) }
            });
            assert_eq!(answer.await.is_ok(), is_answered, "the member asked as number {knowing} knows it");
            assert_eq!(asked, knowing.min(3));
        }
    }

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
