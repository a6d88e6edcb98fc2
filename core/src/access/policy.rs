//! The access policy: cluster-wide settings that control whether administration requires a role, whether
//! paths are accessible by default, and whether clients must use TLS. A member's own configuration may also
//! restrict access, and the member enforces whichever is stricter.
//!
//! The policy is stored in the znode [`PATH`] as lines of `key=value`. If a key or the whole znode is
//! missing, the most permissive value applies.

use std::fmt;

use crate::error::Error;

/// The node that stores the policy.
pub const PATH: &str = "/quorate/roles/.access/policy";

/// The access policy of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Whether a client needs a role to perform administrative operations. A policy that denies access by
    /// default requires a role even if this field is false. [`Policy::requires_roles`] checks both settings.
    pub has_admin_roles: bool,
    /// Whether only admins may access a path that no rule covers.
    pub denies_by_default: bool,
    /// The connections that clients may use.
    pub connections: Connections,
}

/// The connections that clients may use, from the most permissive value to the strictest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Connections {
    /// Plaintext or TLS.
    #[default]
    Any,
    /// TLS.
    Tls,
    /// TLS with a client certificate.
    Certificate,
}

impl Policy {
    /// Returns whether administrative operations require a role. This is always the case if the policy denies
    /// access by default, because any client could otherwise read all data by downloading a snapshot.
    pub fn requires_roles(self) -> bool {
        self.has_admin_roles || self.denies_by_default
    }

    /// Returns the policy's settings as key-value pairs, such as `("default_access", "deny")`.
    pub fn entries(self) -> [(&'static str, &'static str); 3] {
        let connections = match self.connections {
            Connections::Any => "any",
            Connections::Tls => "tls",
            Connections::Certificate => "certificate",
        };
        [
            ("admin_access", if self.has_admin_roles { "roles" } else { "anyone" }),
            ("default_access", if self.denies_by_default { "deny" } else { "allow" }),
            ("connections", connections),
        ]
    }

    /// Changes the policy setting named `key`, such as `default_access`, to `value`.
    ///
    /// # Errors
    /// Returns `BadArguments` if the key or the value is unknown.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), Error> {
        match (key, value) {
            ("admin_access", "anyone" | "roles") => self.has_admin_roles = value == "roles",
            ("default_access", "allow" | "deny") => self.denies_by_default = value == "deny",
            ("connections", "any") => self.connections = Connections::Any,
            ("connections", "tls") => self.connections = Connections::Tls,
            ("connections", "certificate") => self.connections = Connections::Certificate,
            _ => {
                let detail = format!(
                    "invalid policy setting {:?} = {:?}: use admin_access = anyone|roles, default_access = allow|deny \
                     or connections = any|tls|certificate",
                    crate::tree::path::excerpt(key),
                    crate::tree::path::excerpt(value)
                );
                return Err(Error::bad_arguments(detail));
            }
        }
        Ok(())
    }

    /// Parses the data of the policy's node.
    ///
    /// # Errors
    /// `BadArguments` for the first invalid line.
    pub fn decode(data: &[u8]) -> Result<Policy, Error> {
        let mut policy = Policy::default();
        for line in String::from_utf8_lossy(data).lines().filter(|line| !line.trim().is_empty()) {
            let (key, value) = line.split_once('=').unwrap_or((line, ""));
            policy.set(key.trim(), value.trim())?;
        }
        Ok(policy)
    }

    /// Like [`Policy::decode`], but returns a deny-by-default policy if the data is invalid, so that a
    /// corrupt policy fails closed.
    pub(crate) fn decode_stored(data: &[u8]) -> Policy {
        Policy::decode(data).unwrap_or(Policy { denies_by_default: true, ..Policy::default() })
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries().iter().try_for_each(|(key, value)| writeln!(f, "{key}={value}"))
    }
}
