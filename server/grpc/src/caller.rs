//! Code shared by all gRPC services: authenticating callers and converting errors to a gRPC status.

use quorate_coordination::Coordinator;
use quorate_coordination::auth::{self, Authenticator};
use quorate_core::access::accounts::USER;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_discovery::Discovery;
use quorate_frontends::administration::Administration;
use quorate_proto::convert::{status_from_error, status_with_code};
use quorate_proto::v1;
use quorate_transport::security::socket::Caller;
use tonic::{Code, Request, Status};

use super::authorization::CallIdentities;

/// The components that every gRPC service needs to authenticate a caller and serve its requests. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct ServiceContext {
    /// Serves the requests.
    pub coordinator: Coordinator,
    /// The service registry.
    pub discovery: Discovery,
    /// Authorises and audits administrative calls.
    pub administration: Administration,
    authenticator: Authenticator,
}

impl ServiceContext {
    /// Bundles the registry, its coordinator and the components that check callers.
    pub fn new(
        discovery: Discovery,
        administration: Administration,
        authenticator: Authenticator,
    ) -> ServiceContext {
        ServiceContext {
            coordinator: discovery.coordinator().clone(),
            discovery,
            administration,
            authenticator,
        }
    }

    /// Verifies a credential that a session presents, and returns the identities that the credential
    /// establishes. `known` holds the identities that the session already has.
    ///
    /// # Errors
    /// The same as [`Authenticator::log_in`].
    pub async fn authenticate(
        &self,
        known: &[Identity],
        scheme: &str,
        credential: &[u8],
    ) -> Result<Vec<Identity>, Error> {
        Box::pin(self.authenticator.log_in(&self.coordinator, known, scheme, credential)).await
    }

    /// Adds the identities that a session's `credentials` establish to `known`.
    ///
    /// # Errors
    /// The same as [`Authenticator::log_in`], and `TooLarge` for too many credentials.
    pub async fn log_in(
        &self,
        mut known: Vec<Identity>,
        credentials: &[v1::Credential],
    ) -> Result<Vec<Identity>, Error> {
        auth::check_count("credentials", credentials.len())?;
        for v1::Credential { scheme, credential } in credentials {
            let added = self.authenticate(&known, scheme, credential).await?;
            auth::merge_identities(&mut known, &added)?;
        }
        Ok(known)
    }

    /// Returns the identities that a request has from its connection and its headers.
    pub fn identities_of<M>(&self, request: &Request<M>) -> Vec<Identity> {
        match request.extensions().get::<CallIdentities>() {
            Some(call) => call.get(),
            None => self.authenticator.connection_identities(&caller_of(request)),
        }
    }

    /// Returns `identity`, together with the superuser identity if `identity` is configured as a superuser.
    pub fn with_superuser(&self, identity: Identity) -> Vec<Identity> {
        self.authenticator.with_superuser(identity)
    }

    /// Authenticates a request from its connection, its headers and the credentials in its message. Returns the
    /// message and the caller's identities.
    pub fn open<M>(
        &self,
        request: Request<M>,
        credentials: impl FnOnce(&M) -> &[v1::Credential],
    ) -> Result<(M, Vec<Identity>), Status> {
        let mut identities = self.identities_of(&request);
        let credentials = credentials(request.get_ref());
        self.add_credentials(&mut identities, credentials).map_err(to_status)?;
        if !credentials.is_empty() {
            self.coordinator
                .authorizer()
                .admit_connection(&caller_of(&request), &identities)
                .map_err(to_status)?;
        }
        if let Some(call) = request.extensions().get::<CallIdentities>() {
            call.complete(&identities);
        }
        Ok((request.into_inner(), identities))
    }

    /// Like [`ServiceContext::open`] for a message without credentials, but also checks that the caller has `role`.
    pub async fn authorise<M>(
        &self,
        operation: &'static str,
        request: Request<M>,
        role: Role,
    ) -> Result<(M, Vec<Identity>), Status> {
        let (message, identities) = self.open(request, |_| &[])?;
        self.require_role(operation, &identities, role).await?;
        Ok((message, identities))
    }

    /// Checks that `identities` have `role`, and audits the call as [`Administration::authorise`] does.
    pub async fn require_role(
        &self,
        operation: &'static str,
        identities: &[Identity],
        role: Role,
    ) -> Result<(), Status> {
        self.administration.authorise(operation, identities, role).await.map_err(to_status)
    }

    fn add_credentials(
        &self,
        known: &mut Vec<Identity>,
        credentials: &[v1::Credential],
    ) -> Result<(), Error> {
        auth::check_count("credentials", credentials.len())?;
        for v1::Credential { scheme, credential } in credentials {
            if scheme != USER {
                let added = self.authenticator.log_in_now(&self.coordinator, known, scheme, credential)?;
                auth::merge_identities(known, &added)?;
                continue;
            }
            // Verifying a password is slow, so it happens before a call is dispatched, when only the headers
            // have been read.
            let name = auth::split_password(credential).map(|(name, _)| name);
            if !known.iter().any(|identity| identity.scheme == USER && Some(identity.id.as_str()) == name) {
                let detail =
                    "credentials: send a user's password in the header `authorization: Password BASE64`";
                return Err(Error::new(ErrorKind::AuthFailed, detail));
            }
        }
        Ok(())
    }
}

/// Returns the connection details (address and certificate) of the client that sent `request`.
pub fn caller_of<M>(request: &Request<M>) -> Caller {
    request.extensions().get::<Caller>().cloned().unwrap_or_default()
}

/// Converts an error to a gRPC status that carries Quorate's error details.
pub fn to_status(error: impl Into<Error>) -> Status {
    status_from_error(&error.into())
}

/// Converts the error of a lock or election call. Not acquiring the lock in time maps to `ABORTED`, since it
/// is not a server failure.
pub fn acquire_error_to_status(error: Error) -> Status {
    match error.kind {
        ErrorKind::NodeExists => status_with_code(Code::Aborted, &error),
        _ => to_status(error),
    }
}
