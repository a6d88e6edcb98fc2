//! Code shared by all gRPC services: authenticating callers and converting errors to a gRPC status.

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_proto::convert::{status_from_error, status_with_code};
use quorate_proto::v1;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use quorate_coordination::Coordinator;
use quorate_coordination::auth::{self, Authenticator};
use quorate_discovery::Discovery;
use quorate_transport::security::socket::Caller;

const BASIC: &[u8] = b"Basic ";

/// The components that every gRPC service needs to authenticate a caller and serve its requests. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct ServiceContext {
    /// Serves the requests.
    pub coordinator: Coordinator,
    /// The service registry.
    pub discovery: Discovery,
    authenticator: Authenticator,
}

impl ServiceContext {
    /// Bundles the registry, its coordinator and the authenticator.
    pub fn new(discovery: Discovery, authenticator: Authenticator) -> ServiceContext {
        ServiceContext { coordinator: discovery.coordinator().clone(), discovery, authenticator }
    }

    /// Verifies a credential and returns the identities that it establishes.
    pub fn authenticate(&self, scheme: &str, credential: &[u8]) -> Result<Vec<Identity>, Error> {
        self.authenticator.authenticate(scheme, credential)
    }

    /// Returns all identities of a caller: those from its address, its client certificate and `credentials`.
    ///
    /// # Errors
    /// `AuthFailed` for an invalid credential, `TooLarge` for too many credentials.
    pub fn identities(
        &self,
        caller: &Caller,
        credentials: &[v1::Credential],
    ) -> Result<Vec<Identity>, Error> {
        let mut identities = self.authenticator.connection_identities(caller);
        auth::check_count("credentials", credentials.len())?;
        for credential in credentials {
            auth::merge_identities(
                &mut identities,
                &self.authenticate(&credential.scheme, &credential.credential)?,
            )?;
        }
        Ok(identities)
    }

    /// Authenticates a unary request from its headers and the credentials in its message. Returns the message
    /// and the caller's identities.
    pub fn open<M>(
        &self,
        request: Request<M>,
        credentials: impl FnOnce(&M) -> &[v1::Credential],
    ) -> Result<(M, Vec<Identity>), Status> {
        let caller = caller_of(&request);
        let mut presented = header_credentials(request.metadata()).map_err(to_status)?;
        let message = request.into_inner();
        presented.extend_from_slice(credentials(&message));
        let identities = self.identities(&caller, &presented).map_err(to_status)?;
        Ok((message, identities))
    }
}

/// Returns the connection details (address and certificate) of the client that sent `request`.
pub fn caller_of<M>(request: &Request<M>) -> Caller {
    request.extensions().get::<Caller>().cloned().unwrap_or_default()
}

/// Extracts user names and passwords from `authorization: Basic …` headers. Other schemes are ignored,
/// because they may be meant for a proxy.
///
/// # Errors
/// `AuthFailed` if a header is not valid base64.
pub fn header_credentials(headers: &MetadataMap) -> Result<Vec<v1::Credential>, Error> {
    let mut credentials = Vec::new();
    for value in headers.get_all("authorization") {
        let value = value.as_bytes();
        let Some((scheme, encoded)) = value.split_at_checked(BASIC.len()) else { continue };
        if !scheme.eq_ignore_ascii_case(BASIC) {
            continue;
        }
        let credential = BASE64_STANDARD.decode(encoded.trim_ascii()).map_err(|_| {
            Error::new(
                ErrorKind::AuthFailed,
                "invalid authorization header: `Basic` must be followed by USER:PASSWORD in base64",
            )
        })?;
        credentials.push(v1::Credential { scheme: "digest".into(), credential: credential.into() });
    }
    Ok(credentials)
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
