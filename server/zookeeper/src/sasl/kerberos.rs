//! The server's side of the GSSAPI mechanism (RFC 4752), through the system's Kerberos library.
//!
//! The library reads the keytab that the environment variable `KRB5_KTNAME` names. Its calls read files, so
//! they must run on a blocking thread.

use libgssapi::context::{SecurityContext, ServerCtx};
use libgssapi::credential::{Cred, CredUsage};
use libgssapi::name::Name;
use libgssapi::oid::{GSS_MECH_KRB5, GSS_NT_KRB5_PRINCIPAL, OidSet};

use super::{Kerberos, Step};

/// The flag for "no security layer" in RFC 4752's negotiation. The server offers no other option.
const NO_SECURITY_LAYER: u8 = 1;

/// The server's state in one client's GSSAPI exchange.
#[derive(Debug)]
pub(crate) struct Acceptor {
    context: ServerCtx,
    /// Whether the server has sent its offer of security layers. If so, the client's next token is its
    /// choice, which ends the exchange.
    has_offered: bool,
}

impl Acceptor {
    /// Loads the service's keys. They are loaded for each exchange, so a new keytab needs no restart.
    pub fn new(settings: &Kerberos) -> Result<Acceptor, String> {
        let acquire = || {
            let principal = settings.principal.as_ref();
            let name =
                principal.map(|name| Name::new(name.as_bytes(), Some(GSS_NT_KRB5_PRINCIPAL))).transpose()?;
            Cred::acquire(name.as_ref(), None, CredUsage::Accept, Some(&OidSet::singleton(GSS_MECH_KRB5)?))
        };
        let keys =
            acquire().map_err(|error| format!("cannot load the service's keys from the keytab: {error}"))?;
        Ok(Acceptor { context: ServerCtx::new(Some(keys)), has_offered: false })
    }

    /// Processes the client's next token.
    pub(super) fn step(&mut self, settings: &Kerberos, token: &[u8]) -> Result<Step, String> {
        let failed = |error: libgssapi::error::Error| format!("Kerberos: {error}");
        let continue_with = |token: &[u8]| Ok(Step { token: Some(token.to_vec().into()), name: None });
        if !self.context.is_complete() {
            let output = self.context.step(token, None).map_err(failed)?;
            // After the last token of the context, the client responds with an empty one.
            if output.is_some() || !self.context.is_complete() {
                return continue_with(output.as_deref().unwrap_or_default());
            }
        }
        if !std::mem::replace(&mut self.has_offered, true) {
            return continue_with(&self.context.wrap(false, &[NO_SECURITY_LAYER, 0, 0, 0]).map_err(failed)?);
        }
        // The choice may be followed by an authorization id. As in ZooKeeper, that does not change the identity.
        if self.context.unwrap(token).map_err(failed)?.first() != Some(&NO_SECURITY_LAYER) {
            return Err(
                "the client requires a SASL security layer, which is not supported; use TLS instead".into()
            );
        }
        let text = |name: Result<Name, _>| {
            let bytes = name.and_then(|name| name.display_name()).map_err(failed)?;
            String::from_utf8(bytes.to_vec()).map_err(|_| "a Kerberos principal is not UTF-8".to_owned())
        };
        let name = shorten(settings, &text(self.context.source_name())?, &text(self.context.target_name())?);
        // The Java client waits for a last response whose token is null.
        Ok(Step { token: None, name: Some(name) })
    }
}

/// Returns the identity for the Kerberos principal `client`. Removes the principal's host or realm if the
/// settings say so.
///
/// A principal is shortened only if it is in the same realm as the server's principal, `service`. Otherwise a
/// user from another realm could get the identity of a local user with the same name.
fn shorten(settings: &Kerberos, client: &str, service: &str) -> String {
    let own_realm = service.rsplit_once('@').map(|(_, realm)| realm);
    let parts =
        client.rsplit_once('@').filter(|(name, realm)| Some(*realm) == own_realm && !name.contains('\\'));
    let Some((name, realm)) = parts else { return client.to_owned() };
    let name = name.split_once('/').filter(|_| settings.removes_host).map_or(name, |(user, _)| user);
    if settings.removes_realm { name.to_owned() } else { format!("{name}@{realm}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_principals_of_the_own_realm_are_shortened() {
        for (removes_host, removes_realm, client, expected) in [
            (false, false, "app/h@OWN", "app/h@OWN"),
            (true, false, "app/h@OWN", "app@OWN"),
            (false, true, "app/h@OWN", "app/h"),
            (true, true, "app/h@OWN", "app"),
            (true, true, "app/h@OTHER", "app/h@OTHER"),
            (true, true, "app\\/h@OWN", "app\\/h@OWN"),
        ] {
            let settings = Kerberos { removes_host, removes_realm, ..Kerberos::default() };
            assert_eq!(shorten(&settings, client, "zookeeper/z@OWN"), expected);
        }
    }
}
