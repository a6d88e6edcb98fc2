//! Verifies that a certificate belongs to a member of this cluster.
//!
//! The CA's signature is not enough, because the CA may also sign client certificates. By default a member's
//! certificate must contain `spiffe://TRUST-DOMAIN/quorate/CLUSTER/member/ID`. `tls_peer_names` configures
//! other names.

use std::net::IpAddr;

use crate::names::Names;
use crate::rejection::Rejection;

/// The name patterns that identify members' certificates. `*` matches within one segment: between slashes in
/// a URI, or between dots in a host name. A certificate's own wildcard matches only the identical pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberNames {
    patterns: Vec<String>,
    common_names: Vec<String>,
}

impl MemberNames {
    /// Returns the default pattern for the members of cluster `name`.
    pub fn of_cluster(name: &str) -> MemberNames {
        MemberNames { patterns: vec![format!("spiffe://*/quorate/{name}/member/*")], ..MemberNames::any() }
    }

    /// Returns a `MemberNames` that accepts any name in a certificate. Use it only with a CA that signs only
    /// members' certificates.
    pub fn any() -> MemberNames {
        MemberNames { patterns: Vec::new(), common_names: Vec::new() }
    }

    /// Parses a comma-separated list of patterns.
    ///
    /// # Errors
    /// A pattern matches every name, or none.
    pub fn parse(text: &str) -> Result<MemberNames, String> {
        let patterns = text.split(',').map(|part| parse_pattern(part.trim())).collect::<Result<_, _>>()?;
        Ok(MemberNames { patterns, ..MemberNames::any() })
    }

    /// Also accepts a certificate without alternative names whose common name is one of `hosts`, as ZooKeeper
    /// does.
    pub fn or_common_names(self, hosts: Vec<String>) -> MemberNames {
        MemberNames { common_names: hosts, ..self }
    }

    /// Returns a pattern that a wildcard certificate can match, if there is one.
    pub fn wildcard(&self) -> Option<&str> {
        self.patterns.iter().map(String::as_str).find(|pattern| pattern.starts_with("*."))
    }

    /// Checks that a certificate with these names is a member's.
    ///
    /// # Errors
    /// No name matches.
    pub fn check(&self, names: &Names) -> Result<(), Rejection> {
        let is_known =
            |name: &String, between| self.patterns.iter().any(|pattern| matches(pattern, name, between));
        let is_in = |list: &[String], name: &str| list.iter().any(|listed| listed.eq_ignore_ascii_case(name));
        let is_member_host = |host: &String| {
            if host.contains('*') { is_in(&self.patterns, host) } else { is_known(host, '.') }
        };
        if self.patterns.is_empty()
            || names.uris.iter().any(|uri| is_known(uri, '/'))
            || names.hosts.iter().any(is_member_host)
            || names.addresses.iter().any(|address| is_in(&self.patterns, &address.to_string()))
            || names.sole_common_name.as_ref().is_some_and(|name| is_in(&self.common_names, name))
        {
            return Ok(());
        }
        let shown = [names.uris.clone(), names.endpoints()].concat().join(", ");
        let found = if shown.is_empty() {
            "has no subject alternative name".into()
        } else {
            format!("names {shown:?}")
        };
        let note = if shown.contains('*') {
            "; a wildcard counts only if tls_peer_names has the identical text"
        } else {
            ""
        };
        Err(Rejection::Invalid(format!(
            "the certificate does not belong to a member of this cluster: it {found}, but members must match {} (tls_peer_names){note}",
            self.patterns.join(", ")
        )))
    }
}

fn parse_pattern(text: &str) -> Result<String, String> {
    // openssl prints each name with its type.
    let pattern = ["DNS:", "URI:", "IP:", "IP Address:"]
        .iter()
        .find_map(|kind| text.strip_prefix(kind))
        .unwrap_or(text);
    if pattern.trim_matches(['*', '.', '/']).is_empty() {
        return Err(format!(
            "{pattern:?} would accept any certificate; use a pattern that matches only members, such as *.quorate.svc or spiffe://example.org/quorate/*"
        ));
    }
    // A certificate's IPv6 address has no zone.
    if let Some(Ok(address)) = pattern.trim_matches(['[', ']']).split('%').next().map(str::parse::<IpAddr>) {
        return Ok(address.to_string());
    }
    let is_uri = pattern.rsplit_once(':').is_some_and(|(head, tail)| {
        head.contains('/') || tail.parse::<u16>().is_err() || head.starts_with("urn:")
    });
    let (pattern, between) = match pattern.strip_prefix("spiffe:").filter(|id| id.starts_with("spiffe:")) {
        Some(id) => (id, '/'),
        None if is_uri => (pattern, '/'),
        None => (pattern.trim_end_matches('.'), '.'),
    };
    let is_allowed = |letter: char| {
        letter.is_ascii_alphanumeric() || "-_.*".contains(letter) || is_uri && letter.is_ascii_graphic()
    };
    if pattern.starts_with("x509:")
        || !pattern.chars().all(is_allowed)
        || pattern.split(between).any(|part| part.matches('*').count() > 1)
    {
        return Err(format!(
            "{text:?} matches no certificate; give a DNS name or an IP address without a port, or a URI, with at most one * in each segment"
        ));
    }
    Ok(pattern.into())
}

/// Matches `name` against `pattern`, segment by segment.
fn matches(pattern: &str, name: &str, between: char) -> bool {
    pattern.split(between).count() == name.split(between).count()
        && pattern.split(between).zip(name.split(between)).all(|(pattern, part)| part_matches(pattern, part))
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
        let own = MemberNames::of_cluster("prod").patterns.remove(0);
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
    fn pattern_that_matches_everything_or_nothing_is_rejected() {
        for text in
            ["*", "", "a,*", "*.*", "a:7401", "[::1]:7401", "CN=a", "x509:CN=a", "a b", "10.0.0.0/8", "**.a"]
        {
            MemberNames::parse(text).expect_err(text);
        }
        MemberNames::parse("*.quorate.svc, quorate-0").expect("both patterns are valid");
    }
}
