//! Parses a ZooKeeper connect string: "HOST:PORT,HOST:PORT/CHROOT".

use quorate_core::text::HostPort;

use super::error::Error;

/// ZooKeeper's default client port.
const PORT: u16 = 2181;

/// A parsed connect string.
#[derive(Debug, PartialEq, Eq)]
pub struct ConnectString {
    /// Hosts and ports.
    pub servers: Vec<(String, u16)>,
    /// The chroot path, or empty if there is none.
    pub root: String,
}

impl ConnectString {
    /// Parses a connect string. Servers with the `tcp+tls://` scheme are skipped unless `with_tls` is set.
    pub fn parse(text: &str, with_tls: bool) -> Result<ConnectString, Error> {
        if text.is_empty() {
            return Err(Error::BadArguments("the ZooKeeper connect string is empty"));
        }
        let last = text.rfind(',').map_or(0, |comma| comma + 1);
        let host_at = last + text[last..].find("://").map_or(0, |scheme| scheme + 3);
        let (hosts, root) = match text[host_at..].find('/') {
            Some(slash) => text.split_at(host_at + slash),
            None => (text, ""),
        };
        let root = if root == "/" { "" } else { root };
        if root.ends_with('/') {
            return Err(Error::BadArguments("the chroot path must not end with '/'"));
        }
        if !root.is_empty() && quorate_core::tree::path::validate(root).is_err() {
            return Err(Error::BadArguments("the connect string has an invalid chroot path"));
        }
        let mut servers = Vec::new();
        for server in hosts.split(',') {
            let address = match server.strip_prefix("tcp+tls://") {
                Some(_) if !with_tls => continue,
                Some(address) => address,
                None => server.strip_prefix("tcp://").unwrap_or(server),
            };
            let invalid =
                Error::BadArguments("the connect string has an invalid address; expected HOST:PORT");
            servers.push(parse_server(address).ok_or(invalid)?);
        }
        Ok(ConnectString { servers, root: root.to_owned() })
    }
}

/// Parses "host", "host:port", `[v6]` or `[v6]:port`.
fn parse_server(text: &str) -> Option<(String, u16)> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, rest) = rest.rsplit_once(']')?;
            (host, if rest.is_empty() { "" } else { rest.strip_prefix(':')? })
        }
        None => HostPort::split(text).map_or((text, ""), |address| (address.host, address.port)),
    };
    let port = if port.is_empty() { PORT } else { port.parse().ok().filter(|port| *port != 0)? };
    (!host.is_empty() && !host.contains('/')).then(|| (host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_zookeepers_clients_read_them() {
        let known = |servers: &[(&str, u16)], root: &str| {
            let servers = servers.iter().map(|(host, port)| ((*host).to_owned(), *port)).collect();
            Ok(ConnectString { servers, root: root.into() })
        };
        assert_eq!(ConnectString::parse("a", false), known(&[("a", 2181)], ""));
        assert_eq!(ConnectString::parse("a,b:2222/", false), known(&[("a", 2181), ("b", 2222)], ""));
        assert_eq!(ConnectString::parse("a:1,tcp://b:2/c/d", false), known(&[("a", 1), ("b", 2)], "/c/d"));
        assert_eq!(ConnectString::parse("[::1]:5,[::2]", false), known(&[("::1", 5), ("::2", 2181)], ""));
        assert_eq!(ConnectString::parse("tcp+tls://a,b", false), known(&[("b", 2181)], ""));
        assert_eq!(ConnectString::parse("tcp+tls://a,b", true), known(&[("a", 2181), ("b", 2181)], ""));
        for wrong in ["", "a,", ",a", ":1", "a:x", "a:0", "a:70000", "[a", "[]:1", "a/b/", "a/b,c"] {
            assert!(ConnectString::parse(wrong, false).is_err(), "{wrong}");
        }
    }
}
