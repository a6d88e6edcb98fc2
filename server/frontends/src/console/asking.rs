//! Who asks the console, for what, and how it says no.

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

use super::{Arrival, Door, Inside};
use quorate_coordination::Coordinator;
use quorate_coordination::auth::gather;
use quorate_discovery::Discovery;

/// Somebody who looks: what they may see is theirs by these identities.
#[derive(Debug)]
pub struct Visitor {
    inside: Inside,
    /// What address, certificate and login prove.
    pub identities: Vec<Identity>,
    /// Whether nobody else hears what is said.
    pub is_private: bool,
}

impl Visitor {
    /// Serves the reads.
    pub fn coordinator(&self) -> &Coordinator {
        &self.inside.backend.coordinator
    }

    /// Returns the service registry.
    pub fn discovery(&self) -> &Discovery {
        &self.inside.backend.discovery
    }

    /// The member, as far as this visitor has the role to look after it.
    ///
    /// # Errors
    /// `NoAuth` names the role, and the visitor as a grant has to name it.
    pub async fn with_role(&self, what: &'static str, role: Role) -> Result<&Inside, Error> {
        let Inside { backend, administration, .. } = &self.inside;
        let admitted = administration.admit(&backend.coordinator, what, &self.identities, role).await;
        admitted.map_err(|error| match error.kind {
            ErrorKind::NoAuth => {
                let names = self.names().join(", ");
                Error::new(ErrorKind::NoAuth, format!("{}. You are {names}", error.detail))
            }
            _ => error,
        })?;
        Ok(&self.inside)
    }

    /// Reads this member's copy of the state: a page can be looked at without a quorum, too.
    ///
    /// # Errors
    /// What the rules refuse.
    pub async fn read(&self, request: &ReadRequest) -> Result<ReadResult, Error> {
        self.coordinator().look(&self.identities, request).await
    }

    /// A node's value and what is known of it.
    ///
    /// # Errors
    /// As [`Visitor::read`].
    pub async fn get(&self, path: &str) -> Result<(Option<Bytes>, Stat), Error> {
        match self.read(&ReadRequest::Get { path: path.into(), watch: None }).await? {
            ReadResult::Data { data, stat } => Ok((data, stat)),
            other => Err(unexpected(&other)),
        }
    }

    /// Children of a node behind the name `after`, and whether others follow. A `limit` of 0 asks for all.
    ///
    /// # Errors
    /// As [`Visitor::read`].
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

    /// Changes something, as this visitor.
    ///
    /// # Errors
    /// As any write's.
    pub async fn write(&self, operation: Operation) -> Answer<DoneJson> {
        let reply = self.coordinator().write(self.identities.clone(), operation, None).await?;
        reply.result?;
        Ok(Json(DoneJson { zxid: reply.zxid.0 }))
    }

    /// The identities as a grant has to name them.
    pub fn names(&self) -> Vec<String> {
        self.identities.iter().map(|identity| format!("{}:{}", identity.scheme, identity.id)).collect()
    }

    /// What a name and a password prove.
    ///
    /// # Errors
    /// `AuthFailed` says what is wrong with them.
    pub fn prove(&self, credential: &[u8]) -> Result<Vec<Identity>, Error> {
        self.inside.authenticator.prove("digest", credential)
    }
}

/// A page that asks for nothing in particular.
#[derive(Debug, Deserialize)]
pub struct Nothing {}

/// A request that has passed the guard.
#[derive(Debug)]
pub struct Call {
    /// Who serves it.
    pub door: Door,
    /// What it asks for.
    pub head: Parts,
    /// What it brings.
    pub body: Bytes,
}

/// An answer under way. Each handler becomes one early, so that little is compiled anew for it.
pub type Answering = BoxFuture<'static, Response>;

impl Call {
    /// Answers by a handler that reads.
    pub fn look<T, F, A>(self, handler: impl FnOnce(Visitor, T) -> F + Send + 'static) -> Answering
    where
        T: DeserializeOwned,
        F: Future<Output = Result<A, Refusal>> + Send + 'static,
        A: IntoResponse,
    {
        self.change(move |visitor, asked, _| handler(visitor, asked))
    }

    /// Answers by a handler that takes what the request brings.
    pub fn change<T, F, A>(self, handler: impl FnOnce(Visitor, T, Bytes) -> F + Send + 'static) -> Answering
    where
        T: DeserializeOwned,
        F: Future<Output = Result<A, Refusal>> + Send + 'static,
        A: IntoResponse,
    {
        let visitor = self.visitor();
        let asked = Query::try_from_uri(&self.head.uri);
        let asked = asked.map_err(|error| Error::new(ErrorKind::BadArguments, error.body_text()));
        let answering = match (visitor, asked) {
            (Ok(visitor), Ok(Query(asked))) => handler(visitor, asked, self.body),
            (Err(error), _) | (_, Err(error)) => return Box::pin(async { Refusal(error).into_response() }),
        };
        // The handler's arguments are its own: nothing of the request is borrowed.
        Box::pin(async { answering.await.into_response() })
    }

    fn visitor(&self) -> Result<Visitor, Error> {
        let Some(inside) = self.door.inside.get().cloned() else {
            let why = format!("this member is not part of its cluster yet: {}", self.door.switch.waits_for());
            return Err(Error::new(ErrorKind::Unavailable, why));
        };
        let arrival = self.head.extensions.get::<ConnectInfo<Arrival>>();
        let Arrival { caller, is_private } =
            arrival.map(|ConnectInfo(arrival)| arrival.clone()).unwrap_or_default();
        let mut identities = inside.authenticator.welcome(&caller);
        gather(&mut identities, &self.door.logins.of(&self.head.headers))?;
        Ok(Visitor { inside, identities, is_private })
    }
}

/// An error as the page gets it.
#[derive(Debug)]
pub struct Refusal(Error);

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal(error)
    }
}

#[derive(Debug, Serialize)]
struct RefusalJson {
    /// gRPC's code.
    code: &'static str,
    /// For people.
    message: String,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Refusal(error) = self;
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
            // The state's refusals name the node alone.
            (ErrorKind::NoNode, path) if path.starts_with('/') => format!("there is no node {path}"),
            (ErrorKind::NoAuth, path) if path.starts_with('/') => {
                format!("you have no right to do this at {path}")
            }
            (ErrorKind::BadVersion, detail) => format!("somebody else has changed it meanwhile: {detail}"),
            (ErrorKind::NodeExists, path) if path.starts_with('/') => {
                format!("there is a node {path} already")
            }
            (ErrorKind::NotEmpty, path) if path.starts_with('/') => format!("{path} has children"),
            (_, detail) => detail,
        };
        (status, Json(RefusalJson { code: name_of(code(error.kind)), message })).into_response()
    }
}

/// A change took effect.
#[derive(Debug, Serialize)]
pub struct DoneJson {
    /// By this transaction.
    pub zxid: u64,
}

/// What a page's handler answers.
pub type Answer<T> = Result<Json<T>, Refusal>;

/// An answer of the state that does not belong to the question.
pub fn unexpected(result: &ReadResult) -> Error {
    Error::new(ErrorKind::Internal, format!("unexpected result {result:?}"))
}

/// `None` if what was read has gone, or is not for the visitor.
///
/// # Errors
/// Any other refusal.
pub fn if_there<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Ok(found) => Ok(Some(found)),
        Err(error) if matches!(error.kind, ErrorKind::NoNode | ErrorKind::NoAuth) => Ok(None),
        Err(error) => Err(error),
    }
}
