//! Sends credentials in the headers of a call.

use base64::prelude::{BASE64_STANDARD, Engine};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::Credential;

/// The credentials that a call has in its headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Headers {
    /// All of them, for a request without a `credentials` field.
    All,
    /// Only users and tokens, for a request with [that field](super::Admin::request_credentials). Members accept a
    /// password only in a header, and a new token needs one on a member that has not applied its creation yet.
    Accounts,
}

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

impl Authorization {
    pub(super) fn new(credentials: &[Credential], headers: Headers) -> Authorization {
        let sent = credentials.iter().filter(|credential| headers == Headers::All || is_account(credential));
        Authorization(sent.filter_map(header).collect())
    }
}

pub(super) fn is_account(credential: &Credential) -> bool {
    matches!(credential.scheme(), "user" | "token")
}

fn header(credential: &Credential) -> Option<MetadataValue<Ascii>> {
    let secret = credential.secret();
    let text = match credential.scheme() {
        "token" => format!("Bearer {}", String::from_utf8_lossy(secret)),
        "user" => format!("Password {}", BASE64_STANDARD.encode(secret)),
        _ => format!("Basic {}", BASE64_STANDARD.encode(secret)),
    };
    let mut value: MetadataValue<Ascii> = text.parse().ok()?;
    value.set_sensitive(true);
    Some(value)
}
