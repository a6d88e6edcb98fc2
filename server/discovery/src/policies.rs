//! Writes and removes a service's policy together with its routes, key options and identity.

use std::time::Duration;

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
pub use quorate_core::registry::plan::{Expected, PolicyParts};
use quorate_core::registry::{KeyOptions, PointsPerWeight, Policy, Service, ServiceName, plan};
use quorate_core::ring::size::automatic_points_per_weight;

use crate::directory::feed::{ChangeFeed, Changed};
use crate::writer::Writer;

/// How often the leader looks for services whose points per weight it can fix.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Changes policies with a caller's rights.
#[derive(Debug)]
pub struct Policies {
    writer: Writer,
}

impl Policies {
    pub(crate) fn new(writer: Writer) -> Policies {
        Policies { writer }
    }

    /// Stores a service's policy atomically, with those of its `parts` that are given.
    ///
    /// # Errors
    /// - `BadArguments` or `TooLarge` if a field is invalid.
    /// - `BadVersion` if the stored policy is not the `expected` one.
    /// - `NoAuth` if the caller lacks permission.
    pub async fn set(
        &self,
        service: &ServiceName,
        policy: &Policy,
        mut parts: PolicyParts,
        expected: Expected,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let directory = &self.writer.directory;
        policy.validate()?;
        parts.validate()?;
        // The plan would not remove a part that this member has yet to learn of.
        directory.wait_fresh(Consistency::Linearizable).await?;
        parts.keys =
            parts.keys.map(|keys| with_fixed_points(keys, &directory.service(service)).unwrap_or(keys));
        let exists = |path: &str| directory.stat(path).is_some();
        let plan = || Ok(Some(plan::set_policy(service, policy, &parts, expected, exists)));
        self.writer.committer().commit(identities, None, plan).await.map_err(|error| {
            match (error.kind, expected) {
                (ErrorKind::NoNode, Expected::Version(_)) => mismatch(service, "has no policy"),
                (ErrorKind::NodeExists, Expected::Absent) => mismatch(service, "already has a policy"),
                (ErrorKind::NoNode | ErrorKind::NodeExists, _) => contended(service),
                _ => error,
            }
        })
    }

    /// Removes a service's policy with all its parts. Returns the zxid, or 0 if there was no policy.
    ///
    /// # Errors
    /// `BadVersion` if `version` is given and does not match; `NoAuth` if the caller lacks permission.
    pub async fn remove(
        &self,
        service: &ServiceName,
        version: Option<i32>,
        identities: &[Identity],
    ) -> Result<Zxid, Error> {
        let plan = || {
            let stat = self.writer.directory.stat(&service.policy_path());
            Ok(Some(plan::remove_policy(service, version, stat.is_some_and(|stat| stat.num_children > 0))))
        };
        match self.writer.committer().commit(identities, None, plan).await {
            Err(error) if error.kind == ErrorKind::NoNode && version.is_none() => Ok(Zxid(0)),
            Err(error) if error.kind == ErrorKind::NoNode => Err(mismatch(service, "has no policy")),
            outcome => outcome,
        }
    }

    /// Fixes the services' points per weight whenever this member leads.
    pub(crate) async fn run(&self) {
        let in_term = |leader| Policies::new(self.writer.fenced(leader)).fix_points_per_weight();
        self.writer.coordinator.system().while_leader(in_term).await;
    }

    /// Replaces [`PointsPerWeight::Current`] with a number once a service has instances. Runs on the leader.
    async fn fix_points_per_weight(self) {
        let mut changes = ChangeFeed::default();
        loop {
            self.writer.coordinator.replica().ticker().next(POLL_INTERVAL).await;
            let (Changed::All(services) | Changed::Only(services)) = changes.poll(&self.writer.directory);
            for service in services {
                let keys = with_fixed_points(service.key_options(), &service);
                let Some(entry) = service.policy_entry().filter(|_| keys.is_some()) else { continue };
                let (name, identities) = (service.name(), [Identity::superuser()]);
                let parts = PolicyParts { keys, ..PolicyParts::default() };
                let write =
                    self.set(name, &entry.policy, parts, Expected::Version(entry.version), &identities);
                if let Err(error) = write.await {
                    tracing::debug!(service = %name, %error, "failed to fix the points per weight; retrying");
                    changes = ChangeFeed::default();
                }
            }
        }
    }
}

fn mismatch(service: &ServiceName, found: &str) -> Error {
    Error::new(ErrorKind::BadVersion, format!("the expected version does not match: {service} {found}"))
}

fn contended(service: &ServiceName) -> Error {
    let detail = format!("cannot update the policy of {service}: other clients keep changing it; retry");
    Error::new(ErrorKind::Overloaded, detail)
}

/// Returns `keys` with the current points per weight fixed, if they ask for that and the ring has members.
fn with_fixed_points(keys: KeyOptions, service: &Service) -> Option<KeyOptions> {
    if keys.points_per_weight != PointsPerWeight::Current {
        return None;
    }
    let weights = service.ring_weights();
    let automatic = (!weights.is_empty()).then(|| automatic_points_per_weight(&weights));
    let points = service.key_options().points_per_weight.fixed().or(automatic)?;
    Some(keys.with_points_per_weight(PointsPerWeight::Fixed(points)))
}
