//! User accounts and bearer tokens, each of which is stored in a znode:
//!
//! ```text
//!   /quorate/roles/.access/users/NAME    the password's Argon2id hash, as a PHC string
//!   /quorate/roles/.access/tokens/ID     NAME EXPIRY_MS SHA256_OF_THE_TOKEN
//! ```
//!
//! A caller that presents a password or token gets two identities:
//! - `user:NAME` or `token:NAME` is the identity that ACLs and roles refer to.
//! - An identity with the scheme [`CREDENTIAL`] records the znode of the password or token, and the zxid of
//!   that znode's last change. The server uses it to check that the password or token is [still
//!   valid](crate::state::State::check_credentials).

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};

use crate::access::acl::Identity;
use crate::error::Error;
use crate::id::{Timestamp, Zxid};

/// The scheme of user accounts.
pub const USER: &str = "user";
/// The scheme of bearer tokens.
pub const TOKEN: &str = "token";
/// The authentication scheme of an internal identity, which records the stored password or token that a
/// caller presented. The server uses this identity to detect a later password change or token revocation.
/// ACLs cannot use this scheme.
pub const CREDENTIAL: &str = "credential";
/// The path of the znode that has one child per user account.
pub const USERS: &str = "/quorate/roles/.access/users";
/// The path of the znode that has one child per bearer token.
pub const TOKENS: &str = "/quorate/roles/.access/tokens";
/// The prefix of every bearer token that Quorate issues. The server ignores other bearer tokens, except
/// for [JWTs](super::jwt), because they may be meant for a proxy in front of the server.
pub const TOKEN_PREFIX: &str = "qt_";
/// The maximum length of a user's or token's name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Checks that `name` is a valid name for a user or token.
///
/// # Errors
/// Returns `BadArguments` if the name is invalid. The message states the naming rule.
pub fn check_name(name: &str) -> Result<(), Error> {
    if name.starts_with(TOKEN_PREFIX) {
        let detail =
            format!("name: must not start with {TOKEN_PREFIX}; give the token's name, not the token");
        return Err(Error::bad_arguments(detail));
    }
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|other| other.is_ascii_alphanumeric() || "._@-".contains(other));
    if is_valid {
        return Ok(());
    }
    let detail = format!(
        "name: must start with a letter or digit, and consist of at most {NAME_BYTES_MAX} letters, digits, '.', '_', '@' and '-'"
    );
    Err(Error::bad_arguments(detail))
}

/// A user account.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    pub(crate) name: String,
    /// The password's hash, as a PHC string.
    pub hash: String,
    pub(crate) changed: Zxid,
}

impl User {
    /// Returns the identities of a caller that knows the user's password.
    pub fn identities(&self) -> Vec<Identity> {
        identities(USER, &self.name, &format!("users/{}", self.name), self.changed)
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "User({})", self.name)
    }
}

/// The stored record of a bearer token. It holds only a SHA-256 hash of the token, which is sufficient
/// because tokens are random and cannot be guessed like passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The token's name. A caller that presents the token gets the identity `token:NAME`. Several tokens may
    /// have the same name.
    pub name: String,
    /// When the token expires.
    pub expiry: Timestamp,
    hash: String,
}

impl Token {
    /// Creates a bearer token from the random values `id` and `secret`. Returns `id` in hexadecimal, the
    /// token string to give to the client, and the record to store.
    pub fn issue(name: &str, expiry: Timestamp, id: u64, secret: [u8; 16]) -> (String, String, Token) {
        let id = format!("{id:016x}");
        let text = format!("{TOKEN_PREFIX}{id}_{:032x}", u128::from_be_bytes(secret));
        let hash = BASE64_STANDARD.encode(fingerprint(&[text.as_bytes()]));
        (id, text, Token { name: name.into(), expiry, hash })
    }

    /// Parses the data of a token's node.
    pub fn decode(data: &[u8]) -> Option<Token> {
        let mut fields = str::from_utf8(data).ok()?.split(' ');
        let (name, expiry, hash) = (fields.next()?, fields.next()?.parse().ok()?, fields.next()?);
        check_name(name).ok()?;
        Some(Token { name: name.into(), expiry: Timestamp(expiry), hash: hash.into() })
    }

    /// Returns the data of the token's node.
    pub fn encode(&self) -> String {
        format!("{} {} {}", self.name, self.expiry.0, self.hash)
    }

    /// Returns the id within a token's text, or `None` if the text is not a token.
    pub fn id_in(text: &[u8]) -> Option<&str> {
        let (id, secret) = str::from_utf8(text).ok()?.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
        let is_hex =
            |part: &str, length| part.len() == length && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_hex(id, 16) && is_hex(secret, 32)).then_some(id)
    }

    /// Returns whether `text` is this token.
    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        // The comparison is of hashes, so its duration reveals nothing about the token.
        self.hash == BASE64_STANDARD.encode(fingerprint(&[text]))
    }
}

/// Returns whether some of these identities come from a password or token, and can therefore be revoked.
pub fn are_revocable(identities: &[Identity]) -> bool {
    identities.iter().any(|identity| identity.scheme == CREDENTIAL)
}

/// Returns the SHA-256 hash of the concatenation of `parts`.
pub fn fingerprint(parts: &[&[u8]]) -> [u8; 32] {
    parts.iter().fold(Sha256::new(), |hasher, part| hasher.chain_update(part)).finalize().into()
}

pub(crate) fn identities(scheme: &str, name: &str, node: &str, changed: Zxid) -> Vec<Identity> {
    vec![
        Identity { scheme: scheme.into(), id: name.into() },
        Identity { scheme: CREDENTIAL.into(), id: format!("{node}@{}", changed.0) },
    ]
}
