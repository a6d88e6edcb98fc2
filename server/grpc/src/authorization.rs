//! Authenticates the headers of every call, and ends a long-lived call when its caller's access is revoked.
//!
//! This is a layer around all services, so new streaming methods are covered automatically.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use http::header::AUTHORIZATION;
use http::{HeaderMap, Request, Response};
use quorate_coordination::Coordinator;
use quorate_coordination::access::revocation::{Dependency, Grant};
use quorate_coordination::auth::Authenticator;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_frontends::credentials::{authenticate, has_credentials};
use quorate_transport::security::socket::Caller;
use tokio::sync::{Semaphore, watch};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::caller::to_status;
use super::decoding::CALL_BYTES;
use super::request_metrics::methods;
use super::stale_streams::end_when;

/// Unary methods that can block indefinitely. Like streams, these calls are ended if the caller's access is
/// revoked.
const BLOCKING: [&str; 2] = ["/quorate.v1.Locks/Acquire", "/quorate.v1.Elections/Campaign"];

/// The method that needs no identity. The CLI calls it before each write and sends its `digest` credentials as
/// `Basic`, where they would fail as the password of a user with the same name.
const TIME: &str = "/quorate.v1.Cluster/Time";
/// The calls that keep or end what a client holds, and the two reads that precede them. A session's first
/// frame shows whether the session is new.
const UPKEEP: [&str; 15] = [
    "/quorate.v1.Registry/Discover",
    "/quorate.v1.Znodes/Sync",
    "/quorate.v1.Session/Open",
    "/quorate.v1.Shards/Renew",
    "/quorate.v1.Locks/Extend",
    "/quorate.v1.Locks/Release",
    "/quorate.v1.Locks/Dequeue",
    "/quorate.v1.Elections/Resign",
    "/quorate.v1.Registry/Keep",
    "/quorate.v1.Registry/Heartbeat",
    "/quorate.v1.Registry/Deregister",
    "/quorate.v1.Registry/SetMode",
    "/quorate.v1.Registry/Report",
    "/quorate.v1.Registry/ConfirmReport",
    "/quorate.v1.Registry/ReportCheck",
];
/// The number of calls that may be authenticated while the memory for calls is used up. One may be an admin's.
const UNCHARGED_CALLS_MAX: usize = 64;

/// A request extension that holds the caller's identities, so that the authorization layer can end the call
/// when their access is revoked. The layer sets the identities from the connection and the headers. The
/// handler adds the identities from any credentials in the request message.
#[derive(Clone, Debug)]
pub(super) struct CallIdentities(watch::Sender<Vec<Identity>>);

impl CallIdentities {
    pub(super) fn get(&self) -> Vec<Identity> {
        self.0.borrow().clone()
    }

    pub(super) fn complete(&self, identities: &[Identity]) {
        self.0.send_replace(identities.to_vec());
    }
}

/// The tower layer that authenticates every call, and ends long-lived calls when the caller's access is
/// revoked.
#[derive(Clone)]
pub(super) struct Authorize(Arc<Shared>);

struct Shared {
    coordinator: Coordinator,
    authenticator: Authenticator,
    /// The paths of the unary methods that respond promptly. Their calls are not monitored for revoked
    /// access.
    unary: BTreeSet<String>,
    uncharged_calls: Semaphore,
}

impl Shared {
    /// Authenticates a call. Until its payer is known, it is charged to its connection's.
    async fn authenticate(&self, caller: &Caller, headers: &HeaderMap) -> Result<Vec<Identity>, Error> {
        let mut charge = self.coordinator.request_budget().charge(caller.payer());
        let _uncharged = match charge.add(CALL_BYTES) {
            Ok(()) => None,
            Err(full) => Some(self.uncharged_calls.try_acquire().map_err(|_| full)?),
        };
        authenticate(&self.authenticator, &self.coordinator, caller, headers).await
    }

    fn admit(&self, path: &str, caller: &Caller, identities: &[Identity]) -> Result<(), Error> {
        // This call may lack the identities with which an admin would be admitted.
        if path == TIME { Ok(()) } else { self.coordinator.authorizer().admit_connection(caller, identities) }
    }
}

impl Authorize {
    pub(super) fn new(coordinator: Coordinator, authenticator: Authenticator) -> Authorize {
        let unary = methods().into_iter().filter(|method| !method.is_streaming).map(|method| method.path);
        let unary = unary.filter(|path| !BLOCKING.contains(&path.as_str())).collect();
        Authorize(Arc::new(Shared {
            coordinator,
            authenticator,
            unary,
            uncharged_calls: Semaphore::new(UNCHARGED_CALLS_MAX),
        }))
    }
}

