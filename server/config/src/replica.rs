//! The settings of consensus: the member's id and addresses, the initial members, timing and checkpoints.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::config::{Checkpoints, ReplicaConfig, Timing};
use quorate_consensus::peers::table::AdvertisedAddress;
use quorate_core::id::MemberId;
use quorate_storage::types::MemberAddress;

use super::addresses::{advertised_address, fill_addresses, parse_initial_members, zookeeper_address};
use super::error::invalid;
use super::{ConfigError, Settings};

impl Settings {
    /// Returns this member's id.
    pub(super) fn member(&self, peers: &[String]) -> Result<MemberId, ConfigError> {
        match self.member_id {
            Some(0) => Err(invalid("member_id", "0 is reserved; use 1 or greater")),
            Some(id) => Ok(MemberId(id)),
            // The id of a restored member. A start replaces it.
            None if !peers.is_empty() => Ok(MemberId(1)),
            None => {
                let reason = "is required unless `peers` lists the members' addresses; to try Quorate without any \
                              settings, run `quorated dev`";
                Err(invalid("member_id", reason))
            }
        }
    }

    /// Validates the settings of consensus and applies their defaults.
    pub(super) fn replica(
        &self,
        member: MemberId,
        peers: Vec<String>,
        cluster_name: String,
    ) -> Result<ReplicaConfig, ConfigError> {
        let data_dir = self.data_dir.clone().ok_or_else(|| {
            invalid("data_dir", "is required; set it to the directory for this member's data")
        })?;
        let advertise = MemberAddress {
            name: format!("member-{member}"),
            peer: self.peer_advertise.clone().unwrap_or_else(|| advertised_address(self.peer_listen())),
            client: self.client_advertise.clone().unwrap_or_else(|| advertised_address(self.client_listen())),
            http: self.http_listen().into(),
        };
        let join = self.join.unwrap_or(false);
        let mut initial_members = match &self.initial_cluster {
            Some(text) => parse_initial_members(text)?,
            None => BTreeMap::new(),
        };
        if let Some(own) = initial_members.get_mut(&member.0) {
            (own.peer, own.client) = (advertised_address(&own.peer), advertised_address(&own.client));
        }
        let named = initial_members.get(&member.0).or((!peers.is_empty()).then_some(&advertise));
        let announced = self.announced(named);
        if initial_members.is_empty() && !join {
            initial_members.insert(member.0, advertise.clone());
        }
        if !join && !initial_members.contains_key(&member.0) {
            return Err(invalid(
                "initial_cluster",
                format!("does not include member {member}; add it, or set join = true for a new member"),
            ));
        }
        Ok(ReplicaConfig {
            member,
            data_dir,
            initial_members,
            join,
            peers,
            cluster_name,
            advertise,
            announced,
            timing: self.timing()?,
            avoids_leadership: self.avoid_leadership.unwrap_or(false),
            disk_reserve_bytes: self.disk_reserve_mb.unwrap_or(256) << 20,
            checkpoints: self.checkpoints(),
        })
    }

    /// Returns the addresses to announce: those set to be advertised, else `named`, else the listen addresses.
    fn announced(&self, named: Option<&MemberAddress>) -> AdvertisedAddress {
        // ZooKeeper does not publish a static port, and Curator replaces its connect string with published ones.
        let published = self.zookeeper_listen.as_deref().filter(|_| self.zoo_cfg_static_port != Some(true));
        let mut announced = AdvertisedAddress {
            peer: self.peer_advertise.clone().unwrap_or_default(),
            client: self.client_advertise.clone().unwrap_or_default(),
            zookeeper: self.zookeeper_advertise().or(published.map(zookeeper_address)).unwrap_or_default(),
            is_inferred: false,
        };
        if let Some(named) = named {
            fill_addresses(&mut announced, &named.peer, &named.client);
        }
        announced.is_inferred = announced.peer.is_empty();
        fill_addresses(&mut announced, self.peer_listen(), self.client_listen());
        announced
    }

    pub(super) fn zookeeper_advertise(&self) -> Option<String> {
        let address = self.zookeeper_advertise.clone()?;
        Some(if address == "none" { String::new() } else { address })
    }

    fn timing(&self) -> Result<Timing, ConfigError> {
        let defaults = Timing::default();
        let timing = Timing {
            heartbeat: self.heartbeat_ms.map_or(defaults.heartbeat, Duration::from_millis),
            election_min: self.election_min_ms.map_or(defaults.election_min, Duration::from_millis),
            election_max: self.election_max_ms.map_or(defaults.election_max, Duration::from_millis),
        };
        if timing.heartbeat * 2 >= timing.election_min || timing.election_min >= timing.election_max {
            return Err(invalid(
                "election_min_ms",
                format!(
                    "must satisfy 2 × heartbeat_ms < election_min_ms < election_max_ms; got \
                     heartbeat_ms = {}, election_min_ms = {}, election_max_ms = {}",
                    timing.heartbeat.as_millis(),
                    timing.election_min.as_millis(),
                    timing.election_max.as_millis()
                ),
            ));
        }
        Ok(timing)
    }

    fn checkpoints(&self) -> Checkpoints {
        Checkpoints {
            log_bytes: self.checkpoint_log_mb.map_or(Checkpoints::default().log_bytes, |mb| mb << 20),
            interval: self.checkpoint_seconds.map_or(Checkpoints::default().interval, Duration::from_secs),
        }
    }
}
