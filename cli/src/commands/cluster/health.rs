//! Determines the cluster's health for `cluster check` and `cluster status`.
//!
//! The CLI calls the `Health` RPC on all endpoints concurrently, and uses the first response from a member
//! that is still in the cluster and has a quorum. If that response lacks the status of some members, the CLI
//! queries them at their client addresses and evaluates the cluster's health itself. These direct queries
//! distinguish a partitioned member from one that is down.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate::ErrorKind;
use quorate::admin::{self, MemberClient};
use quorate_core::health::{Cause, Finding, Severity};
use quorate_proto::convert::health::{evaluate, is_removed};
use quorate_proto::v1;
use quorate_proto::v1::cluster_client::ClusterClient;
use tokio::time::timeout;
use tonic::Code;

use crate::api::{Api, Call, LinksClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::now_ms;

/// The timeout of a `Status` call to one member.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a `Health` or `Digest` call.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(7_500);

/// How thoroughly the cluster is examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Only collect each member's status.
    Reports,
    /// Also send test writes and messages, and compare the members' data.
    Probes,
}

/// Why an address returned no status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoStatus {
    /// The member is running, but rejected the caller for lack of a role or certificate.
    Rejected,
    TimedOut,
    Failed,
}

type StatusResult = Result<v1::StatusResponse, NoStatus>;

/// One member's view of the cluster.
struct Candidate {
    health: v1::HealthResponse,
    /// Whether `health` came from the member's `Health` RPC, which assesses the whole cluster. If false, it
    /// holds only the member's own status.
    is_evaluated: bool,
}

/// Collects each member's status, and returns the statuses with an assessment of the cluster's health. Works
/// without a quorum.
pub async fn examine(context: &mut Context, depth: Depth) -> Outcome<v1::HealthResponse> {
    let (api, endpoints) = (&context.api, context.api.names());
    let statuses = join_all(endpoints.iter().map(|endpoint| async { Ok(status_at(api, endpoint).await?.1) }));
    let (candidate, statuses): (_, Vec<StatusResult>) =
        tokio::join!(best_view(api, &endpoints, depth), statuses);
    let Candidate { mut health, is_evaluated } = match candidate {
        Some(candidate) => candidate,
        // No endpoint responded. Fall back to an ordinary `Status` call, which retries until the timeout and
        // then reports that the cluster is unreachable.
        None => Candidate::from_status(context.api.admin.status().await.map_err(no_status)?),
    };
    let endpoints: Vec<(String, StatusResult)> = endpoints.into_iter().zip(statuses).collect();
    if add_direct_statuses(&context.api, &mut health, &endpoints).await || !is_evaluated {
        evaluate(&mut health);
    }
    if depth == Depth::Probes && !is_evaluated && health.has_quorum {
        probe_from_here(context, &mut health).await?;
    }
    for (endpoint, status) in &endpoints {
        if let Some(finding) = endpoint_finding(&health, endpoint, status) {
            add_finding(&mut health, finding);
        }
    }
    Ok(health)
}

/// Converts the error of the last attempt to get a status. The usual hint would suggest `cluster status` itself.
fn no_status(error: admin::Error) -> Failure {
    match &error {
        admin::Error::Rejected(rejection) if rejection.kind == ErrorKind::Unavailable => {
            Failure::from(error).with_hint("no member can report its status; their logs say why")
        }
        _ => error.into(),
    }
}

impl Candidate {
    fn from_status(status: v1::StatusResponse) -> Candidate {
        let member = |member: &v1::Member| {
            let own = (member.id == status.member_id).then(|| status.clone());
            v1::MemberHealth {
                id: member.id,
                responds: Some(own.is_some()),
                status: own,
                ..Default::default()
            }
        };
        let members = status.members.iter().map(member).collect();
        let health =
            v1::HealthResponse { members, status: Some(status), time_ms: now_ms(), ..Default::default() };
        Candidate { health, is_evaluated: false }
    }

    /// Returns a sort key that is greatest for the most trustworthy view.
    fn rank(&self) -> (bool, bool, bool, u64) {
        let Some(status) = &self.health.status else { return Default::default() };
        let is_member = !is_removed(&self.health, status);
        let is_current =
            status.reaches_leader != Some(false) && (self.health.has_quorum || !self.is_evaluated);
        (is_member, is_current, self.is_evaluated, status.term)
    }
}

