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

    /// Returns the port if it is a number from 0 to 65535.
    pub fn port_number(self) -> Option<u16> {
        self.port.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
