//! ZooKeeper's `reconfig` request, which changes the cluster's membership. A server is specified as:
//!
//! ```text
//! server.4=10.0.0.4:2888:3888:participant;2181
//! ```
//!
//! The first port is for peers and the second for gRPC clients, as when Quorate reads a zoo.cfg. The address
//! after the semicolon is only published in /zookeeper/config, for clients to read.
//!
//! A request is checked in the same order as in ZooKeeper: first the expected configuration version, then the
//! syntax, then the permission to write /zookeeper/config. Unlike in ZooKeeper, member ids are never reused,
//! and a voter cannot be demoted to an observer.
//!
//! [`quorate_admin::membership`] performs the change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_admin::membership::{Member, MemberAddress, MembershipChange, PUBLISHED, check_quorum};
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{State, published_version};
use quorate_core::text::HostPort;
use quorate_runtime::backoff::Backoff;
use tokio::time::{Instant, timeout};

use super::ZooKeeperFrontend;
use super::requests::ReconfigRequest;

/// How long a new voter may take to respond. It serves `ruok` a moment before it serves its peers.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a new voter to catch up and be promoted.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for this member to learn of a completed membership change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A parsed `server.N=…` line: a member to add or keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSpec {
    peer: String,
    client: String,
    votes: bool,
    /// The address for ZooKeeper clients, which follows the semicolon in the `server.N` line.
    clients: String,
}

/// Validates and applies a `reconfig` request.
///
/// # Errors
/// - `ReconfigDisabled` if `zookeeper_reconfig` is off;
/// - `BadVersion` if the request names a configuration version other than the current one;
/// - `BadArguments` if the request is malformed or the change is not allowed;
/// - `NoAuth` if the caller lacks permission;
/// - `NewConfigNoQuorum` if a new voter does not catch up, or too few of the resulting voters are reachable
///   to form a quorum.
pub async fn change(
    frontend: &ZooKeeperFrontend,
    identities: &[Identity],
    request: &ReconfigRequest,
) -> Result<(), Error> {
    if !frontend.may_reconfigure {
        return Err(Error::new(
            ErrorKind::ReconfigDisabled,
            "reconfig is disabled: enable zookeeper_reconfig",
        ));
    }
    let published = frontend.coordinator.view().with_state(State::published_members);
    let version = published_version(published.as_bytes()).and_then(|version| i64::try_from(version).ok());
    if request.version != -1 && Some(request.version) != version {
        return Err(Error::new(
            ErrorKind::BadVersion,
            "reconfig rejected: the given version is not the current version of /zookeeper/config",
        ));
    }
    let members = frontend.admin.membership.members();
    let (joining, leaving) = plan(request, &members)?;
    let ids = joining.keys().chain(&leaving).copied().collect();
    let change = async {
        check_permission(frontend, identities)?;
        apply_change(frontend, &members, joining, leaving).await
    };
    frontend.administration.change_members("reconfig", identities, ids, change).await
}

async fn apply_change(
    frontend: &ZooKeeperFrontend,
    members: &[Member],
    joining: BTreeMap<u64, ServerSpec>,
    leaving: BTreeSet<u64>,
) -> Result<(), Error> {
    let admin = &frontend.admin;
    // Check that new voters are reachable before adding any. Member ids cannot be reused, so adding a member
    // at a wrong address would waste its id.
    for (id, server) in &joining {
        if server.votes
            && !members.iter().any(|member| member.id.0 == *id)
            && !is_running(frontend, *id, &server.peer).await
        {
            let detail = format!("server.{id} is not reachable at {}; start it first", server.peer);
            return Err(Error::new(ErrorKind::NewConfigNoQuorum, detail));
        }
    }
    let unreachable = admin.membership.unreachable_members().await;
    check_result(members, &joining, &leaving, &unreachable)?;
    for (id, server) in &joining {
        let known = members.iter().find(|member| member.id.0 == *id);
        if known.is_none() {
            let address = MemberAddress {
                name: format!("member-{id}"),
                peer: server.peer.clone(),
                client: server.client.clone(),
                http: String::new(),
            };
            admin.membership.change(MembershipChange::AddLearner { member: *id, address }).await?;
        }
        if server.votes && !known.is_some_and(|member| member.is_voter) {
            let promotion = admin.membership.change(MembershipChange::Promote { member: *id });
            timeout(PROMOTE_TIMEOUT, promotion).await.map_err(|_| {
                let detail = format!(
                    "cannot promote server.{id} to a voter: it did not catch up with the leader in time"
                );
                Error::new(ErrorKind::NewConfigNoQuorum, detail)
            })??;
        }
    }
    // New members were added above. Now remove the unreachable members first, and the reachable ones last.
    // That way every intermediate membership has a quorum if the final one does.
    for id in leaving.intersection(&unreachable).chain(leaving.difference(&unreachable)) {
        admin.membership.change(MembershipChange::Remove { member: *id }).await?;
    }
    if leaving.contains(&frontend.coordinator.member().0) {
        // This member receives no more entries. The leader publishes the result.
        return Ok(());
    }
    let is_applied =
        |ids: &BTreeSet<u64>| joining.keys().all(|id| ids.contains(id)) && leaving.is_disjoint(ids);
    let learnt = timeout(APPLY_TIMEOUT, admin.membership.wait_for_members(is_applied));
    if learnt.await.is_err() {
        return Err(Error::new(
            ErrorKind::OutcomeUnknown,
            "the membership change succeeded, but this member timed out waiting to apply it",
        ));
    }
    let clients: BTreeMap<u64, String> =
        joining.into_iter().map(|(id, server)| (id, server.clients)).collect();
    admin.membership.publish_members(&clients).await
}

