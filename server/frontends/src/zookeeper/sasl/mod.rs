//! SASL as ZooKeeper uses it: after the session is open, client and server exchange tokens in requests with
//! opcode 102. The mechanism is not negotiated, and no security layer is used afterwards.
//!
//! - [`jaas`] reads the server's JAAS file;
//! - `digest_md5` authenticates the users in that file.

mod digest_md5;
pub mod jaas;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use quorate_runtime::environment::Environment;

/// The maximum size of a client's token, in bytes. Kerberos tickets with many groups come close to it.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The configured mechanisms. Cheap to clone.
#[derive(Clone, Default)]
pub struct Mechanisms {
    /// The password of each DIGEST-MD5 user.
    passwords: Arc<BTreeMap<String, String>>,
}

impl Mechanisms {
    /// Configures the mechanisms from the login modules of a JAAS file's `Server` section.
    ///
    /// # Errors
    /// A module is not supported, or defines no user.
    pub fn of(modules: &[jaas::LoginModule]) -> Result<Mechanisms, String> {
        let mut passwords = BTreeMap::new();
        for module in modules {
            // ZooKeeper takes users from any module, and some guides name Kafka's PlainLoginModule here.
            let user = |(key, password): (&String, &String)| {
                Some((key.strip_prefix("user_")?.to_owned(), password.clone()))
            };
            let users: Vec<(String, String)> = module.options.iter().filter_map(user).collect();
            if module.class.ends_with(".Krb5LoginModule") {
                return Err("Kerberos is not supported; use DigestLoginModule or client certificates".into());
            }
            if users.is_empty() {
                return Err(format!("{} has no option of the form user_NAME=\"PASSWORD\"", module.class));
            }
            passwords.extend(users);
        }
        Ok(Mechanisms { passwords: Arc::new(passwords) })
    }

    /// Returns whether no mechanism is configured.
    pub fn is_empty(&self) -> bool {
        self.passwords.is_empty()
    }
}

impl fmt::Debug for Mechanisms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mechanisms").field("users", &self.passwords.keys()).finish_non_exhaustive()
    }
}

/// The state of one connection's exchange. A connection gets one attempt.
#[derive(Clone, Debug, Default)]
pub(super) enum Exchange {
    #[default]
    New,
    /// The DIGEST-MD5 challenge with this nonce has been sent.
    Challenged(String),
    Finished,
}

/// The result of one step of an exchange.
#[derive(Debug)]
pub(super) struct Step {
    /// The token for the client.
    pub token: Option<Bytes>,
    /// The client's name, once it has authenticated.
    pub name: Option<String>,
}

impl Exchange {
    /// Processes the client's next token.
    ///
    /// # Errors
    /// Why authentication has failed. The text is for the log, and must not be sent to the client.
    pub fn step(
        &mut self,
        mechanisms: &Mechanisms,
        environment: &Environment,
        token: &[u8],
    ) -> Result<Step, String> {
        match std::mem::replace(self, Exchange::Finished) {
            _ if token.len() > TOKEN_BYTES_MAX => {
                Err(format!("the token has more than {TOKEN_BYTES_MAX} bytes"))
            }
            // This is how ZooKeeper responds without SASL. Its clients then report a failed authentication.
            Exchange::New if mechanisms.is_empty() => Ok(Step { token: None, name: None }),
            Exchange::New if token.is_empty() => {
                let nonce = format!("{:032x}", u128::from_be_bytes(environment.entropy()));
                let token = Some(digest_md5::challenge(&nonce).into());
                *self = Exchange::Challenged(nonce);
                Ok(Step { token, name: None })
            }
            Exchange::New => Err("the client uses another mechanism than DIGEST-MD5".into()),
            Exchange::Challenged(nonce) => {
                let (name, proof) =
                    digest_md5::verify(token, &nonce, digest_md5::URI, &mechanisms.passwords)?;
                Ok(Step { token: Some(proof.into()), name: Some(name) })
            }
            Exchange::Finished => Err("the exchange has already ended".into()),
        }
    }
}