async fn best_view(api: &Api, endpoints: &[String], depth: Depth) -> Option<Candidate> {
    let mut views: FuturesUnordered<_> =
        endpoints.iter().map(|endpoint| view_at(api, endpoint, depth)).collect();
    let mut best: Option<Candidate> = None;
    while let Some(view) = views.next().await {
        best = best.into_iter().chain(view).max_by_key(Candidate::rank);
        if best.as_ref().is_some_and(|best| matches!(best.rank(), (true, true, true, _))) {
            break;
        }
    }
    best
}

async fn view_at(api: &Api, endpoint: &str, depth: Depth) -> Option<Candidate> {
    let (mut client, status) = status_at(api, endpoint).await.ok()?;
    let request = v1::HealthRequest { probe: depth == Depth::Probes };
    Some(match timeout(HEALTH_TIMEOUT, client.health(request)).await {
        Ok(Ok(health)) => Candidate { health: health.into_inner(), is_evaluated: true },
        Ok(Err(_)) | Err(_) => Candidate::from_status(status),
    })
}

async fn status_at(api: &Api, address: &str) -> Result<(MemberClient, v1::StatusResponse), NoStatus> {
    let request = async {
        let endpoint = api.endpoint_of(address).map_err(|_| NoStatus::Failed)?;
        let channel = endpoint.connect().await.map_err(|_| NoStatus::Failed)?;
        let mut client = ClusterClient::with_interceptor(channel, api.admin.authorization());
        match client.status(v1::StatusRequest {}).await {
            Ok(status) => Ok((client, status.into_inner())),
            Err(error) if matches!(error.code(), Code::PermissionDenied | Code::InvalidArgument) => {
                Err(NoStatus::Rejected)
            }
            Err(_) => Err(NoStatus::Failed),
        }
    };
    timeout(STATUS_TIMEOUT, request).await.unwrap_or(Err(NoStatus::TimedOut))
}

/// Completes `health` by requesting the status directly from each member whose status is missing or
/// incomplete. Returns whether `health` gained new information.
async fn add_direct_statuses(
    api: &Api,
    health: &mut v1::HealthResponse,
    endpoints: &[(String, StatusResult)],
) -> bool {
    let Some(reporter) = &health.status else { return false };
    let members = reporter.members.iter().zip(&mut health.members);
    let incomplete = members.filter(|(_, known)| known.status.is_none() || known.is_partial);
    let requests = incomplete.map(|(member, known)| async move {
        // Check who responded, because the address may now belong to another member or cluster.
        let is_it = |status: &v1::StatusResponse| {
            status.member_id == member.id && differing_ids(status, reporter).is_none()
        };
        let listed = endpoints.iter().find(|(_, status)| status.as_ref().is_ok_and(is_it));
        let listed =
            listed.or_else(|| endpoints.iter().find(|(endpoint, _)| *endpoint == member.client_address));
        let result = match listed {
            Some((_, Err(failure))) => Err(*failure),
            // Request the status again: the earlier response may be several seconds old, because the health
            // probes ran in between.
            Some((endpoint, Ok(_))) => status_at(api, endpoint).await,
            None => status_at(api, &member.client_address).await,
        };
        match result {
            Ok((_, status)) if is_it(&status) => {
                (known.responds, known.status, known.is_partial) = (Some(true), Some(status), false);
                true
            }
            Err(NoStatus::Rejected) => known.responds.replace(true) != Some(true),
            failure => {
                known.timed_out |= matches!(failure, Err(NoStatus::TimedOut));
                false
            }
        }
    });
    join_all(requests).await.contains(&true)
}

/// Runs the active health checks from the CLI, if no member has completed the `Health` RPC. It tests a
/// write, compares the members' state digests, and fetches the state of the links to remote clusters.
async fn probe_from_here(context: &mut Context, health: &mut v1::HealthResponse) -> Outcome {
    let request = v1::DigestRequest { verify: false };
    let compared = context.api.admin.digest(request);
    match timeout(HEALTH_TIMEOUT, compared).await {
        Ok(Ok(compared)) => {
            health.digests = compared.digests;
            health.links = links(context).await;
        }
        // A denial says nothing about the cluster's health.
        Ok(Err(error)) if error.kind() == ErrorKind::NoAuth => return Err(error.into()),
        Ok(Err(_)) | Err(_) => {}
    }
    evaluate(health);
    if health.digests.is_empty() {
        let what = "a test write did not complete, so the cluster may be unable to commit writes";
        let remedy = "check the leader's disk and log, and the network between the members";
        add_finding(health, Finding::new(Severity::Critical, Cause::Unknown, what, remedy));
    }
    Ok(())
}