/// Returns whether server `id` responds at its `peer` address, or begins to within [`START_TIMEOUT`].
async fn is_running(frontend: &ZooKeeperFrontend, id: u64, peer: &str) -> bool {
    let deadline = Instant::now() + START_TIMEOUT;
    let mut backoff = Backoff::default();
    while !frontend.admin.membership.responds_at(id, peer).await {
        if Instant::now() >= deadline {
            return false;
        }
        backoff.wait().await;
    }
    true
}

/// Checks that a quorum of the resulting voters is reachable. A membership change is applied in several
/// steps, and this check runs before any of them, so that a rejected request changes nothing.
fn check_result(
    members: &[Member],
    joining: &BTreeMap<u64, ServerSpec>,
    leaving: &BTreeSet<u64>,
    unreachable: &BTreeSet<u64>,
) -> Result<(), Error> {
    let current = members.iter().filter(|member| member.is_voter).map(|member| member.id.0);
    let added = joining.iter().filter(|(_, server)| server.votes).map(|(id, _)| *id);
    let voters: BTreeSet<u64> = current.filter(|id| !leaving.contains(id)).chain(added).collect();
    check_quorum(&voters, &(&voters - unreachable))
}

/// Returns the request that reads /zookeeper/config. A successful `reconfig` responds with the result of this
/// read.
pub fn configuration() -> ReadRequest {
    ReadRequest::Get { path: PUBLISHED.into(), watch: None }
}

fn check_permission(frontend: &ZooKeeperFrontend, identities: &[Identity]) -> Result<(), Error> {
    let may = |state: &State| state.permits_path(PUBLISHED, Permissions::WRITE, identities);
    match frontend.coordinator.view().with_state(may) {
        Some(true) => Ok(()),
        _ => Err(Error::new(ErrorKind::NoAuth, PUBLISHED)),
    }
}

/// Validates a request and returns the members to add or keep, and the ids to remove.
fn plan(
    request: &ReconfigRequest,
    members: &[Member],
) -> Result<(BTreeMap<u64, ServerSpec>, BTreeSet<u64>), Error> {
    let known: BTreeMap<u64, &Member> = members.iter().map(|member| (member.id.0, member)).collect();
    let list = request.members.as_deref().or(request.joining.as_deref()).unwrap_or_default();
    let mut joining = BTreeMap::new();
    for line in list.split([',', '\n']).map(str::trim).filter(|line| !line.is_empty()) {
        if request.members.is_some() && !line.starts_with("server.") {
            continue; // a list copied from /zookeeper/config includes a version line
        }
        let (id, server) = parse(line)?;
        joining.insert(id, server);
    }
    let leaving: BTreeSet<u64> = match &request.members {
        Some(_) => known.keys().filter(|id| !joining.contains_key(id)).copied().collect(),
        None => {
            let ids = request.leaving.as_deref().unwrap_or_default().split(',');
            let ids = ids.map(str::trim).filter(|id| !id.is_empty());
            let ids = ids.map(|id| {
                id.parse().map_err(|_| Error::bad_arguments(format!("{id:?} is not a valid server id")))
            });
            ids.collect::<Result<BTreeSet<u64>, Error>>()?
                .into_iter()
                // A member that the request lists as both leaving and joining is not removed.
                .filter(|id| known.contains_key(id) && !joining.contains_key(id))
                .collect()
        }
    };
    for (id, server) in &joining {
        if let Some(member) = known.get(id) {
            if (&member.address.peer, &member.address.client) != (&server.peer, &server.client) {
                return Err(Error::bad_arguments(format!(
                    "server.{id} already exists with a different address; ids are never reused"
                )));
            }
            if member.is_voter && !server.votes {
                return Err(Error::bad_arguments(format!(
                    "server.{id} is a voter and cannot be demoted to an observer"
                )));
            }
        }
        let taken = |address: &str| {
            let others =
                members.iter().filter(|member| member.id.0 != *id && !leaving.contains(&member.id.0));
            let others = others.map(|member| (&member.address.peer, &member.address.client));
            let joiners = joining.iter().filter(|(other, _)| *other != id);
            let joiners = joiners.map(|(_, other)| (&other.peer, &other.client));
            others.chain(joiners).any(|(peer, client)| peer == address || client == address)
        };
        if taken(&server.peer) || taken(&server.client) {
            return Err(Error::bad_arguments(format!("server.{id} uses the address of another member")));
        }
    }
    let stay = known.values().filter(|member| member.is_voter && !leaving.contains(&member.id.0)).count();
    if stay == 0 {
        return Err(Error::bad_arguments(
            "the change would remove all current voters; at least one must remain",
        ));
    }
    Ok((joining, leaving))
}

