//! Rechecks access for as long as a stream or session lives.
//!
//! Every read, write and event is checked against the current roles anyway. This module covers what is
//! checked only once: credentials, the kind of connection, and the role or rule with which a stream was opened.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::access::{Access, accounts};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::reply::Attachment;
use quorate_transport::security::socket::Caller;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Authorizer;

/// How often the passwords and tokens of open streams and sessions are checked.
const CREDENTIAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long changes of roles are collected, so that a series of them does not recheck every stream for each.
const ROLES_INTERVAL: Duration = Duration::from_millis(100);

/// The part of a caller's permissions that an open stream relies on, besides its credentials and connection.
/// It determines which changes of roles end the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// The stream relies on no role or rule, because each of its requests is authorized separately.
    None,
    /// The caller's built-in role. The stream ends when the caller is demoted.
    Role,
    /// The path rules of the caller's roles. The stream ends when the caller loses a rule.
    Rules,
    /// The stream's content was filtered by the path rules of the caller's roles, so it relies on exactly
    /// those rules. The stream ends when the caller loses or gains a rule.
    View,
}

/// Records who opened a stream and which permissions they had, so that the stream can be ended if that access
/// is later revoked.
#[derive(Debug)]
pub struct Grant {
    /// The caller's connection.
    pub caller: Caller,
    /// The caller's identities.
    pub identities: Vec<Identity>,
    /// What the stream depends on.
    pub dependency: Dependency,
    /// The roles and access policy as they were when the stream was authorized. They are compared with the
    /// current ones to detect changes. Take them from [`Authorizer::access`] before authorizing the stream,
    /// so that no change is missed.
    pub access: Arc<Access>,
}

impl Authorizer {
    /// Checks that the passwords and tokens behind these identities are still valid.
    ///
    /// # Errors
    /// `AuthFailed` if one has been revoked or has expired.
    pub fn check_credentials(&self, identities: &[Identity]) -> Result<(), Error> {
        if !accounts::are_revocable(identities) {
            return Ok(());
        }
        let now = self.view.time_of_day();
        self.issuers().check(identities, now)?;
        self.view.with_state(|state| state.check_credentials(identities, now))
    }

    /// Makes a session's connection report watches that lack access, which ZooKeeper's protocol cannot.
    pub fn report_denied_watches(&self, attachment: &Attachment) {
        self.local.report_session_denials(attachment.session, attachment.epoch);
    }

    /// Subscribes to changes of the roles and the access policy.
    pub fn access_changes(&self) -> watch::Receiver<()> {
        self.access.changed.subscribe()
    }

    /// Waits until the stream that `grant` describes must end, and returns the error to send to its client.
    /// The error is `AuthFailed` if a credential was revoked. It is `Unavailable` if the caller's roles have
    /// changed, so that the client reopens the stream and is authorized again.
    pub async fn until_revoked(&self, mut grant: Grant) -> Error {
        let mut changed = self.access.changed.subscribe();
        let is_revocable = accounts::are_revocable(&grant.identities);
        // The stream may already reflect a rule that was gained while it was being opened.
        let mut ends_on_gain = false;
        loop {
            if let Err(error) = self.recheck(&mut grant, ends_on_gain) {
                return error;
            }
            ends_on_gain = grant.dependency == Dependency::View;
            let tick = async { self.replica.ticker().next(CREDENTIAL_INTERVAL).await };
            tokio::select! {
                _ = changed.changed() => {}
                () = tick, if is_revocable => {}
            }
        }
    }

    fn recheck(&self, grant: &mut Grant, ends_on_gain: bool) -> Result<(), Error> {
        self.check_credentials(&grant.identities)?;
        let now = self.access();
        super::check_connection(now.policy().connections, &grant.caller)?;
        let before = std::mem::replace(&mut grant.access, now.clone());
        // Unless roles are required, every caller may do what an admin may.
        let role = |access: &Access| {
            let requires_roles = self.limits.requires_roles || access.policy().requires_roles();
            if requires_roles { access.built_in_role(&grant.identities) } else { Some(Role::Admin) }
        };
        let must_end = match grant.dependency {
            _ if Arc::ptr_eq(&before, &now) => false,
            Dependency::None => false,
            Dependency::Role => role(&now) < role(&before),
            Dependency::Rules | Dependency::View => {
                let had = before.rules_of(&grant.identities);
                let has = now.rules_of(&grant.identities);
                // Whether the caller may access the paths that no rule covers.
                let default =
                    |access: &Access| !access.policy().denies_by_default || role(access) == Some(Role::Admin);
                let has_lost = !had.is_subset(&has) || (default(&before) && !default(&now));
                let has_changed = || had != has || default(&before) != default(&now);
                has_lost || (ends_on_gain && has_changed())
            }
        };
        if must_end {
            let detail = "the caller's roles have changed; send the request again";
            return Err(Error::new(ErrorKind::Unavailable, detail));
        }
        Ok(())
    }

    /// Wakes [`Authorizer::until_revoked`] when roles change, and disconnects the sessions and watchers whose
    /// credentials or watches are no longer valid. Runs until the member stops.
    pub async fn run_revocation(&self) {
        let notify = async {
            let mut access = self.local.access();
            loop {
                access.mark_unchanged();
                self.access.changed.send_replace(());
                for () in self.local.recheck_watches() {
                    tokio::task::yield_now().await;
                }
                if access.changed().await.is_err() {
                    return;
                }
                sleep(ROLES_INTERVAL).await;
            }
        };
        let sweep = async {
            loop {
                self.replica.ticker().next(CREDENTIAL_INTERVAL).await;
                if self.access.has_revocable_callers.load(Ordering::Relaxed) {
                    let now = self.view.time_of_day();
                    self.local.close_watchers(|state, caller| {
                        self.issuers().check(caller, now)?;
                        state.check_credentials(caller, now)
                    });
                }
            }
        };
        tokio::select! {
            () = notify => {}
            () = sweep => {}
        }
    }

    /// Records that a caller has authenticated with a credential that can be revoked: a password or a token.
    /// Until this has happened once, the member skips its periodic check of all sessions for revoked
    /// credentials.
    pub(crate) fn note_revocable_caller(&self) {
        self.access.has_revocable_callers.store(true, Ordering::Relaxed);
    }
}
