//! The leader publishes the membership as the node /zookeeper/config, where clients can watch it.
//!
//! ```text
//! server.1=10.0.0.1:7401:7400:participant;0.0.0.0:2181
//! server.2=10.0.0.2:7401:7400:observer;0.0.0.0:2181
//! used=1,2,3,4
//! version=11
//! ```
//!
//! The format is ZooKeeper's: host, peer port, gRPC client port, role, and the address for ZooKeeper clients,
//! if the member announces one. `version` is the log index of the membership in hexadecimal; an older version never
//! replaces a newer one. `used` lists every id that has ever belonged to a member, because ids are never
//! reused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::membership::used_ids;
use quorate_core::error::Error;
use quorate_core::operations::command::Operation;
use quorate_core::state::published_version;
use quorate_core::text::HostPort;

use crate::membership::Membership;

/// How often the leader checks that the published membership is up to date.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Membership {
    /// Keeps the member list in the node `/zookeeper/config` up to date whenever this member is the leader.
    pub async fn run_publication(self) {
        self.coordinator
            .system()
            .while_leader(|leader| Membership::new(leader).keep_members_published())
            .await;
    }

    async fn keep_members_published(self) {
        loop {
            self.coordinator.replica().ticker().next(POLL_INTERVAL).await;
            let (published, no_addresses) = (self.published(), BTreeMap::new());
            if self.desired_config(&published, &no_addresses) != published
                && let Err(error) = self.publish_members(&no_addresses).await
            {
                tracing::debug!(%error, "failed to publish the membership; will retry");
            }
        }
    }

    /// Keeps `address` published for this member's ZooKeeper clients, or no address if it is empty. The leader alone would
    /// keep what was published before.
    pub async fn keep_own_address_published(self, address: String) {
        let id = self.coordinator.member().0;
        let own = BTreeMap::from([(id, address.clone())]);
        loop {
            self.coordinator.replica().ticker().next(POLL_INTERVAL).await;
            if clients_of(&self.published(), id).is_some_and(|published| published != address)
                && let Err(error) = self.publish_members(&own).await
            {
                tracing::debug!(%error, "failed to publish this member's address; will retry");
            }
        }
    }

    fn published(&self) -> String {
        self.coordinator.view().with_state(|state| state.published_members())
    }

    /// Writes the current member list to the node `/zookeeper/config`. `clients` maps member ids to the
    /// addresses at which those members serve ZooKeeper clients.
    ///
    /// # Errors
    /// The same as [`Writes::write`](quorate_coordination::Writes::write).
    pub async fn publish_members(&self, clients: &BTreeMap<u64, String>) -> Result<(), Error> {
        loop {
            // The new text is derived from the published one. A new leader may not have applied that yet, so
            // catch up first.
            self.coordinator.replica().read_barrier().await?;
            let published = self.published();
            let desired_config = self.desired_config(&published, clients);
            // The state machine keeps the newer version, so writing an older one would have no effect.
            let is_newer =
                published_version(published.as_bytes()) > published_version(desired_config.as_bytes());
            if desired_config == published || is_newer {
                return Ok(());
            }
            let operation = Operation::PublishConfig { text: desired_config.into() };
            // The leader may concurrently publish the same membership without these client addresses, so loop
            // to verify the result.
            self.coordinator.writes().write(Vec::new(), operation, None).await?.result?;
        }
    }

    fn desired_config(&self, published: &str, clients: &BTreeMap<u64, String>) -> String {
        let reported = self.coordinator.replica().peers().zookeeper_addresses();
        // Publish only the committed membership: an uncommitted one may be rolled back, but a published id
        // stays used forever.
        let (members, version) = self.coordinator.replica().committed_members();
        let mut used: BTreeSet<u64> = used_ids(published);
        used.extend(members.iter().map(|member| member.id.0));
        let mut text = String::new();
        for member in members {
            let role = if member.is_voter { "participant" } else { "observer" };
            let (id, address) = (member.id.0, &member.address);
            // ZooKeeper's parser rejects a line with a second host, so the gRPC host is left out.
            let client = HostPort::with_optional_host(&address.client).port;
            text.push_str(&format!("server.{id}={}:{client}:{role}", address.peer));
            let known = clients.get(&id).map(String::as_str).or(clients_of(published, id));
            let reported = reported.get(&id).map(String::as_str);
            // Keep the ZooKeeper client address as the operator wrote it, unless the member reports a
            // different port.
            let port = |address| HostPort::with_optional_host(address).port;
            let is_right = reported.is_none_or(|reported| known.map(port) == Some(port(reported)));
            let chosen = if is_right { known } else { reported };
            if let Some(clients) = chosen.filter(|clients| !clients.is_empty()) {
                text.push_str(&format!(";{clients}"));
            }
            text.push('\n');
        }
        let used: Vec<String> = used.iter().map(u64::to_string).collect();
        text.push_str(&format!("used={}\n", used.join(",")));
        text.push_str(&format!("version={version:x}"));
        text
    }
}

/// Returns the address at which member `id` serves ZooKeeper clients. `published` is the content of the node
/// `/zookeeper/config`.
fn clients_of(published: &str, id: u64) -> Option<&str> {
    let prefix = format!("server.{id}=");
    let line = published.lines().find_map(|line| line.strip_prefix(&prefix))?;
    line.split_once(';').map(|(_, clients)| clients)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_membership_can_be_parsed() {
        let text = "server.1=a:1:2:participant\nserver.12=b:1:2:observer;0.0.0.0:3\nused=1,12\nversion=1f";
        assert_eq!(published_version(text.as_bytes()), Some(31));
        assert_eq!(clients_of(text, 12), Some("0.0.0.0:3"));
        assert_eq!((clients_of(text, 1), clients_of(text, 2)), (None, None));
        assert_eq!(used_ids(text), BTreeSet::from([1, 12]));
    }
}
