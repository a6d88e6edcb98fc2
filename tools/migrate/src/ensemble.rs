//! The servers of a ZooKeeper ensemble, and whether they are running.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Error;

/// A server that does not accept or refuse a connection within this time is unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The voting servers of an ensemble.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ensemble {
    pub voters: Vec<Voter>,
    /// Whether quorums are formed from weighted groups rather than by a majority.
    pub is_hierarchical: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    pub id: u64,
    pub host: String,
    /// The port on which the server accepts followers and observers while it is the leader.
    pub quorum_port: u16,
    /// The leader election port. It is open whenever the server is running.
    pub election_port: u16,
}

impl Ensemble {
    /// Parses the configuration that the leader at `leader` sent, with lines such as
    /// `server.1=zk1:2888:3888:participant;0.0.0.0:2181`. Returns `None` if it lists no voters.
    pub fn parse(text: &str, leader: IpAddr) -> Option<Ensemble> {
        let mut voters = Vec::new();
        for (id, value) in text.lines().filter_map(|line| line.strip_prefix("server.")?.split_once('=')) {
            let addresses = value.split(';').next()?;
            if addresses.ends_with(":observer") {
                continue;
            }
            let first = addresses.trim_end_matches(":participant").split('|').next()?;
            let mut parts = first.rsplitn(3, ':');
            let (election_port, quorum_port) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
            let mut host = parts.next()?.trim_matches(['[', ']']).to_owned();
            // In a container, a server often lists itself with the wildcard address.
            if host.parse().is_ok_and(|address: IpAddr| address.is_unspecified()) {
                host = leader.to_string();
            }
            voters.push(Voter { id: id.parse().ok()?, host, quorum_port, election_port });
        }
        let is_hierarchical = text.lines().any(|line| line.starts_with("group."));
        (!voters.is_empty()).then_some(Ensemble { voters, is_hierarchical })
    }

    /// Returns the smallest number N such that any N voters include at least one voter from every quorum.
    /// With hierarchical quorums, conservatively returns the number of all voters.
    pub fn blocking_count(&self) -> usize {
        if self.is_hierarchical { self.voters.len() } else { self.voters.len().div_ceil(2) }
    }

    /// Returns the id of the voter with this quorum address.
    pub fn id_at(&self, address: SocketAddr) -> Option<u64> {
        let is_at = |voter: &&Voter| {
            let resolved = (voter.host.as_str(), voter.quorum_port).to_socket_addrs();
            resolved.is_ok_and(|mut resolved| resolved.any(|candidate| candidate == address))
        };
        self.voters.iter().find(is_at).map(|voter| voter.id)
    }

    /// Checks that no voter accepts connections.
    ///
    /// A voter that cannot be reached counts as stopped, because its host or container may be gone. But it
    /// could also be running behind a firewall, so the ids of the unreachable voters are returned.
    ///
    /// # Errors
    /// Fails if a voter is running. The error names that voter.
    pub fn check_stopped(&self) -> Result<Vec<u64>, Error> {
        let probe = |voter: &Voter| connect((voter.host.as_str(), voter.election_port)).map(drop);
        let results: Vec<io::Result<()>> = thread::scope(|scope| {
            let probes: Vec<_> = self.voters.iter().map(|voter| scope.spawn(move || probe(voter))).collect();
            probes.into_iter().map(|probe| probe.join().expect("a probe does not panic")).collect()
        });
        let mut unreachable = Vec::new();
        for (Voter { id, host, election_port, .. }, result) in self.voters.iter().zip(results) {
            match result {
                Ok(()) => {
                    let message = format!("ZooKeeper server {id} is still running at {host}:{election_port}");
                    return Err(Error::conflict(message).with_hint("stop the followers, then the leader"));
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(_) => unreachable.push(*id),
            }
        }
        Ok(unreachable)
    }
}

/// Connects to the first of the resolved addresses that accepts.
pub fn connect(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut failure = io::Error::other("the host name resolved to no addresses");
    for resolved in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_lists_its_voters() {
        let text = "server.1=0.0.0.0:2888:3888:participant;0.0.0.0:2181\n\
                    server.2=[2001:db8::2]:2889:3889|zk2:1:2:participant\n\
                    server.3=zk3:2888:3888:observer;2181\nversion=100000000";
        let ensemble = Ensemble::parse(text, [192, 0, 2, 1].into()).expect("a valid configuration");
        let voter = |id, host: &str, quorum_port, election_port| Voter {
            id,
            host: host.into(),
            quorum_port,
            election_port,
        };
        assert_eq!(ensemble.voters, [voter(1, "192.0.2.1", 2888, 3888), voter(2, "2001:db8::2", 2889, 3889)]);
        assert_eq!(Ensemble::parse("", [192, 0, 2, 1].into()), None);
    }
}
