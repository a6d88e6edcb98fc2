//! Closes sessions for operators, and collects the details that are not replicated: the client's identities, its
//! label, and the time since its last heartbeat.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_consensus::peers::messages::{PeerRequest, PeerResponse, SessionDetails};
use quorate_coordination::Coordinator;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{MemberId, SessionId, Zxid};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_core::operations::reply::SessionInfo;
use quorate_core::operations::request::Consistency;
use quorate_core::state::SessionView;
use quorate_proto::v1;
use quorate_state::client_memory::client_of;
use quorate_state::load::client_name;

use crate::diagnostics::Scope;
use crate::membership::other_members;

/// The number of sessions whose details one request to a member asks for.
const DETAILS_PAGE_SIZE: usize = 2_000;
/// The number of sessions that are closed at the same time.
const CLOSES_IN_FLIGHT: usize = 256;

/// Inspects and closes any client's session.
#[derive(Clone, Debug)]
pub struct SessionAdmin {
    coordinator: Coordinator,
}

impl SessionAdmin {
    pub(crate) fn new(coordinator: Coordinator) -> SessionAdmin {
        SessionAdmin { coordinator }
    }

    /// Closes any client's session without its password, and returns the zxid of the close.
    ///
    /// # Errors
    /// The same as [`Writes::write`](quorate_coordination::Writes::write).
    pub async fn force_close(&self, session: SessionId) -> Result<Zxid, Error> {
        let operation = Operation::CloseSession { session, reason: CloseReason::ByOperator };
        let client = client_name(&self.coordinator.local().last_identities(session));
        let reply = self.coordinator.writes().write(vec![Identity::superuser()], operation, None).await?;
        reply.result?;
        tracing::info!(%session, client, "an operator has closed a session");
        Ok(reply.zxid)
    }

    /// Returns the sessions within `scope`, in the order of their ids.
    pub fn list(&self, scope: &Scope) -> Vec<SessionInfo> {
        let info = |SessionView { session, member, epoch, timeout_ms, ephemerals, .. }| SessionInfo {
            session,
            member,
            epoch,
            timeout_ms,
            ephemerals,
        };
        self.coordinator.view().with_state(|state| {
            let team = |view: &SessionView| self.coordinator.local().team_of(state, view.session);
            state.sessions().filter(|view| scope.includes(team(view).as_ref())).map(info).collect()
        })
    }

    /// Closes the sessions of a team or of an identity, and returns them.
    ///
    /// # Errors
    /// `BadArguments` if the request names neither, or an unknown team; otherwise as for a write.
    pub async fn close_all(&self, request: &v1::CloseSessionsRequest) -> Result<Vec<SessionId>, Error> {
        self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        let scope = match request.team.as_str() {
            "" if request.identity.is_empty() => {
                return Err(Error::bad_arguments("team or identity is required"));
            }
            "" => Scope::All,
            team if self.coordinator.authorizer().access().teams().budgets().contains_key(team) => {
                Scope::Team(team.into())
            }
            team => {
                return Err(Error::bad_arguments(format!(
                    "team: {team:.64} has no budget; see `quorate team list`"
                )));
            }
        };
        let mut sessions: Vec<SessionId> = self.list(&scope).into_iter().map(|info| info.session).collect();
        if !request.identity.is_empty() {
            sessions = self.with_identity(&sessions, &request.identity).await?;
        }
        if !request.dry_run {
            let close = |session: SessionId| async move {
                match self.force_close(session).await {
                    Err(error) if error.kind != ErrorKind::SessionExpired => Err(error),
                    _ => Ok(()),
                }
            };
            stream::iter(sessions.clone()).map(Ok).try_for_each_concurrent(CLOSES_IN_FLIGHT, close).await?;
        }
        Ok(sessions)
    }

    /// Returns those of the sessions whose client has an identity, given as in a role or as operators see it.
    async fn with_identity(&self, sessions: &[SessionId], name: &str) -> Result<Vec<SessionId>, Error> {
        // Operators see a digest without its hash.
        let named =
            if name.starts_with("digest:") { roles::parse(name).ok() } else { Some(roles::parse(name)?) };
        let mut matching = Vec::new();
        for page in sessions.chunks(DETAILS_PAGE_SIZE) {
            for (session, SessionDetails { mut identities, .. }) in self.details(page.to_vec()).await {
                identities.extend(self.coordinator.local().last_identities(session));
                // The superuser passes every check, but is not every identity.
                identities.retain(|identity| identity.scheme != Identity::SUPER);
                if named.as_ref().is_some_and(|named| roles::is(named, &identities))
                    || identities.iter().any(|identity| identity.public_name() == name)
                {
                    matching.push(session);
                }
            }
        }
        Ok(matching)
    }

