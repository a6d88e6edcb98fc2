//! Request handling shared by the console's routes: the caller's identity, query parsing and error responses.

use std::collections::BTreeMap;
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};

use axum::body::Bytes;
use axum::extract::{ConnectInfo, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures_util::future::BoxFuture;
use quorate_admin::diagnostics::Scope;
use quorate_coordination::Coordinator;
use quorate_coordination::auth::{BASIC, merge_identities, split_password};
use quorate_core::access::accounts::{CREDENTIAL, TOKEN, Token};
use quorate_core::access::acl::Identity;
use quorate_core::access::jwt::is_jwt;
use quorate_core::access::roles::Role;
use quorate_core::codec::reason::Reason;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::{Child, ReadResult};
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_core::tree::znode::Stat;
use quorate_discovery::{Directory, Discovery};
use quorate_frontends::Backend;
use quorate_frontends::credentials::authenticate;
use quorate_frontends::listing::LocalLister;
use quorate_proto::convert::errors::{code, name_of};
use quorate_transport::security::socket::Caller;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{ConsoleComponents, ConsoleFrontend};

/// The authenticated caller of a request. Its identities determine what it may read and write.
#[derive(Debug)]
pub struct Principal {
    components: ConsoleComponents,
    pub(crate) frontend: ConsoleFrontend,
    /// The identities derived from the caller's address, client certificate and login.
    pub identities: Vec<Identity>,
    /// Whether the connection is encrypted or comes from a loopback address.
    pub is_secure: bool,
    /// Whether the request has a login cookie, and if so, whether that login is still valid.
    pub login: Option<Result<(), String>>,
    is_read: bool,
}

impl Principal {
    /// Returns the coordinator, which serves reads and writes.
    pub fn coordinator(&self) -> &Coordinator {
        &self.components.backend.coordinator
    }

    /// Returns the service registry.
    pub fn discovery(&self) -> &Discovery {
        &self.components.backend.discovery
    }

    /// Returns this member's copy of the services.
    pub fn directory(&self) -> &Directory {
        self.discovery().directory()
    }

    /// Checks that the caller has `role` for the named operation, and returns the member's components.
    ///
    /// # Errors
    /// Returns `NoAuth` if the caller lacks `role`. The message names the role and the caller's identities,
    /// in the form that `quorate role grant` expects.
    pub async fn require_role(
        &self,
        operation: &'static str,
        role: Role,
    ) -> Result<&ConsoleComponents, Error> {
        if self.repeats_read(operation, role) {
            return Ok(&self.components);
        }
        let admitted = self.components.administration.authorise(operation, &self.identities, role).await;
        admitted.map_err(|error| self.name_in_denial(error))?;
        Ok(&self.components)
    }

    /// Returns whose sessions and load the caller may see: everyone's as an operator, or else its team's.
    ///
    /// # Errors
    /// The same as [`Principal::require_role`].
    pub async fn scope(&self, operation: &'static str) -> Result<(Scope, &Backend), Error> {
        if self.repeats_read(operation, Role::Operator) {
            return Ok((Scope::All, &self.components.backend));
        }
        let scope = self.components.administration.scope(operation, &self.identities, Role::Operator).await;
        Ok((scope.map_err(|error| self.name_in_denial(error))?, &self.components.backend))
    }

    /// Returns the labels of those sessions that the caller may inspect, which may be none.
    pub async fn labels(&self, sessions: &[SessionId]) -> BTreeMap<SessionId, String> {
        match self.components.administration.permitted_scope(&self.identities, Role::Operator) {
            Some(scope) => self.components.backend.admin.sessions.labels(&scope, sessions).await,
            None => BTreeMap::new(),
        }
    }

    /// Returns whether the caller has `role`, and only polls what the audit log has just recorded.
    fn repeats_read(&self, operation: &str, role: Role) -> bool {
        self.is_read
            && self.coordinator().authorizer().acts_as(role, &self.identities)
            && self.frontend.polls.was_audited(operation, &self.names())
    }

    /// Waits until this member has every write that has been acknowledged, so that a preview shows the present.
    ///
    /// # Errors
    /// `Unavailable` without a quorum.
    pub async fn catch_up(&self) -> Result<(), Error> {
        self.directory().wait_fresh(Consistency::Linearizable).await.map(drop)
    }

    fn name_in_denial(&self, error: Error) -> Error {
        match error.kind {
            ErrorKind::NoAuth => Error::new(
                ErrorKind::NoAuth,
                format!("{}. You are {}", error.detail, self.names().join(", ")),
            ),
            _ => error,
        }
    }

    /// Reads this member's local state, so that pages also load without a quorum.
    ///
    /// # Errors
    /// The error that the state machine returns for the request, such as `NoNode` or `NoAuth`.
    pub async fn read(&self, request: &ReadRequest) -> Result<ReadResult, Error> {
        self.coordinator().reads().read_local(&self.identities, request).await
    }

    /// Reads a node's data and `Stat`.
    ///
    /// # Errors
    /// Returns the state machine's error, such as `NoNode` or `NoAuth`.
    pub async fn get(&self, path: &str) -> Result<(Option<Bytes>, Stat), Error> {
        self.read(&ReadRequest::Get { path: path.into(), watch: None }).await?.into_node()
    }

    /// Lists up to `limit` children of a node whose names sort after `after`. A `limit` of 0 means no limit.
    /// Also returns whether more children follow.
    ///
    /// # Errors
    /// Returns the state machine's error, such as `NoNode` or `NoAuth`.
    pub async fn list(
        &self,
        path: &str,
        after: Option<String>,
        limit: u32,
        with_data: bool,
    ) -> Result<(Vec<Child>, bool), Error> {
        let list = ReadRequest::list_page(path, ChildFields { with_stat: true, with_data }, after, limit);
        match self.read(&list).await? {
            ReadResult::Children { children, more, .. } => Ok((children, more)),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the caller's view of the tree, for a cursor.
    pub fn lister(&self, with_data: bool) -> LocalLister<'_> {
        LocalLister { reads: self.coordinator().reads(), identities: &self.identities, with_data }
    }

    /// Submits a write with the caller's identities, and returns its zxid.
    ///
    /// # Errors
    /// Fails if the write cannot be committed or the state machine rejects it.
    pub async fn write(&self, operation: Operation) -> JsonResult<WriteJson> {
        let reply = self.coordinator().writes().write(self.identities.clone(), operation, None).await?;
        reply.result?;
        Ok(Json(WriteJson { zxid: reply.zxid.0 }))
    }

    /// Returns the caller's identities as `scheme:id`, the form that `quorate role grant` expects.
    pub fn names(&self) -> Vec<String> {
        let named = self.identities.iter().filter(|identity| identity.scheme != CREDENTIAL);
        named.map(|identity| format!("{}:{}", identity.scheme, identity.id)).collect()
    }

    /// Authenticates a credential from the login form, and returns the resulting identities. The credential
    /// is either a token or `name:password`, which may be for an account or for ZooKeeper's `digest` scheme.
    ///
    /// # Errors
    /// `AuthFailed` if the credential is invalid.
    pub async fn authenticate(&self, credential: &[u8]) -> Result<Vec<Identity>, Error> {
        // A token arrives alone, or as the password of any name.
        let password = split_password(credential).map_or(credential, |(_, password)| password);
        let (scheme, credential) = if Token::id_in(password).is_some()
            || is_jwt(password) && !self.coordinator().authorizer().issuers().is_empty()
        {
            (TOKEN, password)
        } else {
            (BASIC, credential)
        };
        self.components.authenticator.log_in(self.coordinator(), &self.identities, scheme, credential).await
    }
}

/// The query of a route that takes no parameters.
#[derive(Debug, Deserialize)]
pub struct NoQuery {}

/// An HTTP request that the guard middleware has accepted.
#[derive(Debug)]
pub struct ApiRequest {
    /// The frontend that serves the request.
    pub frontend: ConsoleFrontend,
    /// The request's method, URI and headers.
    pub head: Parts,
    /// The request body.
    pub body: Bytes,
}

/// A boxed response future. Boxing erases the handler's type, so the compiler does not duplicate the
/// surrounding code for each handler.
pub type ResponseFuture = BoxFuture<'static, Response>;

impl ApiRequest {
    /// Runs a handler that takes the caller and the parsed query string.
    pub fn handle<T, F, A>(self, handler: impl FnOnce(Principal, T) -> F + Send + 'static) -> ResponseFuture
    where
        T: DeserializeOwned + Send + 'static,
        F: Future<Output = Result<A, ApiError>> + Send + 'static,
        A: IntoResponse,
    {
        self.handle_with_body(move |principal, query, _| handler(principal, query))
    }

    /// Runs a handler that takes the caller, the parsed query string and the request body.
    pub fn handle_with_body<T, F, A>(
        self,
        handler: impl FnOnce(Principal, T, Bytes) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        T: DeserializeOwned + Send + 'static,
        F: Future<Output = Result<A, ApiError>> + Send + 'static,
        A: IntoResponse,
    {
        let ApiRequest { frontend, head, body } = self;
        let query = Query::<T>::try_from_uri(&head.uri);
        let query = query.map_err(|error| Error::bad_arguments(error.body_text()));
        let run: Handler = Box::new(move |principal| match query {
            Ok(Query(query)) => {
                let response = handler(principal, query, body);
                Box::pin(async { response.await.into_response() })
            }
            Err(error) => Box::pin(async { ApiError(error).into_response() }),
        });
        Box::pin(authenticate_and_run(frontend, head, run))
    }
}

/// A route's handler with its request arguments already bound. It still needs the authenticated caller.
type Handler = Box<dyn FnOnce(Principal) -> ResponseFuture + Send>;

/// Authenticates the request's caller and runs the handler. Read requests are reported to the audit log.
async fn authenticate_and_run(frontend: ConsoleFrontend, head: Parts, run: Handler) -> Response {
    let principal = match Principal::of(frontend, &head).await {
        Ok(principal) => principal,
        Err(error) => return ApiError(error).into_response(),
    };
    let (coordinator, identities) = (principal.coordinator().clone(), principal.identities.clone());
    let response = run(principal).await;
    if head.method.is_safe() {
        let route = head.uri.path_and_query().map_or("", |route| route.as_str());
        coordinator.authorizer().audit_read(
            "console",
            route,
            &identities,
            response.extensions().get::<ErrorKind>().copied(),
        );
    }
    response
}

impl Principal {
    async fn of(frontend: ConsoleFrontend, head: &Parts) -> Result<Principal, Error> {
        let Some(components) = frontend.components.get().cloned() else {
            let message = frontend.switch.unready_reason();
            return Err(Error::new(ErrorKind::Unavailable, message));
        };
        let connection = head.extensions.get::<ConnectInfo<Caller>>();
        let caller = connection.map(|ConnectInfo(caller)| caller.clone()).unwrap_or_default();
        let is_local = caller.address.is_some_and(|address| address.ip().to_canonical().is_loopback());
        let is_secure = is_local || caller.is_encrypted;
        let coordinator = &components.backend.coordinator;
        let mut identities =
            authenticate(&components.authenticator, coordinator, &caller, &head.headers).await?;
        let login = frontend.logins.of(&head.headers).map(|login| {
            let login = login.ok_or("it has expired, or the member has restarted")?;
            coordinator.authorizer().check_credentials(&login).map_err(|error| error.detail)?;
            Ok::<_, String>(login)
        });
        match &login {
            Some(Ok(login)) => merge_identities(&mut identities, login)?,
            // These two routes must still work, so that the user can log in again.
            Some(Err(reason)) if !matches!(head.uri.path(), crate::logins::ROUTE | "/api/me") => {
                return Err(Error::new(ErrorKind::AuthFailed, format!("your login has ended: {reason}")));
            }
            _ => {}
        }
        let login = login.map(|login| login.map(drop));
        coordinator.authorizer().admit_connection(&caller, &identities)?;
        Ok(Principal { components, frontend, identities, is_secure, login, is_read: head.method.is_safe() })
    }
}

/// An error that is sent to the browser as an HTTP status with a JSON body.
#[derive(Debug)]
pub struct ApiError(pub(crate) Error);

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        ApiError(error)
    }
}

#[derive(Debug, Serialize)]
struct ErrorJson {
    /// The name of the corresponding gRPC status code.
    code: &'static str,
    /// A human-readable description.
    message: String,
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let ApiError(error) = self;
        let status = match error.kind {
            ErrorKind::NoAuth | ErrorKind::AuthFailed => StatusCode::FORBIDDEN,
            ErrorKind::NoNode => StatusCode::NOT_FOUND,
            ErrorKind::BadArguments | ErrorKind::TooLarge => StatusCode::BAD_REQUEST,
            ErrorKind::BadVersion
            | ErrorKind::GuardFailed
            | ErrorKind::NodeExists
            | ErrorKind::NotEmpty
            | ErrorKind::NewConfigNoQuorum => StatusCode::CONFLICT,
            kind if kind.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let message = match (error.kind, Reason::of(&error)) {
            (kind, _) if error.detail.is_empty() => format!("{kind:?}"),
            // The state machine's errors carry only the node's path, so add a description.
            (ErrorKind::NoNode, Reason::Node(path)) => format!("node {path} does not exist"),
            (ErrorKind::NoAuth, Reason::Node(path)) => {
                format!("permission denied for node {path}")
            }
            (ErrorKind::BadVersion | ErrorKind::GuardFailed, _) => {
                format!("conflict with a concurrent change: {}", error.detail)
            }
            (ErrorKind::NodeExists, Reason::Node(path)) => {
                format!("node {path} already exists")
            }
            (ErrorKind::NotEmpty, Reason::Node(path)) => {
                format!("cannot delete {path}: the node has children")
            }
            _ => error.detail,
        };
        (status, Extension(error.kind), Json(ErrorJson { code: name_of(code(error.kind)), message }))
            .into_response()
    }
}

/// Summarizes the zxids on which a preview rests, as the value of its field `seen`.
pub(crate) fn fingerprint(basis: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    basis.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Returns the error for a write whose dialog showed an earlier state of `what`.
pub(crate) fn conflict(what: &str) -> Error {
    Error::new(ErrorKind::BadVersion, format!("{what} has changed"))
}

/// Parses a number that the user has typed.
pub(crate) fn number(field: &str, text: &str, min: u32, max: u32) -> Result<u32, Error> {
    text.trim().parse().ok().filter(|number| (min..=max).contains(number)).ok_or_else(|| {
        Error::bad_arguments(format!("{field} must be a whole number from {min} to {max}, not {text:?}"))
    })
}

/// The response to a successful write.
#[derive(Debug, Serialize)]
pub struct WriteJson {
    /// The zxid of the write's transaction.
    pub zxid: u64,
}

/// The result of a handler that responds with JSON.
pub type JsonResult<T = serde_json::Value> = Result<Json<T>, ApiError>;
