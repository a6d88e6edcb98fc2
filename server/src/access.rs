//! Puts a member's access control in force before it serves clients.

use std::sync::Arc;

use quorate_admin::access::AccessAdmin;
use quorate_admin::audit::Audit;
use quorate_admin::initial_access::InitialAccess;
use quorate_consensus::bootstrap::Bootstrapped;
use quorate_core::access::acl::Identity;
use quorate_core::access::policy::Policy;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::state::State;
use quorate_frontends::Backend;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::environment::Environment;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_runtime::threads::Executor;
use quorate_storage::files::{DiskFiles, replace_whole};

use crate::config::Config;
use crate::error::ServerError;
use crate::member::Member;

/// An empty file in the data directory of an initial member. While it exists, the cluster may lack its
/// [`InitialAccess`], so that a crash during the bootstrap cannot leave the cluster open.
const PENDING: &str = "initial-access-pending";

/// Records that [`start`] must apply the initial access, if this member is bootstrapping a cluster. Call this
/// before Raft starts.
///
/// # Errors
/// The member is bootstrapping without its `initial_admin_password_file`, or cannot write the record.
pub fn record_bootstrap(config: &Config, bootstrapped: &Bootstrapped) -> Result<(), ServerError> {
    let is_initial_member = bootstrapped.incarnation_ids.contains_key(&config.replica.member.0);
    if !bootstrapped.is_new || !is_initial_member {
        return Ok(());
    }
    config.require_admin_password()?;
    if config.initial_access != InitialAccess::default() {
        replace_whole(&DiskFiles, &config.replica.data_dir.join(PENDING), &[])
            .map_err(ServerError::InitialAccess)?;
    }
    Ok(())
}

/// Returns whether this member has bootstrapped a cluster that may still lack its initial access.
pub fn is_pending(config: &Config) -> bool {
    config.replica.data_dir.join(PENDING).exists()
}

/// Starts access control: enables audit logging if `audit` is set, and spawns the task that closes a client's
/// streams when its access is revoked. With `default_access = "deny"`, also waits until that default is
/// stored in the cluster's replicated access policy.
///
/// # Errors
/// Fails if the cluster version is too old to enforce `default_access = "deny"`, or if Raft stops during the
/// wait.
pub async fn start(
    config: &Config,
    member: &mut Member,
    audit: Option<&Audit>,
    environment: &Environment,
    workers: &Executor,
) -> Result<AccessAdmin, ServerError> {
    let coordinator = member.backend.coordinator.clone();
    if let Some(audit) = audit {
        // This function runs on the consensus thread, which must not lock the state.
        let (reader, log) = (coordinator.clone(), audit.clone());
        workers.run(async move { reader.view().with_state(|state| log.set_access(state.access())) }).await;
        coordinator.authorizer().audit_to(Arc::new(audit.clone()));
        member.backend.monitor.watch_audit_log(audit);
    }
    if config.replica.join {
        coordinator.authorizer().await_policy();
    }
    if let Some(file) = config.jwt_issuers.clone() {
        member
            .tasks
            .push(workers.enter(|| coordinator.authorizer().issuers().start(file, &config.replica.data_dir)));
    }
    let revoker = coordinator.clone();
    member
        .tasks
        .push(workers.spawn("revocation", async move { revoker.authorizer().run_revocation().await }));
    member.backend.monitor.report_security_settings(config.shared_security_settings());
    let settings = config.security_settings.as_slice().into();
    let access = AccessAdmin::new(coordinator, environment.clone(), settings, config.denies_by_default);
    if is_pending(config) {
        workers.run(initialize(config.initial_access.clone(), member.backend.clone(), access.clone())).await;
        std::fs::remove_file(config.replica.data_dir.join(PENDING)).map_err(ServerError::InitialAccess)?;
    }
    if config.denies_by_default {
        let (backend, admin) = (member.backend.clone(), access.clone());
        tokio::select! {
            denied = workers.run(async move { deny_by_default(&backend, &admin).await }) => denied?,
            reason = member.replica.failed() => return Err(ServerError::Stopped(reason)),
        }
    }
    let comparison = member.backend.monitor.clone().watch_initial_access(config.initial_access.clone());
    member.tasks.push(workers.spawn("initial access", comparison));
    Ok(access)
}

async fn initialize(initial: InitialAccess, backend: Backend, access: AccessAdmin) {
    let (mut backoff, log) = (Backoff::BACKGROUND, LogThrottle::default());
    while let Err(error) = initial.apply(&backend.admin, &access).await {
        if log.admit() {
            tracing::warn!(%error, "cannot set the new cluster's access yet; retrying, and serving no clients");
        }
        backoff.wait().await;
    }
}

/// Makes the replicated access policy deny access by default, and retries until that succeeds. The setting
/// must be replicated because every member checks a write's permissions when it applies the write, and all
/// must agree.
async fn deny_by_default(backend: &Backend, access: &AccessAdmin) -> Result<(), ServerError> {
    let (coordinator, mut logged) = (&backend.coordinator, String::new());
    let mut backoff = Backoff::BACKGROUND;
    while !coordinator.authorizer().access().policy().denies_by_default {
        let attempt = async {
            coordinator.availability().wait_first_upgrade().await?;
            coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
            let (version, nodes) =
                coordinator.view().with_state(|state| (state.cluster_version(), state.counts().znodes));
            if !version.supports_access_policy() {
                if nodes > State::new().counts().znodes {
                    return Ok(false);
                }
                // A new cluster settles for an older version if a member starts late. It has no data that
                // a rollback would need.
                backend.admin.upgrades.upgrade(false).await?;
            }
            let deny = |policy: &mut Policy| {
                policy.denies_by_default = true;
                Ok(())
            };
            access.set_policy(&[Identity::superuser()], deny).await?;
            Ok::<bool, Error>(true)
        };
        match attempt.await {
            Ok(true) => {}
            Ok(false) => return Err(ServerError::DenyUnsupported),
            Err(error) => {
                if logged != error.detail {
                    tracing::warn!(
                        %error,
                        "cannot apply default_access = \"deny\" yet; retrying, and serving no clients until \
                         it is applied"
                    );
                    logged = error.detail;
                }
                backoff.wait().await;
            }
        }
    }
    Ok(())
}
