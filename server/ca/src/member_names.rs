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
        if self.accepts(names) {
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

    fn accepts(&self, names: &Names) -> bool {
        // The CA signs only members' certificates.
        if self.patterns.is_empty() {
            return true;
        }
        let has_uri = names.uris.iter().any(|uri| self.any_pattern_matches(uri, '/'));
        let has_host = names.hosts.iter().any(|host| self.accepts_host(host));
        // An address is never matched by a wildcard, which is meant for host names.
        let has_address =
            names.addresses.iter().any(|address| is_listed(&self.patterns, &address.to_string()));
        let has_common_name =
            names.sole_common_name.as_ref().is_some_and(|name| is_listed(&self.common_names, name));
        has_uri || has_host || has_address || has_common_name
    }

    fn accepts_host(&self, host: &str) -> bool {
        // Other services may share a wildcard certificate, so the operator must have named that very wildcard.
        if host.contains('*') {
            return is_listed(&self.patterns, host);
        }
        self.any_pattern_matches(host, '.')
    }

    fn any_pattern_matches(&self, name: &str, separator: char) -> bool {
        self.patterns.iter().any(|pattern| matches(pattern, name, separator))
    }
}

fn is_listed(list: &[String], name: &str) -> bool {
    list.iter().any(|listed| listed.eq_ignore_ascii_case(name))
}

/// Distinguishes a URI from a host name, and from a host name with a port, which is a mistake.
fn is_uri(pattern: &str) -> bool {
    let Some((head, tail)) = pattern.rsplit_once(':') else { return false };
    let ends_like_a_port = tail.parse::<u16>().is_ok();
    // A URI's path and a URN can end in a number too.
    !ends_like_a_port || head.contains('/') || head.starts_with("urn:")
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
    let is_uri = is_uri(pattern);
    // An identity that was copied from an ACL repeats its scheme.
    let (pattern, separator) = match pattern.strip_prefix("spiffe:").filter(|id| id.starts_with("spiffe:")) {
        Some(id) => (id, '/'),
        None if is_uri => (pattern, '/'),
        None => (pattern.trim_end_matches('.'), '.'),
    };
    let is_allowed = |letter: char| {
        letter.is_ascii_alphanumeric() || "-_.*".contains(letter) || is_uri && letter.is_ascii_graphic()
    };
    // Members are recognised by their alternative names, not by their subject.
    let is_subject = pattern.starts_with("x509:");
    let has_repeated_wildcard = pattern.split(separator).any(|segment| segment.matches('*').count() > 1);
    if is_subject || has_repeated_wildcard || !pattern.chars().all(is_allowed) {
        return Err(format!(
            "{text:?} matches no certificate; give a DNS name or an IP address without a port, or a URI, with at most one * in each segment"
        ));
    }
    Ok(pattern.into())
}

/// Matches `name` against `pattern`, segment by segment.
fn matches(pattern: &str, name: &str, separator: char) -> bool {
    pattern.split(separator).count() == name.split(separator).count()
        && pattern
            .split(separator)
            .zip(name.split(separator))
            .all(|(pattern, part)| part_matches(pattern, part))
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
        for (pattern, name, separator, expected) in [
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
            assert_eq!(matches(pattern, name, separator), expected, "{pattern} {name}");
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
