//! Runs a connection's SASL exchange, and rejects the requests of clients that must authenticate and have not.

use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use quorate_coordination::auth::merge_identities;
use quorate_core::access::acl::{ID_BYTES_MAX, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::text::escape;
use quorate_proto::zookeeper::jute::put_buffer;
use quorate_transport::security::socket::Caller;

use super::ZooKeeperFrontend;
use super::replies::put_reply;
use super::requests::{DecodedRequest, ResponseType};

/// ZooKeeper's error code for a client that lacks a required identity.
const AUTHENTICATION_REQUIRED: i32 = -124;
/// Limits the logging of authentication failures. With a value of N, the first N failures are logged, and
/// after that every Nth.
const LOGGED_FAILURES: u64 = 100;

/// The response to a SASL request. The frontend computes it as soon as it reads the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SaslReply {
    code: i32,
    token: Option<Bytes>,
}

impl SaslReply {
    /// Returns whether the connection closes after this response.
    pub(super) fn is_failure(&self) -> bool {
        self.code != 0
    }

    /// Encodes the response. The token field is written even after an error code, because ZooKeeper's Java
    /// client always reads it.
    pub(super) fn put(&self, out: &mut BytesMut, xid: i32) {
        put_reply(out, (xid, 0), self.code, |out| put_buffer(out, self.token.as_deref()));
    }
}

impl ZooKeeperFrontend {
    /// Returns the request unchanged, or a rejection that closes the connection if the client has not
    /// authenticated as the settings require.
    pub(super) fn require_authentication(
        &self,
        identities: &[Identity],
        request: (DecodedRequest, ResponseType),
    ) -> (DecodedRequest, ResponseType) {
        let required = &self.settings.required_schemes;
        if required.is_empty()
            || matches!(request.0, DecodedRequest::Auth { .. } | DecodedRequest::Sasl(_))
            || identities.iter().any(|identity| required.contains(&identity.scheme))
        {
            return request;
        }
        let reason = format!("the client must authenticate with {}", required.join(" or "));
        self.record_failure(identities, &reason);
        let reply = SaslReply { code: AUTHENTICATION_REQUIRED, token: None };
        (DecodedRequest::Rejected(Error::new(ErrorKind::AuthFailed, reason), true), ResponseType::Sasl(reply))
    }

    /// Handles a SASL request. If it completes the authentication, adds the client's new identities to
    /// `known`, the connection's list of identities. Returns the response and the new identities.
    pub(super) async fn sasl(
        &mut self,
        known: &mut Vec<Identity>,
        token: Bytes,
    ) -> (SaslReply, Vec<Identity>) {
        match self.sasl_step(known, token).await {
            Ok((token, added)) => (SaslReply { code: 0, token }, added),
            Err(reason) => {
                self.record_failure(known, &format!("SASL authentication failed: {reason}"));
                let is_required = self.settings.required_schemes.iter().any(|scheme| scheme == "sasl");
                let code = if is_required {
                    AUTHENTICATION_REQUIRED
                } else {
                    ErrorKind::AuthFailed.zookeeper_code()
                };
                (SaslReply { code, token: None }, Vec::new())
            }
        }
    }

    async fn sasl_step(
        &mut self,
        known: &mut Vec<Identity>,
        token: Bytes,
    ) -> Result<(Option<Bytes>, Vec<Identity>), String> {
        let step = self.exchange.step(&self.settings.sasl, &self.environment, &token).await?;
        if self.settings.sasl.is_empty() {
            self.record_failure(
                known,
                "the client uses SASL, but no SASL mechanism is configured; see zookeeper_jaas_file",
            );
        }
        let Some(name) = step.name else { return Ok((step.token, Vec::new())) };
        if name.len() > ID_BYTES_MAX {
            return Err(format!("the SASL user name has more than {ID_BYTES_MAX} bytes"));
        }
        let authenticated = [Identity { scheme: "sasl".into(), id: name }].into();
        // This adds the superuser, if `super_identities` names the client.
        let added = self.authenticator.connection_identities(&Caller { authenticated, ..Caller::default() });
        merge_identities(known, &added).map_err(|error| error.detail)?;
        Ok((step.token, added))
    }

    /// Counts a failed authentication, and logs it unless many have failed.
    fn record_failure(&self, identities: &[Identity], reason: &str) {
        let count = self.failed_authentications.fetch_add(1, Ordering::Relaxed) + 1;
        if count <= LOGGED_FAILURES || count.is_multiple_of(LOGGED_FAILURES) {
            let address =
                identities.iter().find(|identity| identity.scheme == "ip").map_or("", |ip| ip.id.as_str());
            tracing::warn!(address, count, "a ZooKeeper client did not authenticate: {}", escape(reason));
        }
    }
}
