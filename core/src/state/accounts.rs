//! Looks up and checks the stored [users and tokens](crate::access::accounts).

use super::State;
use crate::access::ROOT;
use crate::access::accounts::{CREDENTIAL, TOKEN, TOKENS, Token, USERS, User, check_name, identities};
use crate::access::acl::Identity;
use crate::access::jwt::Proof;
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::id::Timestamp;

impl State {
    /// Returns the user `name`, if there is one.
    pub fn find_user(&self, name: &str) -> Option<User> {
        check_name(name).ok()?;
        let (hash, changed) = self.system_node(&format!("{USERS}/{name}"))?;
        Some(User { name: name.into(), hash: String::from_utf8_lossy(hash).into_owned(), changed })
    }

    /// Returns the identities of a caller that presents the token `text` at the time `now`.
    ///
    /// # Errors
    /// [`ErrorKind::AuthFailed`] if the token is unknown, revoked or expired.
    pub fn authenticate_token(&self, text: &[u8], now: Timestamp) -> Result<Vec<Identity>, Error> {
        let rejected = |cause| {
            Error::new(ErrorKind::AuthFailed, "the token is invalid, revoked or expired").with_cause(cause)
        };
        let Some(id) = Token::id_in(text) else {
            return Err(rejected(ErrorCause::CredentialInvalid));
        };
        let Some((data, changed)) = self.system_node(&format!("{TOKENS}/{id}")) else {
            // An expired or revoked token leaves no record, so any well-formed token may have been one.
            return Err(rejected(match self.has_deleted_tokens() {
                true => ErrorCause::CredentialExpired,
                false => ErrorCause::CredentialInvalid,
            }));
        };
        match Token::decode(data).filter(|token| token.matches(text)) {
            None => Err(rejected(ErrorCause::CredentialInvalid)),
            Some(token) if now >= token.expiry => Err(rejected(ErrorCause::CredentialExpired)),
            Some(token) => Ok(identities(TOKEN, &token.name, &format!("tokens/{id}"), changed)),
        }
    }

    fn has_deleted_tokens(&self) -> bool {
        // `cversion` counts creations and deletions.
        let stat = self.tree.lookup(TOKENS).map(|slot| self.tree.stat(slot));
        stat.is_some_and(|stat| stat.cversion != stat.num_children)
    }

    /// Checks that the passwords and tokens behind these identities are still valid at the time `now`.
    ///
    /// # Errors
    /// [`ErrorKind::AuthFailed`] if a user was removed, a password has changed, or a token was revoked or has expired.
    pub fn check_credentials(&self, identities: &[Identity], now: Timestamp) -> Result<(), Error> {
        // The state knows nothing of a JWT, so the member checks that itself.
        let is_stored = |identity: &&Identity| identity.scheme == CREDENTIAL && Proof::of(identity).is_none();
        for Identity { id, .. } in identities.iter().filter(is_stored) {
            let (node, zxid) = id.rsplit_once('@').unwrap_or_default();
            let stored = self
                .system_node(&format!("{ROOT}/{node}"))
                .filter(|(_, changed)| zxid.parse() == Ok(changed.0));
            let problem = match (node.starts_with("tokens/"), stored) {
                (false, Some(_)) => continue,
                (true, Some((data, _))) if Token::decode(data).is_some_and(|token| now < token.expiry) => {
                    continue;
                }
                (true, _) => "the token was revoked or has expired",
                (false, None) => "the user was removed, or the user's password was changed",
            };
            return Err(Error::new(ErrorKind::AuthFailed, problem).with_cause(ErrorCause::CredentialExpired));
        }
        Ok(())
    }
}