    /// Returns this member's local details of the sessions.
    pub(super) fn own_details(&self, sessions: &[SessionId]) -> BTreeMap<SessionId, SessionDetails> {
        let identities = self.coordinator.local().identities_of(sessions);
        let facts = |(session, identities): (&SessionId, Vec<Identity>)| {
            let silence = self.coordinator.sessions().idle_time(*session);
            let silent_ms = silence.map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
            (*session, SessionDetails { identities, silent_ms })
        };
        sessions.iter().zip(identities).map(facts).collect()
    }

    /// Describes the client of each session. For one that is not connected, this is its latest connection. The
    /// description of a session outside `scope` is empty.
    pub async fn clients(&self, scope: &Scope, sessions: Vec<SessionId>) -> Vec<v1::SessionClient> {
        let (details, labels) = tokio::join!(self.details(sessions.clone()), self.labels(scope, &sessions));
        let describe = |session: SessionId| {
            let team =
                self.coordinator.view().with_state(|state| self.coordinator.local().team_of(state, session));
            if !scope.includes(team.as_ref()) {
                return v1::SessionClient::default();
            }
            let SessionDetails { mut identities, silent_ms } =
                details.get(&session).cloned().unwrap_or_default();
            let is_connected = !identities.is_empty();
            if !is_connected {
                identities = self.coordinator.local().last_identities(session);
            }
            v1::SessionClient {
                is_connected,
                idle_ms: silent_ms,
                label: labels.get(&session).cloned().unwrap_or_default(),
                ..describe_client(&identities, team.as_deref())
            }
        };
        sessions.into_iter().map(describe).collect()
    }

    /// Returns the labels of those sessions that are within `scope`. Only the member that a client has last connected
    /// to knows its label, so that of a dead client lasts as long as that member runs.
    pub async fn labels(&self, scope: &Scope, sessions: &[SessionId]) -> BTreeMap<SessionId, String> {
        let mut by_member: BTreeMap<MemberId, Vec<SessionId>> = BTreeMap::new();
        self.coordinator.view().with_state(|state| {
            for view in sessions.iter().filter_map(|session| state.session(*session)) {
                if scope.includes(self.coordinator.local().team_of(state, view.session).as_ref()) {
                    by_member.entry(view.member).or_default().push(view.session);
                }
            }
        });
        let pending = by_member.into_iter().map(|(member, sessions)| async move {
            if member == self.coordinator.member() {
                return self.own_labels(&sessions);
            }
            match self.coordinator.replica().peers().query(member.0, &PeerRequest::Labels(sessions)).await {
                Ok(PeerResponse::Labels(labels)) => labels,
                Ok(_) | Err(_) => BTreeMap::new(),
            }
        });
        futures_util::future::join_all(pending).await.into_iter().flatten().collect()
    }

    /// Returns the labels that this member knows.
    pub(super) fn own_labels(&self, sessions: &[SessionId]) -> BTreeMap<SessionId, String> {
        sessions.iter().map(|session| (*session, self.coordinator.local().label_of(*session))).collect()
    }

    /// Collects and merges the details of the sessions from all members. Members that time out are skipped.
    async fn details(&self, sessions: Vec<SessionId>) -> BTreeMap<SessionId, SessionDetails> {
        let mut known = self.own_details(&sessions);
        let request = PeerRequest::Sessions(sessions);
        let others = other_members(&self.coordinator).into_iter();
        let pending = others.map(|member| self.coordinator.replica().peers().query(member.0, &request));
        for response in futures_util::future::join_all(pending).await {
            let Ok(PeerResponse::Sessions(theirs)) = response else { continue };
            for (session, facts) in theirs {
                let known = known.entry(session).or_default();
                known.silent_ms = known.silent_ms.or(facts.silent_ms);
                if known.identities.is_empty() {
                    known.identities = facts.identities;
                }
            }
        }
        known
    }
}

/// Names a session's client by its address, its other identities and its team.
pub(crate) fn describe_client(identities: &[Identity], team: Option<&str>) -> v1::SessionClient {
    let others = identities.iter().filter(|identity| identity.scheme != "ip");
    v1::SessionClient {
        address: client_of(identities).map(|address| address.to_string()).unwrap_or_default(),
        identities: others.map(Identity::public_name).collect(),
        team: team.unwrap_or_default().into(),
        ..Default::default()
    }
}
