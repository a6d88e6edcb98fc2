//! Registry calls that are sent as unary RPCs outside the client's session: heartbeats of TTL health checks,
//! maintenance of an instance that has left, and the query for the registry features that the cluster supports.

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::access::accounts::USER;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;

use super::{Health, Registry, ServiceName};
use crate::error::Result;
use crate::failover::{CallError, Connection, Failover, Retry, Timeouts};

/// Sends the heartbeats of one [TTL check](super::Probe::Ttl). It keeps a connection of its own, so reuse it.
#[derive(Debug)]
pub struct TtlCheck {
    registry: Registry,
    failover: Failover,
    service: ServiceName,
    instance: String,
    check: String,
}

impl Registry {
    /// Returns a handle that sends heartbeats for a TTL check of the instance `id`. `check` may be empty if the
    /// instance has only one TTL check.
    ///
    /// # Errors
    /// `BadArguments` for an invalid service name.
    pub fn ttl_check(&self, service: &str, id: &str, check: &str) -> Result<TtlCheck> {
        let (service, failover) = (self.name(service)?, self.client.handle.shared.failover.clone());
        Ok(TtlCheck { registry: self.clone(), failover, service, instance: id.into(), check: check.into() })
    }

    /// Returns how much longer ephemeral instances may be missing because the cluster was restored from a backup.
    /// A client that knew a service before should wait this long before it replaces its copy.
    ///
    /// # Errors
    /// Fails if no member responds.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn restore_grace(&self) -> Result<std::time::Duration> {
        let send = |member: Connection| async move {
            RegistryClient::new(member.channel()).get_features(v1::GetFeaturesRequest {}).await
        };
        match self.client.handle.shared.failover.clone().call(Retry::Read, self.timeouts(), send).await {
            Ok(response) => {
                Ok(std::time::Duration::from_millis(response.into_inner().restore_grace_ms.into()))
            }
            Err(error) => Err(self.rejected(rejection(error))),
        }
    }

    /// Puts an instance that is not registered into maintenance. Only a member knows whether the id has been in use.
    pub(super) async fn keep_in_maintenance(&self, service: &ServiceName, id: &str) -> Result<()> {
        let request = v1::SetModeRequest {
            namespace: service.namespace().into(),
            service: service.service().into(),
            instance_id: id.into(),
            mode: v1::Mode::Maintenance.into(),
            credentials: self.credentials(),
            ..Default::default()
        };
        let send = move |member: Connection| {
            let request = with_passwords(request.clone(), &request.credentials);
            async move { RegistryClient::new(member.channel()).set_mode(request).await }
        };
        let response = self
            .client
            .handle
            .shared
            .failover
            .clone()
            .call(Retry::MultiStepWrite, self.timeouts(), send)
            .await;
        response.map(drop).map_err(|error| self.rejected(rejection(error)))
    }

    fn credentials(&self) -> Vec<v1::Credential> {
        self.client.handle.credentials().iter().map(|credential| (&credential.reloaded()).into()).collect()
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::new(self.client.session_timeout())
    }
}

impl TtlCheck {
    /// Sends a heartbeat with the check's health, and `output` to show as its last result. The cluster writes
    /// nothing unless the health changes.
    ///
    /// # Errors
    /// Fails with `NoNode` if the instance or the check is not registered, with `NoAuth` if the client lacks
    /// permission, and with `Unavailable` if the cluster has no leader.
    ///
    /// # Cancel safety
    /// If the future is dropped, the heartbeat may or may not be recorded.
    pub async fn report(&mut self, health: Health, output: &str) -> Result<()> {
        let request = v1::ReportCheckRequest {
            namespace: self.service.namespace().into(),
            service: self.service.service().into(),
            instance_id: self.instance.clone(),
            check_id: self.check.clone(),
            health: v1::Health::from(health).into(),
            output: output.into(),
            credentials: self.registry.credentials(),
        };
        let send = move |member: Connection| {
            let request = with_passwords(request.clone(), &request.credentials);
            async move { RegistryClient::new(member.channel()).report_check(request).await }
        };
        let response = self.failover.call(Retry::IdempotentWrite, self.registry.timeouts(), send).await;
        response.map(drop).map_err(|error| self.registry.rejected(rejection(error)))
    }
}

/// Wraps `message` in a gRPC request, and adds an `authorization` header for each user password among the
/// message's credentials. In a unary call, the server verifies passwords only if they are in such headers.
fn with_passwords<M>(message: M, credentials: &[v1::Credential]) -> tonic::Request<M> {
    let passwords = credentials.iter().filter(|credential| credential.scheme == USER);
    let headers =
        passwords.map(|password| format!("Password {}", BASE64_STANDARD.encode(&password.credential)));
    let headers: Vec<String> = headers.collect();
    let mut request = tonic::Request::new(message);
    for header in headers {
        request.metadata_mut().append("authorization", header.parse().expect("Base64 is valid in a header"));
    }
    request
}

fn rejection(error: CallError) -> Rejection {
    match error {
        CallError::Unreachable(error) => Rejection::new(ErrorKind::Unavailable, error.reason),
        CallError::Failed(error) => error,
    }
}
