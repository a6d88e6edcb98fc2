//! What all gRPC services share: the coordinator, and the identities of a caller.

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

/// The coordinator, and the authenticator for credentials. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Callers {
    /// Serves the requests.
    pub coordinator: Coordinator,
    /// The service registry.
    pub discovery: Discovery,
    authenticator: Authenticator,
}

impl Callers {
    /// Creates it for one member.
    pub fn new(discovery: Discovery, authenticator: Authenticator) -> Callers {
        Callers { coordinator: discovery.coordinator().clone(), discovery, authenticator }
    }

    /// The identities that a credential proves.
    pub fn prove(&self, scheme: &str, credential: &[u8]) -> Result<Vec<Identity>, Error> {
        self.authenticator.prove(scheme, credential)
    }

    /// All identities of a caller: its address, what its certificate proves, and what it proves here.
    ///
    /// # Errors
    /// `AuthFailed` for a credential that proves nothing, `TooLarge` for too many.
    pub fn identities(
        &self,
        caller: &Caller,
        credentials: &[v1::Credential],
    ) -> Result<Vec<Identity>, Error> {
        let mut identities = self.authenticator.welcome(caller);
        auth::check_count("credentials", credentials.len())?;
        for credential in credentials {
            auth::gather(&mut identities, &self.prove(&credential.scheme, &credential.credential)?)?;
        }
        Ok(identities)
    }

    /// A unary request's message and its caller's identities.
    pub fn open<M>(
        &self,
        request: Request<M>,
        credentials: impl FnOnce(&M) -> &[v1::Credential],
    ) -> Result<(M, Vec<Identity>), Status> {
        let caller = caller_of(&request);
        let mut proofs = credentials_in(request.metadata()).map_err(refused)?;
        let message = request.into_inner();
        proofs.extend_from_slice(credentials(&message));
        let identities = self.identities(&caller, &proofs).map_err(refused)?;
        Ok((message, identities))
    }
}

/// Who sent a request.
pub fn caller_of<M>(request: &Request<M>) -> Caller {
    request.extensions().get::<Caller>().cloned().unwrap_or_default()
}

/// Names and passwords in a call's headers, as HTTP has them: `authorization: Basic …`. Tokens of other kinds may be
/// meant for somebody on the way.
///
/// # Errors
/// `AuthFailed` if one cannot be read.
pub fn credentials_in(headers: &MetadataMap) -> Result<Vec<v1::Credential>, Error> {
    let mut credentials = Vec::new();
    for value in headers.get_all("authorization") {
        let value = value.as_bytes();
        let Some((scheme, encoded)) = value.split_at_checked(BASIC.len()) else { continue };
        if !scheme.eq_ignore_ascii_case(BASIC) {
            continue;
        }
        let credential = BASE64_STANDARD.decode(encoded.trim_ascii()).map_err(|_| {
            Error::new(ErrorKind::AuthFailed, "header authorization: Basic must have USER:PASSWORD in base64")
        })?;
        credentials.push(v1::Credential { scheme: "digest".into(), credential: credential.into() });
    }
    Ok(credentials)
}

/// A refusal as a gRPC status with our detail.
pub fn refused(error: impl Into<Error>) -> Status {
    status_from_error(&error.into())
}

/// A refusal of a call that waited for a lock: not getting it in time is `ABORTED`, nothing failed.
pub fn not_acquired(error: Error) -> Status {
    match error.kind {
        ErrorKind::NodeExists => status_with_code(Code::Aborted, &error),
        _ => refused(error),
    }
}
