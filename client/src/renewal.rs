//! Replaces a session's tokens with their successors, so that a later connection does not present expired ones.

use quorate_core::access::accounts::TOKEN;
use quorate_core::access::acl::Identity;

use crate::credential::Credential;

/// What a session knows about its tokens.
#[derive(Debug, Default)]
pub(crate) struct Renewal {
    /// The tokens that the files held when they were last read.
    seen: Vec<Credential>,
    /// The identity that each token has established.
    owners: Vec<(Credential, Identity)>,
    has_asked_for_owners: bool,
}

impl Renewal {
    /// Returns the tokens that have appeared in the files of `current`. Each is returned once, because a member
    /// closes the connection when it rejects one. Its predecessor comes first, if that one's owner is not known yet.
    pub fn new_in_files(&mut self, current: &[Credential]) -> Vec<Credential> {
        let in_files = current.iter().filter(|own| own.is_renewable() && own.scheme() == TOKEN);
        let before = std::mem::replace(&mut self.seen, in_files.map(Credential::reloaded).collect());
        let mut tokens = Vec::new();
        for new in self.seen.iter().filter(|token| !before.contains(token) && !current.contains(token)) {
            let old = current.iter().find(|own| own.has_file_of(new) && self.owner_of(own).is_none());
            tokens.extend(old.into_iter().chain([new]).cloned());
        }
        tokens
    }

    /// Returns the tokens to present again before `added`. Only the responses show which of them it replaces.
    pub fn without_owner(&mut self, current: &[Credential], added: &Credential) -> Vec<Credential> {
        if !is_plain_token(added) || std::mem::replace(&mut self.has_asked_for_owners, true) {
            return Vec::new();
        }
        current.iter().filter(|own| is_plain_token(own)).cloned().collect()
    }

    /// Adds a credential that a member has accepted as `owner`, and removes its predecessor.
    pub fn adopt(&mut self, current: &mut Vec<Credential>, accepted: Credential, owner: Option<&Identity>) {
        // A file's token for another identity may lack the rights to the session's locks. It takes over only once a
        // member rejects the current one.
        let is_of_other_owner =
            |own: &Credential| own.has_file_of(&accepted) && *own != accepted && self.owner_of(own) != owner;
        if accepted.is_renewable() && current.iter().any(is_of_other_owner) {
            return;
        }
        if let Some(owner) = owner.filter(|_| accepted.scheme() == TOKEN) {
            current.retain(|own| !(own.has_file_of(&accepted) && self.owner_of(own) == Some(owner)));
            self.owners.retain(|(token, _)| current.contains(token));
            self.owners.push((accepted.clone(), owner.clone()));
        }
        if !current.contains(&accepted) {
            current.push(accepted);
        }
    }

    fn owner_of(&self, token: &Credential) -> Option<&Identity> {
        self.owners.iter().find(|(known, _)| known == token).map(|(_, owner)| owner)
    }
}

fn is_plain_token(credential: &Credential) -> bool {
    credential.scheme() == TOKEN && !credential.is_renewable()
}