impl<S> Layer<S> for Authorize {
    type Service = Authorized<S>;

    fn layer(&self, inner: S) -> Authorized<S> {
        Authorized { inner, shared: self.0.clone() }
    }
}

/// Wraps a service so that a call is served only while the caller's credentials and roles remain valid.
#[derive(Clone)]
pub(super) struct Authorized<S> {
    inner: S,
    shared: Arc<Shared>,
}

impl<S, B> Service<Request<B>> for Authorized<S>
where
    S: Service<Request<B>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send,
    B: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if UPKEEP.contains(&request.uri().path())
            && let Some(caller) = request.extensions_mut().get_mut::<Caller>()
        {
            caller.is_upkeep = true;
        }
        let path = request.uri().path();
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        let dependency = (!self.shared.unary.contains(path)).then(|| dependency_of(path));
        let is_plain = dependency.is_none()
            && caller.admission.as_ref().is_none_or(|admission| admission.payer().is_some())
            && !has_credentials(request.headers())
            && self.shared.coordinator.authorizer().is_policy_known()
            && self.shared.coordinator.authorizer().check_connection(&caller).is_ok();
        if is_plain || path.starts_with("/grpc.health.") {
            return Either::Left(self.inner.call(request));
        }
        let is_blocking = BLOCKING.contains(&path);
        // Take the service that has been polled for readiness, and leave a clone.
        let clone = self.inner.clone();
        let (mut inner, shared) = (std::mem::replace(&mut self.inner, clone), self.shared.clone());
        Either::Right(Box::pin(async move {
            let (mut head, body) = request.into_parts();
            if head.uri.path() == TIME
                && head
                    .headers
                    .get_all(AUTHORIZATION)
                    .iter()
                    .any(|value| value.as_bytes().starts_with(b"Basic "))
            {
                head.headers.remove(AUTHORIZATION);
            }
            let authenticated = shared.authenticate(&caller, &head.headers).await.and_then(|identities| {
                shared.admit(head.uri.path(), &caller, &identities).map(|()| identities)
            });
            let (sender, mut identities) = match authenticated {
                Ok(identities) => watch::channel(identities),
                Err(error) => return Ok(to_status(error).into_http()),
            };
            head.extensions.insert(CallIdentities(sender));
            let access = shared.coordinator.authorizer().access();
            let response = inner.call(Request::from_parts(head, body));
            let Some(dependency) = dependency else { return response.await };
            let (coordinator, current) = (shared.coordinator.clone(), identities.clone());
            // A user's removal takes its roles too, and a call may fail for lack of those first.
            let name_cause = move |headers: &mut HeaderMap| {
                if Status::from_header_map(headers).map(|end| end.code()) == Some(Code::PermissionDenied)
                    && let Err(error) = coordinator.authorizer().check_credentials(&current.borrow())
                {
                    let _ = to_status(error).add_header(headers);
                }
            };
            let revoked = async move {
                if is_blocking {
                    // Wait until the handler has read the message. An error means that it adds no identities.
                    let _ = identities.changed().await;
                }
                let own = identities.borrow().clone();
                shared
                    .coordinator
                    .authorizer()
                    .until_revoked(Grant { caller, identities: own, dependency, access })
                    .await
            };
            if !is_blocking {
                return Ok(response.await?.map(|body| end_when(body, revoked.boxed(), name_cause)));
            }
            let mut response = tokio::select! {
                biased;
                response = response => response?,
                error = revoked => to_status(error).into_http(),
            };
            name_cause(response.headers_mut());
            Ok(response)
        }))
    }
}

/// Returns the kind of permission that a long-lived call to the gRPC method `path` relies on. Examples are
/// the caller's built-in role, and the rules that grant access to znode paths. The call is ended if the
/// caller loses that permission.
fn dependency_of(path: &str) -> Dependency {
    match path.split('/').nth(1).unwrap_or_default() {
        "quorate.v1.Session" => Dependency::None,
        "quorate.v1.Cluster" => Dependency::Role,
        "quorate.v1.Znodes" | "quorate.v1.Locks" | "quorate.v1.Elections" => Dependency::Rules,
        _ if path == "/quorate.v1.Registry/Keep" => Dependency::Rules,
        _ => Dependency::View,
    }
}
