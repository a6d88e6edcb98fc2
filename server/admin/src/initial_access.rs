//! The access settings that apply only to a new cluster: its default access and its first admin.

use std::fmt;

use quorate_coordination::Coordinator;
use quorate_core::access::accounts::USER;
use quorate_core::access::acl::Identity;
use quorate_core::access::policy::{self, Policy};
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::tree::znode::CreateMode;

use crate::ClusterAdmin;
use crate::access::AccessAdmin;

/// The first admin's user name.
const ADMIN: &str = "admin";

/// The settings `initial_default_access` and `initial_admin_password_file`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct InitialAccess {
    /// Whether the policy denies access by default.
    pub denies_by_default: Option<bool>,
    /// The password of the user `admin`.
    pub admin_password: Option<String>,
}

impl fmt::Debug for InitialAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InitialAccess")
            .field("denies_by_default", &self.denies_by_default)
            .finish_non_exhaustive()
    }
}

impl InitialAccess {
    /// Stores the settings in a new cluster. All initial members may do so at once, and repeatedly: nothing is
    /// overwritten, and the policy, which is created last, marks the work as done.
    ///
    /// # Errors
    /// A write failed, and the caller should retry.
    pub async fn apply(&self, admin: &ClusterAdmin, access: &AccessAdmin) -> Result<(), Error> {
        let coordinator = &admin.coordinator;
        coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        let exists = ReadRequest::Exists { path: policy::PATH.into(), watch: None };
        if coordinator.system().read_as_superuser(&exists).is_ok() {
            return Ok(());
        }
        let caller = [Identity::superuser()];
        let create = |path, data| access.create(&caller, path, data, CreateMode::Persistent);
        if let Some(password) = &self.admin_password {
            unless_exists(access.add_user(&caller, ADMIN, password.as_bytes()).await)?;
            unless_exists(create(Role::Admin.path(), format!("{USER}:{ADMIN}\n")).await)?;
        }
        let policy = Policy { denies_by_default: self.denies_by_default == Some(true), ..Policy::default() };
        unless_exists(create(policy::PATH.into(), policy.to_string()).await)
    }

    /// Describes each setting from which the cluster differs.
    pub(crate) async fn differences(&self, coordinator: &Coordinator) -> Vec<String> {
        let mut differences = Vec::new();
        let denies = coordinator.authorizer().access().policy().denies_by_default;
        if self.denies_by_default == Some(!denies) {
            let (actual, configured) = if denies { ("deny", "allow") } else { ("allow", "deny") };
            differences.push(format!(
                "the default access is {actual}, although initial_default_access is {configured}; change the \
                 setting, or run: quorate policy set --default-access {configured}"
            ));
        }
        let Some(password) = &self.admin_password else { return differences };
        let admin = coordinator.view().with_state(|state| {
            state.find_user(ADMIN).filter(|user| state.has_role(&user.identities(), Role::Admin))
        });
        // The verification is cached, and fails only under overload.
        let passwords = coordinator.authorizer().passwords();
        let matches = match admin {
            Some(user) => {
                passwords.verify(None, ADMIN, Some(&user.hash), password.as_bytes()).await.unwrap_or(true)
            }
            None => false,
        };
        if !matches {
            differences.push(format!(
                "no user {ADMIN} has the role admin and the password of initial_admin_password_file; remove or \
                 update the setting and restart, or change the user with `quorate user` and `quorate role`"
            ));
        }
        differences
    }
}

fn unless_exists<T>(created: Result<T, Error>) -> Result<(), Error> {
    match created {
        Err(error) if error.kind != ErrorKind::NodeExists => Err(error),
        _ => Ok(()),
    }
}
