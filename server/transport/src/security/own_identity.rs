//! This member's own certificates, and the offline checks that new ones must pass before it adopts them.

use quorate_ca::certificate::Usage;
use quorate_ca::key_pair::KeyPair;
use quorate_ca::rejection::Rejection;
use rustls::pki_types::UnixTime;

use super::certificates::Uses;
use super::files::{Contents, TlsError, TlsFiles, at};
use super::trust::Trust;

/// The certificates and keys from one version of the files.
#[derive(Clone, Debug)]
pub(super) struct OwnIdentity {
    pub contents: Contents,
    pub for_clients: KeyPair,
    pub for_peers: KeyPair,
    /// What to log when this identity is adopted.
    pub warnings: Vec<String>,
}

impl OwnIdentity {
    pub fn parse(files: &TlsFiles, contents: Contents) -> Result<OwnIdentity, TlsError> {
        let mut warnings = Vec::new();
        let for_clients = KeyPair::parse(files, &contents, &mut warnings)?;
        let for_peers = match files.for_peers() {
            peers if peers == *files => for_clients.clone(),
            peers => KeyPair::parse(&peers, &contents, &mut warnings)?,
        };
        Ok(OwnIdentity { contents, for_clients, for_peers, warnings })
    }

    /// Verifies the member certificate as a peer with the same settings would.
    pub fn check_as_peer(&self, uses: &Uses, trust: &Trust, now: UnixTime) -> Result<(), Rejection> {
        uses.members
            .as_ref()
            .map_or(Ok(()), |names| trust.verify_member(&self.for_peers.certified.cert, names, now))
    }

    /// Checks what every client checks, whichever CAs it trusts.
    pub fn check_as_client(&self, trust: &Trust, now: UnixTime) -> Result<(), Rejection> {
        let leaf = self.for_clients.leaf();
        leaf.check_leaf(Usage::Server)?;
        leaf.check_time(now)?;
        self.for_clients.chain.iter().try_for_each(|certificate| trust.revocations.check(certificate))
    }

    /// Checks that the clients that accept `active` would accept this identity. A member does not know their CAs
    /// or the names that they dial, so it takes both from `active`.
    pub fn check_succeeds(
        &self,
        active: &OwnIdentity,
        uses: &Uses,
        trust: &Trust,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        self.check_as_client(trust, now)?;
        let (old, new) = (&active.for_clients, &self.for_clients);
        new.chain.get(1).map_or(Ok(()), |issuer| issuer.check_time(now))?;
        let unless_intended = |reason: String| {
            Rejection::Invalid(format!("{reason} (if this is intended, restart the member)"))
        };
        if trust.verify_server(&old.certified.cert, now).is_ok() {
            trust
                .verify_server(&new.certified.cert, now)
                .map_err(|reason| unless_intended(reason.to_string()))?;
        }
        let hosts = match old.leaf().covers(&uses.client_host) {
            true => vec![uses.client_host.clone()],
            false => old.leaf().names.endpoints(),
        };
        // After a move, the old certificate names only the old host, and clients dial the advertised one.
        let is_dialable = hosts.iter().chain([&uses.client_host]).any(|host| new.leaf().covers(host));
        if uses.clients && !hosts.is_empty() && !is_dialable {
            return Err(unless_intended(format!("it is no longer valid for {}", hosts.join(", "))));
        }
        Ok(())
    }
}

pub(super) fn rejected_by_peers(files: &TlsFiles, rejection: &Rejection) -> TlsError {
    at(&files.for_peers().certificate, format!("other members would reject this certificate: {rejection}"))
}

pub(super) fn rejected_by_clients(files: &TlsFiles, rejection: &Rejection) -> TlsError {
    at(&files.certificate, format!("clients would reject this certificate: {rejection}"))
}
