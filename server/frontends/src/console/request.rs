//! Request handling shared by the console's routes: the caller's identity, query parsing and error responses.

use std::future::Future;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use quorate_core::acl::Identity;
use quorate_core::command::Operation;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::reply::{Child, ReadResult};
use quorate_core::request::ReadRequest;
use quorate_core::roles::Role;
use quorate_core::znode::Stat;
use quorate_proto::convert::errors::{code, name_of};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{ConnectionInfo, ConsoleComponents, ConsoleFrontend};
use quorate_coordination::Coordinator;
use quorate_coordination::auth::merge_identities;
use quorate_discovery::Discovery;

/// The authenticated caller of a request. Its identities determine what it may read and write.
#[derive(Debug)]
pub struct Principal {
    components: ConsoleComponents,
    /// The identities derived from the caller's address, client certificate and login.
    pub identities: Vec<Identity>,
    /// Whether the connection is encrypted or comes from a loopback address.
    pub is_secure: bool,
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
        let ConsoleComponents { backend, administration, .. } = &self.components;
        let admitted =
            administration.authorise(&backend.coordinator, operation, &self.identities, role).await;
        admitted.map_err(|error| match error.kind {
            ErrorKind::NoAuth => {
                let caller_identities = self.names().join(", ");
                Error::new(ErrorKind::NoAuth, format!("{}. You are {caller_identities}", error.detail))
            }
            _ => error,
        })?;
        Ok(&self.components)
    }

    /// Reads this member's local state, so that pages also load without a quorum.
    ///
    /// # Errors
    /// The error that the state machine returns for the request, such as `NoNode` or `NoAuth`.
    pub async fn read(&self, request: &ReadRequest) -> Result<ReadResult, Error> {
        self.coordinator().read_local(&self.identities, request).await
    }

    /// Reads a node's data and `Stat`.
    ///
    /// # Errors
    /// Returns the state machine's error, such as `NoNode` or `NoAuth`.
    pub async fn get(&self, path: &str) -> Result<(Option<Bytes>, Stat), Error> {
        match self.read(&ReadRequest::Get { path: path.into(), watch: None }).await? {
            ReadResult::Data { data, stat } => Ok((data, stat)),
            other => Err(unexpected(&other)),
        }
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
        let list =
            ReadRequest::List { path: path.into(), after, limit, with_stat: true, with_data, watch: None };
        match self.read(&list).await? {
            ReadResult::Children { children, more, .. } => Ok((children, more)),
            other => Err(unexpected(&other)),
        }
    }

    /// Submits a write with the caller's identities, and returns its zxid.
    ///
    /// # Errors
    /// Fails if the write cannot be committed or the state machine rejects it.
    pub async fn write(&self, operation: Operation) -> JsonResult<WriteJson> {
        let reply = self.coordinator().write(self.identities.clone(), operation, None).await?;
        reply.result?;
        Ok(Json(WriteJson { zxid: reply.zxid.0 }))
    }

    /// Returns the caller's identities as `scheme:id`, the form that `quorate role grant` expects.
    pub fn names(&self) -> Vec<String> {
        self.identities.iter().map(|identity| format!("{}:{}", identity.scheme, identity.id)).collect()
    }

    /// Authenticates a `name:password` credential with the `digest` scheme, and returns its identities.
    ///
    /// # Errors
    /// `AuthFailed` if the credential is invalid.
    pub fn authenticate(&self, credential: &[u8]) -> Result<Vec<Identity>, Error> {
        self.components.authenticator.authenticate("digest", credential)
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
        T: DeserializeOwned,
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
        T: DeserializeOwned,
        F: Future<Output = Result<A, ApiError>> + Send + 'static,
        A: IntoResponse,
    {
        let principal = self.principal();
        let query = Query::try_from_uri(&self.head.uri);
        let query = query.map_err(|error| Error::new(ErrorKind::BadArguments, error.body_text()));
        let response = match (principal, query) {
            (Ok(principal), Ok(Query(query))) => handler(principal, query, self.body),
            (Err(error), _) | (_, Err(error)) => return Box::pin(async { ApiError(error).into_response() }),
        };
        // The handler owns its arguments, so the future borrows nothing from the request.
        Box::pin(async { response.await.into_response() })
    }

    fn principal(&self) -> Result<Principal, Error> {
        let Some(components) = self.frontend.components.get().cloned() else {
            let message =
                format!("this member is not part of its cluster yet: {}", self.frontend.switch.waits_for());
            return Err(Error::new(ErrorKind::Unavailable, message));
        };
        let connection = self.head.extensions.get::<ConnectInfo<ConnectionInfo>>();
        let ConnectionInfo { caller, is_secure } =
            connection.map(|ConnectInfo(connection)| connection.clone()).unwrap_or_default();
        let mut identities = components.authenticator.connection_identities(&caller);
        merge_identities(&mut identities, &self.frontend.logins.of(&self.head.headers))?;
        Ok(Principal { components, identities, is_secure })
    }
}

/// An error that is sent to the browser as an HTTP status with a JSON body.
#[derive(Debug)]
pub struct ApiError(Error);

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
            | ErrorKind::NodeExists
            | ErrorKind::NotEmpty
            | ErrorKind::NewConfigNoQuorum => StatusCode::CONFLICT,
            kind if kind.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let message = match (error.kind, error.detail) {
            (kind, detail) if detail.is_empty() => format!("{kind:?}"),
            // The state machine's errors carry only the node's path, so add a description.
            (ErrorKind::NoNode, path) if path.starts_with('/') => format!("node {path} does not exist"),
            (ErrorKind::NoAuth, path) if path.starts_with('/') => {
                format!("permission denied for node {path}")
            }
            (ErrorKind::BadVersion, detail) => {
                format!("conflict with a concurrent change; reload and retry: {detail}")
            }
            (ErrorKind::NodeExists, path) if path.starts_with('/') => {
                format!("node {path} already exists")
            }
            (ErrorKind::NotEmpty, path) if path.starts_with('/') => {
                format!("cannot delete {path}: the node has children")
            }
            (_, detail) => detail,
        };
        (status, Json(ErrorJson { code: name_of(code(error.kind)), message })).into_response()
    }
}

/// The response to a successful write.
#[derive(Debug, Serialize)]
pub struct WriteJson {
    /// The zxid of the write's transaction.
    pub zxid: u64,
}

/// The result of a handler that responds with JSON.
pub type JsonResult<T> = Result<Json<T>, ApiError>;

/// Returns the internal error for a read result whose type does not match the request.
pub fn unexpected(result: &ReadResult) -> Error {
    Error::new(ErrorKind::Internal, format!("a read returned a result of the wrong type: {result:?}"))
}

/// Converts `NoNode` and `NoAuth` errors to `None`, so that deleted and unreadable nodes can be skipped.
///
/// # Errors
/// Passes on every other error.
pub fn skip_inaccessible<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Ok(found) => Ok(Some(found)),
        Err(error) if matches!(error.kind, ErrorKind::NoNode | ErrorKind::NoAuth) => Ok(None),
        Err(error) => Err(error),
    }
}
