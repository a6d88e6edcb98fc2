//! Splits a `HOST:PORT` address.

/// The two parts of an address, as they were written. The last colon separates them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostPort<'a> {
    /// The host, with the brackets of an IPv6 address.
    pub host: &'a str,
    /// The port, which need not be a number.
    pub port: &'a str,
}

impl<'a> HostPort<'a> {
    /// Splits an address, or returns `None` if it has no colon.
    pub fn split(address: &'a str) -> Option<HostPort<'a>> {
        address.rsplit_once(':').map(|(host, port)| HostPort { host, port })
    }

    /// Splits an address, or returns `None` unless it ends in a port number.
    pub fn parse(address: &'a str) -> Option<HostPort<'a>> {
        HostPort::split(address).filter(|address| address.port_number().is_some())
    }

    /// Splits `HOST[:PORT]`. A missing port is empty.
    pub fn with_optional_port(address: &'a str) -> HostPort<'a> {
        HostPort::split(address)
            .filter(|_| !address.ends_with(']'))
            .unwrap_or(HostPort { host: address, port: "" })
    }

    /// Splits `[HOST:]PORT`. A missing host is empty.
    pub fn with_optional_host(address: &'a str) -> HostPort<'a> {
        HostPort::split(address).unwrap_or(HostPort { host: "", port: address })
    }

    /// Returns the host without the brackets of an IPv6 address.
    pub fn bare_host(self) -> &'a str {
        self.host.trim_matches(['[', ']'])
    }

    /// Returns whether the host has the form of a name, of an IPv4 address, or of an IPv6 address in brackets.
    pub fn has_valid_host(self) -> bool {
        let inner = self.host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let is_foreign = |c: char| c.is_whitespace() || "=/@[]".contains(c) || c == ':' && inner.is_none();
        let host = inner.unwrap_or(self.host);
        !host.is_empty() && !host.contains(is_foreign)
    }

    /// Returns the port if it is a number from 0 to 65535.
    pub fn port_number(self) -> Option<u16> {
        self.port.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_host_needs_its_brackets() {
        let is_valid = |text| HostPort::parse(text).is_some_and(HostPort::has_valid_host);
        assert!(["a.b.:1", "10.0.0.1:1", "[::1]:1", "[fe80::1%eth0]:1"].into_iter().all(is_valid));
        assert!(
            !["::1:1", "[::1:1", "[]:1", ":1", "a b:1", "u:p@a:1", "http://a:1"].into_iter().any(is_valid)
        );
    }

    #[test]
    fn the_colons_of_an_ipv6_address_do_not_start_a_port() {
        for (text, host, port) in [
            ("a:1", "a", Some(1)),
            ("a", "a", None),
            ("a:65536", "a", None),
            ("[::1]:2", "::1", Some(2)),
            ("[::1]", "::1", None),
        ] {
            let address = HostPort::with_optional_port(text);
            assert_eq!((address.bare_host(), address.port_number()), (host, port), "{text}");
            assert_eq!(HostPort::parse(text).is_some(), port.is_some(), "{text}");
        }
    }
}