/// Parses `server.N=HOST:PORT:PORT[:ROLE];[ADDRESS:]PORT`.
pub fn parse(line: &str) -> Result<(u64, ServerSpec), Error> {
    let wrong = || {
        Error::bad_arguments(format!(
            "invalid server entry {line:?}; expected server.N=HOST:PORT:PORT[:ROLE];[ADDRESS:]PORT"
        ))
    };
    let (name, value) = line.split_once('=').ok_or_else(wrong)?;
    let id =
        name.strip_prefix("server.").and_then(|id| id.parse().ok()).filter(|id| *id > 0).ok_or_else(wrong)?;
    let (members, clients) = value.split_once(';').ok_or_else(wrong)?;
    let port = HostPort::with_optional_host(clients).port;
    let mut parts = members.rsplit(':').peekable();
    let role = parts.next_if(|part| part.parse::<u16>().is_err()).unwrap_or("participant");
    let (Some(second), Some(first)) = (parts.next(), parts.next()) else { return Err(wrong()) };
    let mut host: Vec<&str> = parts.collect();
    host.reverse();
    let host = host.join(":");
    let is_port = |text: &str| text.parse::<u16>().is_ok_and(|port| port > 0);
    if host.is_empty() || ![first, second, port].into_iter().all(is_port) {
        return Err(wrong());
    }
    let votes = match role {
        "participant" => true,
        "observer" => false,
        _ => return Err(wrong()),
    };
    let (peer, client) = (format!("{host}:{first}"), format!("{host}:{second}"));
    Ok((id, ServerSpec { peer, client, votes, clients: clients.into() }))
}

#[cfg(test)]
mod tests {
    use quorate_core::id::MemberId;

    use super::*;

    fn member(id: u64, is_voter: bool) -> Member {
        let address = MemberAddress {
            name: String::new(),
            peer: format!("h{id}:1"),
            client: format!("h{id}:2"),
            http: String::new(),
        };
        Member { id: MemberId(id), address, is_voter }
    }

    fn request(joining: &str, leaving: &str) -> ReconfigRequest {
        ReconfigRequest {
            joining: Some(joining.into()),
            leaving: Some(leaving.into()),
            members: None,
            version: -1,
        }
    }

    #[test]
    fn reconfig_requests_add_and_remove_members() {
        let members = [member(1, true), member(2, true), member(3, false)];
        let (joining, leaving) =
            plan(&request("server.4=[::1]:1:2:observer;0.0.0.0:3", "3,9"), &members).expect("valid request");
        let server = &joining[&4];
        assert_eq!((server.peer.as_str(), server.client.as_str()), ("[::1]:1", "[::1]:2"));
        assert_eq!((server.votes, server.clients.as_str()), (false, "0.0.0.0:3"));
        assert_eq!(leaving, BTreeSet::from([3]));
        let whole = ReconfigRequest {
            joining: None,
            leaving: None,
            members: Some("server.1=h1:1:2:participant;5\nserver.5=h5:1:2;5\nversion=a".into()),
            version: -1,
        };
        let (joining, leaving) = plan(&whole, &members).expect("valid request");
        assert_eq!(joining.keys().copied().collect::<Vec<_>>(), [1, 5]);
        assert_eq!(leaving, BTreeSet::from([2, 3]));
    }

    #[test]
    fn member_that_leaves_and_joins_in_one_request_stays() {
        let members = [member(1, true), member(2, true)];
        let (joining, leaving) = plan(&request("server.2=h2:1:2;3", "2"), &members).expect("valid request");
        assert_eq!((joining.keys().copied().collect::<Vec<_>>(), leaving), (vec![2], BTreeSet::new()));
        // The member cannot rejoin with a different address, and no other member can take its address.
        assert!(plan(&request("server.2=elsewhere:1:2;3", "2"), &members).is_err());
        assert!(plan(&request("server.2=h2:1:2;3,server.4=h2:1:4;3", "2"), &members).is_err());
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let members = [member(1, true), member(2, true)];
        for line in [
            "some thing",
            "server.4=h:1:2",
            "server.4=h:1;3",
            "server.4=h:1:2:boss;3",
            "server.0=h:1:2;3",
            "server.4=h:0:2;3",
            "server.4=h1:1:2;3",
            "server.1=elsewhere:1:2;3",
            "server.1=h1:1:2:observer;3",
            "server.4=h:1:2;3,server.5=h:1:3;3",
            "server.4=h:1:2;3,server.5=h:2:3;3",
        ] {
            let error = plan(&request(line, ""), &members).expect_err(line);
            assert_eq!(error.kind, ErrorKind::BadArguments, "{line}");
        }
        assert!(plan(&request("", "1,2"), &members).is_err());
        assert!(plan(&request("", "one"), &members).is_err());
    }
}
