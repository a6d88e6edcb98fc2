//! Describes one session. The state has what it holds, its member knows its connection, and the leader its heartbeats.

use std::time::Duration;

use quorate_consensus::peers::messages::PeerRequest;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::command::queue_number;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::ReadRequest;
use quorate_core::state::{Caller, State};
use quorate_core::tree::path::last_name;
use quorate_proto::v1;
use quorate_state::local_state::SessionRecord;

use super::{Diagnostics, Scope};
use crate::sessions::describe_client;

/// How long a session's requests are counted.
const SAMPLE: Duration = Duration::from_secs(1);
/// The maximum number of a session's nodes in one response.
const PATHS_MAX: usize = 500;

impl Diagnostics {
    /// Describes a session that lives or has ended recently. Works without a quorum.
    ///
    /// # Errors
    /// `SessionExpired` if no member knows such a session within `scope`.
    pub async fn session(&self, scope: &Scope, session: SessionId) -> Result<v1::GetSessionResponse, Error> {
        let request = PeerRequest::Session(session);
        let (own, (mut reports, _)) = tokio::join!(
            self.own_session(session),
            self.ask_others::<v1::GetSessionResponse>(&request, SAMPLE)
        );
        reports.push(own);
        let idle_ms = reports.iter().find_map(|report| report.client.as_ref()?.idle_ms);
        // An end is final, and otherwise the member with the latest connection knows the most.
        let best = reports.into_iter().max_by_key(|report| {
            let client = report.client.as_ref()?;
            Some((
                report.ended_ms.is_some(),
                client.is_connected,
                report.port != 0 || !client.label.is_empty(),
                !client.address.is_empty(),
            ))
        });
        let mut response = best.unwrap_or_default();
        match &mut response.client {
            Some(client) if scope.includes(Some(&client.team.as_str().into())) => client.idle_ms = idle_ms,
            _ => {
                let detail = format!("no such session: {session} never existed, or ended too long ago");
                return Err(Error::new(ErrorKind::SessionExpired, detail));
            }
        }
        let add = || self.coordinator.view().with_state(|state| add_holdings(state, session, &mut response));
        self.coordinator.reads().run_long_read(add).await;
        Ok(response)
    }

    /// Returns what only this member may know of a session. Without any knowledge, the result has no client.
    pub(super) async fn own_session(&self, session: SessionId) -> v1::GetSessionResponse {
        let Some(record) = self.record_of(session) else { return v1::GetSessionResponse::default() };
        let watches = self.coordinator.local().watch_count_of(session);
        let scope = record.team.clone().map_or(Scope::All, Scope::Team);
        let counts = if watches.is_some() { self.count(SAMPLE, 1, &scope).await.ok() } else { None };
        let usage =
            counts.map(|counts| counts.sessions.rows.get(&Some(session)).copied().unwrap_or_default());
        v1::GetSessionResponse {
            client: Some(v1::SessionClient {
                is_connected: watches.is_some(),
                idle_ms: self.coordinator.sessions().idle_time(session).map(|idle| idle.as_millis() as u64),
                label: record.label,
                ..describe_client(&record.identities, record.team.as_deref())
            }),
            port: record.port.unwrap_or(0).into(),
            load: usage.map(|usage| super::top::load_entry((session.to_string(), usage))),
            watches: watches.unwrap_or(0) as u64,
            end_reason: record.ending.map(|ending| ending.reason.into()).unwrap_or_default(),
            ended_ms: record.ending.map(|ending| ending.time.0),
            ..Default::default()
        }
    }

    /// Returns a session's record, with the identities that its connection to this member has now.
    pub(super) fn record_of(&self, session: SessionId) -> Option<SessionRecord> {
        let local = self.coordinator.local();
        let imported = || local.with_state(|state| state.session(session)).map(|_| SessionRecord::default());
        let mut record = local.session_record(session).or_else(imported)?;
        if let Some(current) = local.identities_of(&[session]).pop().filter(|current| !current.is_empty()) {
            record.identities = current;
        }
        record.team = record.team.or_else(|| local.with_state(|state| local.team_of(state, session)));
        Some(record)
    }
}

fn add_holdings(state: &State, session: SessionId, response: &mut v1::GetSessionResponse) {
    let Some(view) = state.session(session) else { return };
    response.member_id = view.member.0;
    response.timeout_ms = view.timeout_ms;
    response.ephemerals = view.ephemerals;
    let owner = Caller { identities: &[Identity::superuser()], session: Some(session) };
    if let Ok(ReadResult::Ephemerals(mut paths)) =
        state.read(&ReadRequest::Ephemerals { prefix: "/".into() }, &owner)
    {
        paths.sort_by_key(|path| queue_number(last_name(path)).is_none());
        paths.truncate(PATHS_MAX);
        response.paths = paths;
    }
}