/// Returns the health of this cluster's links to remote clusters. The list is empty if the caller
/// may not list them.
async fn links(context: &mut Context) -> Vec<v1::LinkHealth> {
    let request = v1::ListLinksRequest { credentials: context.api.credentials() };
    let response = context.api.call(Call::Read, LinksClient::list, &request).await;
    let links = response.map(|response| response.links).unwrap_or_default();
    let link = |status: v1::LinkStatus| v1::LinkHealth {
        name: status.link.unwrap_or_default().name,
        problem: status.problem,
        is_stale: status.stale_services > 0,
    };
    links.into_iter().map(link).collect()
}

/// Checks one of the endpoints that the CLI is configured with. The members cannot check these endpoints,
/// because only the client knows them. Returns a problem to report in three cases:
///
/// - the endpoint belongs to another cluster;
/// - the endpoint belongs to a removed member;
/// - the endpoint is unreachable, although its member is up.
fn endpoint_finding(health: &v1::HealthResponse, endpoint: &str, status: &StatusResult) -> Option<Finding> {
    let reporter = health.status.as_ref()?;
    match status {
        Ok(status) if let Some((theirs, ours)) = differing_ids(status, reporter) => {
            let what = format!(
                "the endpoints belong to different clusters: {endpoint} is in cluster {theirs}, but \
                 member {} is in cluster {ours}",
                reporter.member_id
            );
            let remedy = "correct the endpoints; if these members should form one cluster, keep one of \
                          the clusters and add the other members to it with empty data directories";
            Some(Finding::new(Severity::Critical, Cause::Endpoint, what, remedy))
        }
        Ok(status) if status.member_id != reporter.member_id && is_removed(health, status) => {
            let id = status.member_id;
            let what = format!(
                "member {id} was removed from the cluster, but is still running at the endpoint {endpoint}"
            );
            let remedy = "stop the removed member, delete its data directory, and remove it from the clients' endpoints";
            Some(Finding {
                member: Some(id),
                ..Finding::new(Severity::Warning, Cause::Removed, what, remedy)
            })
        }
        Ok(_) | Err(NoStatus::Rejected) => None,
        Err(NoStatus::TimedOut | NoStatus::Failed) => {
            let id = reporter.members.iter().find(|member| member.client_address == endpoint)?.id;
            health.members.iter().find(|member| member.id == id && member.state() == v1::MemberState::Up)?;
            let what =
                format!("member {id} does not respond at {endpoint}, although other members can reach it");
            let remedy = "check the network and firewalls between clients and that address, and with TLS, \
                          that the member's certificate names that host";
            Some(Finding {
                member: Some(id),
                ..Finding::new(Severity::Warning, Cause::Endpoint, what, remedy)
            })
        }
    }
}

/// Checks whether two members belong to different clusters. If so, returns the two `cluster_id` values, or
/// the two random `unique_id` values if only those differ. Returns `None` if the clusters are the same.
fn differing_ids<'a>(
    one: &'a v1::StatusResponse,
    other: &'a v1::StatusResponse,
) -> Option<(&'a str, &'a str)> {
    [(&one.cluster_id, &other.cluster_id), (&one.unique_id, &other.unique_id)]
        .into_iter()
        .find(|(one, other)| !one.is_empty() && !other.is_empty() && one != other)
        .map(|(one, other)| (one.as_str(), other.as_str()))
}

/// Adds a problem of warning or critical severity to `health`, and marks the cluster as unhealthy. The
/// problem replaces any informational note that has the same cause and concerns the same member.
fn add_finding(health: &mut v1::HealthResponse, finding: Finding) {
    let finding = v1::Finding::from(finding);
    health.findings.retain(|known| {
        known.severity() != v1::Severity::Note
            || known.cause != finding.cause
            || known.member_id != finding.member_id
    });
    health.findings.push(finding);
    health.findings.sort_by_key(|finding| finding.severity);
    health.is_healthy = false;
}
