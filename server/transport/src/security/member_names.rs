//! Verifies that a certificate belongs to a member of this cluster.
//!
//! The CA's signature is not enough, because the CA may also sign client certificates. By default a member's
//! certificate must contain `spiffe://TRUST-DOMAIN/quorate/CLUSTER/member/ID`. `tls_peer_names` configures
//! other names.

use rustls::Error;
use rustls::pki_types::CertificateDer;

use super::names::Names;

/// The name patterns that identify members' certificates. `*` matches within one segment: between slashes in
/// a URI, or between dots in a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberNames(Vec<String>);

impl MemberNames {
    /// Returns the default pattern for the members of cluster `name`.
    pub fn of_cluster(name: &str) -> MemberNames {
        MemberNames(vec![format!("spiffe://*/quorate/{name}/member/*")])
    }

    /// Returns a `MemberNames` that accepts any name in a certificate. Use it only with a CA that signs only
    /// members' certificates.
    pub fn any() -> MemberNames {
        MemberNames(Vec::new())
    }

    /// Parses a comma-separated list of patterns.
    ///
    /// # Errors
    /// A pattern is empty or consists only of wildcards.
    pub fn parse(text: &str) -> Result<MemberNames, String> {
        let patterns: Vec<String> = text.split(',').map(|part| part.trim().to_owned()).collect();
        match patterns.iter().find(|pattern| pattern.trim_matches(['*', '.', '/']).is_empty()) {
            Some(pattern) => Err(format!(
                "{pattern:?} would accept any certificate; use a pattern that matches only members, such as *.quorate.svc or spiffe://example.org/quorate/*"
            )),
            None => Ok(MemberNames(patterns)),
        }
    }

    /// Rejects a certificate whose names match no pattern.
    pub(super) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let names = Names::of(certificate).unwrap_or_default();
        let is_known = |name: &String, between| self.0.iter().any(|pattern| matches(pattern, name, between));
        let uris = names.uris.iter().any(|uri| is_known(uri, '/'));
        let hosts = names.hosts.iter().any(|host| !host.contains('*') && is_known(host, '.'));
        let addresses = names.addresses.iter().any(|address| self.0.contains(&address.to_string()));
        if self.0.is_empty() || uris || hosts || addresses {
            return Ok(());
        }
        let shown = [&names.uris[..], &names.hosts].concat().join(", ");
        Err(Error::General(format!(
            "the certificate does not belong to a member of this cluster: it names {:?}, but members must match {}",
            if shown.is_empty() { "(none)" } else { &shown },
            self.0.join(", ")
        )))
    }
}

/// Matches `name` against `pattern`, segment by segment.
fn matches(pattern: &str, name: &str, between: char) -> bool {
    let (mut patterns, mut parts) = (pattern.split(between), name.split(between));
    loop {
        match (patterns.next(), parts.next()) {
            (None, None) => return true,
            (Some(pattern), Some(part)) if part_matches(pattern, part) => {}
            _ => return false,
        }
    }
}

fn part_matches(pattern: &str, part: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern.eq_ignore_ascii_case(part),
        Some((first, last)) => {
            part.len() > first.len() + last.len() && part.starts_with(first) && part.ends_with(last)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_within_one_segment() {
        let own = MemberNames::of_cluster("prod").0.remove(0);
        for (pattern, name, between, expected) in [
            (own.as_str(), "spiffe://example.org/quorate/prod/member/1", '/', true),
            (&own, "spiffe://example.org/quorate/staging/member/1", '/', false),
            (&own, "spiffe://example.org/quorate/prod/member/1/x", '/', false),
            (&own, "spiffe://example.org/quorate/prod/member/", '/', false),
            (&own, "spiffe://example.org/x/quorate/prod/member/1", '/', false),
            ("*.quorate.svc", "a.quorate.svc", '.', true),
            ("*.quorate.svc", "a.b.quorate.svc", '.', false),
            ("quorate-*.example.org", "quorate-2.Example.org", '.', true),
            ("quorate-*.example.org", "quorate-.example.org", '.', false),
        ] {
            assert_eq!(matches(pattern, name, between), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn pattern_that_matches_everything_is_rejected() {
        for text in ["*", "", "a,*", "*.*"] {
            MemberNames::parse(text).expect_err(text);
        }
        MemberNames::parse("*.quorate.svc, quorate-0").expect("both patterns are valid");
    }
}
