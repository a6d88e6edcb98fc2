//! SASL as ZooKeeper uses it: after the session is open, client and server exchange tokens in requests with
//! opcode 102. The mechanism is not negotiated, and no security layer is used afterwards.
//!
//! - [`jaas`] reads the server's JAAS file;
//! - [`digest_md5`] authenticates the users in that file;
//! - `kerberos` authenticates Kerberos principals, in a build with the feature `kerberos`.

pub mod jaas;
#[cfg(feature = "kerberos")]
mod kerberos;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use quorate_proto::zookeeper::digest_md5;
use quorate_runtime::environment::Environment;

/// The maximum size of a client's token, in bytes. Kerberos tickets with many groups come close to it.
const TOKEN_BYTES_MAX: usize = 64 << 10;
const NO_KERBEROS: &str = "the client uses Kerberos, but the JAAS file has no Krb5LoginModule";

/// The configured mechanisms. Cheap to clone.
#[derive(Clone, Default)]
pub struct Mechanisms {
    /// The password of each DIGEST-MD5 user.
    passwords: Arc<BTreeMap<String, String>>,
    /// The settings of Kerberos, if it is configured.
    pub kerberos: Option<Kerberos>,
}

/// The settings of the GSSAPI mechanism.
#[derive(Clone, Debug, Default)]
pub struct Kerberos {
    /// The path of the keytab, or `None` for the system's default.
    pub keytab: Option<String>,
    /// The service's principal, or `None` for any principal in the keytab.
    pub principal: Option<String>,
    /// Whether the identity of `app/host@REALM` omits `/host`.
    pub removes_host: bool,
    /// Whether the identity of `app/host@REALM` omits `@REALM`.
    pub removes_realm: bool,
}

impl Mechanisms {
    /// Returns whether DIGEST-MD5 has a user of this name.
    pub fn has_user(&self, name: &str) -> bool {
        self.passwords.contains_key(name)
    }

    /// Configures the mechanisms from the login modules of a JAAS file's `Server` section.
    ///
    /// # Errors
    /// Fails if a Kerberos module is listed but this build lacks the `kerberos` feature, or if any other
    /// module defines no user.
    pub fn of(modules: &[jaas::LoginModule]) -> Result<Mechanisms, String> {
        let (mut passwords, mut kerberos) = (BTreeMap::new(), None);
        for module in modules {
            // ZooKeeper takes users from any module, and some guides name Kafka's PlainLoginModule here.
            let user = |(key, password): (&String, &String)| {
                Some((key.strip_prefix("user_")?.to_owned(), password.clone()))
            };
            let users: Vec<(String, String)> = module.options.iter().filter_map(user).collect();
            if module.class.ends_with(".Krb5LoginModule") {
                if !cfg!(feature = "kerberos") {
                    return Err(
                        "the JAAS file uses Kerberos, but quorated was built without the kerberos feature"
                            .into(),
                    );
                }
                let principal = module.options.get("principal").filter(|name| *name != "*").cloned();
                kerberos = Some(Kerberos {
                    keytab: module.options.get("keyTab").cloned(),
                    principal,
                    ..Kerberos::default()
                });
            } else if users.is_empty() {
                return Err(format!("{} has no option of the form user_NAME=\"PASSWORD\"", module.class));
            }
            passwords.extend(users);
        }
        Ok(Mechanisms { passwords: Arc::new(passwords), kerberos })
    }

    /// Returns whether no mechanism is configured.
    pub fn is_empty(&self) -> bool {
        self.passwords.is_empty() && self.kerberos.is_none()
    }

    /// Checks that the keytab has the service's keys, if Kerberos is configured.
    ///
    /// # Errors
    /// Fails with the Kerberos library's error message if the keys cannot be loaded.
    pub fn check_keytab(&self) -> Result<(), String> {
        #[cfg(feature = "kerberos")]
        self.kerberos.as_ref().map(kerberos::Acceptor::new).transpose()?;
        Ok(())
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
    /// A GSSAPI exchange is in progress.
    #[cfg(feature = "kerberos")]
    Kerberos(Arc<parking_lot::Mutex<kerberos::Acceptor>>),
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
    /// Returns the reason if authentication fails. The text is for the log, and must not be sent to the
    /// client.
    pub async fn step(
        &mut self,
        mechanisms: &Mechanisms,
        environment: &Environment,
        token: &[u8],
    ) -> Result<Step, String> {
        match std::mem::replace(self, Exchange::Finished) {
            _ if token.len() > TOKEN_BYTES_MAX => {
                Err(format!("the SASL token has more than {TOKEN_BYTES_MAX} bytes"))
            }
            // This is how ZooKeeper responds without SASL. Its clients then report a failed authentication.
            Exchange::New if mechanisms.is_empty() => Ok(Step { token: None, name: None }),
            Exchange::New if token.is_empty() => {
                let nonce = format!("{:032x}", u128::from_be_bytes(environment.entropy()));
                let token = Some(digest_md5::challenge(&nonce).into());
                *self = Exchange::Challenged(nonce);
                Ok(Step { token, name: None })
            }
            // Only DIGEST-MD5 starts with an empty token, so one port can serve both mechanisms.
            #[cfg(feature = "kerberos")]
            Exchange::New => self.step_kerberos(mechanisms, None, token).await,
            #[cfg(feature = "kerberos")]
            Exchange::Kerberos(acceptor) => self.step_kerberos(mechanisms, Some(acceptor), token).await,
            #[cfg(not(feature = "kerberos"))]
            Exchange::New => Err(NO_KERBEROS.into()),
            Exchange::Challenged(nonce) => {
                let (name, proof) =
                    digest_md5::verify(token, &nonce, digest_md5::URI, &mechanisms.passwords)?;
                Ok(Step { token: Some(proof.into()), name: Some(name) })
            }
            Exchange::Finished => {
                Err("received a SASL token after the SASL exchange has already ended".into())
            }
        }
    }

    #[cfg(feature = "kerberos")]
    async fn step_kerberos(
        &mut self,
        mechanisms: &Mechanisms,
        acceptor: Option<Arc<parking_lot::Mutex<kerberos::Acceptor>>>,
        token: &[u8],
    ) -> Result<Step, String> {
        let (settings, token) = (mechanisms.kerberos.clone().ok_or(NO_KERBEROS)?, token.to_vec());
        let stepping = tokio::task::spawn_blocking(move || {
            let acceptor = match acceptor {
                Some(acceptor) => acceptor,
                None => Arc::new(kerberos::Acceptor::new(&settings)?.into()),
            };
            let step = acceptor.lock().step(&settings, &token)?;
            Ok::<_, String>((acceptor, step))
        });
        let (acceptor, step) = stepping.await.map_err(|error| error.to_string())??;
        if step.name.is_none() {
            *self = Exchange::Kerberos(acceptor);
        }
        Ok(step)
    }
}
