//! Chooses the address at which each member is contacted.
//!
//! An address that a member announces is used only after a peer has reached the member at that address. The
//! leader then writes the address into the membership.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_core::text::HostPort;
use quorate_storage::types::{MemberAddress, SharedAddress};

use super::Peers;

impl Peers {
    /// Returns the address at which to send requests to a member.
    pub(crate) fn address(&self, member: u64) -> Option<String> {
        let stored = self.node.membership();
        Some(self.table.address_of(member, &stored.get_node(&member)?.peer))
    }

    /// Returns the addresses that this member announces, or `None` if neither the configuration nor the
    /// membership has any.
    pub(crate) fn advertised_address(&self) -> Option<MemberAddress> {
        let announced = &self.table.own.address;
        let stored = self.node.membership().get_node(&self.node.member.0).map(SharedAddress::unshared);
        match stored {
            // Prefer a host name in the membership to an IP address inferred from the listener.
            Some(stored) if announced.is_inferred && !is_ip_address(&stored.peer) => Some(stored),
            _ if announced.peer.is_empty() => stored,
            stored => Some(MemberAddress {
                peer: announced.peer.clone(),
                client: announced.client.clone(),
                ..stored.unwrap_or_default()
            }),
        }
    }

    /// Returns the addresses at which to try each known peer, in this order: the address that the peer
    /// announced in its handshake, the one in the Raft membership, and the one in this member's
    /// configuration.
    pub(super) fn others(&self) -> BTreeMap<u64, Vec<String>> {
        let mut others: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        let mut add = |member: u64, address: &str| {
            if address.is_empty() {
                return;
            }
            let addresses = others.entry(member).or_default();
            if !addresses.iter().any(|known| known == address) {
                addresses.push(address.to_owned());
            }
        };
        for (member, other) in self.table.others.lock().iter() {
            add(*member, other.announced.as_ref().map_or("", |announced| &announced.peer));
        }
        let stored = self.node.membership();
        let members: BTreeSet<u64> = stored.nodes().map(|(member, _)| *member).collect();
        for (member, address) in stored.nodes() {
            add(*member, &address.peer);
        }
        for (member, address) in &self.table.own.initial_members {
            // The configuration may still list removed members.
            if members.is_empty() || members.contains(member) {
                add(*member, &address.peer);
            }
        }
        others.remove(&self.node.member.0);
        others
    }

    /// Returns the members that have been reached at another address than the one in the membership.
    pub(crate) fn moved_members(&self) -> BTreeMap<u64, MemberAddress> {
        let stored = self.node.membership();
        let others = self.table.others.lock().clone();
        // This member's own address counts once a peer has reached it there, or if it has no peer.
        let own = self.advertised_address().filter(|own| {
            let is_alone = stored.nodes().count() == 1;
            is_alone || others.values().any(|other| other.reaches_us_at == own.peer)
        });
        let reached = others.into_iter().filter_map(|(member, other)| {
            other
                .announced
                .filter(|announced| other.reached_at.as_ref() == Some(&announced.peer))
                .map(|announced| (member, announced))
        });
        reached
            .chain(own.map(|own| (self.node.member.0, own)))
            .filter_map(|(member, announced)| {
                let known = stored.get_node(&member)?;
                let has_moved = (&known.peer, &known.client) != (&announced.peer, &announced.client);
                let address =
                    MemberAddress { peer: announced.peer, client: announced.client, ..known.unshared() };
                has_moved.then_some((member, address))
            })
            .collect()
    }
}

/// Returns whether the host in `host:port` is an IP address.
fn is_ip_address(address: &str) -> bool {
    HostPort::with_optional_port(address).bare_host().parse::<IpAddr>().is_ok()
}
