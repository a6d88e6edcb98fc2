//! What an operator on call asks of all members at once: what has happened, and who causes the load.
//!
//! - `recorder` turns changes of the leader, the membership and the health findings into events;
//! - `event_file` keeps them on each member, outside the Raft log, so that they can be read without a quorum;
//! - `top` sums up the members' samples of their load;
//! - `session` and `quotas` merge what each member knows of one session, and of the usage of quotas.

mod event_file;
mod incidents;
mod quotas;
mod recorder;
mod session;
mod top;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use quorate_consensus::peers::messages::{PeerRequest, PeerResponse, rejected};
use quorate_consensus::peers::routes::Topic;
use quorate_coordination::Coordinator;
use quorate_proto::v1;
use quorate_transport::peer::PeerError;

use self::recorder::Recorder;
use crate::Monitor;

/// Members that notice the same thing within this many milliseconds have seen one event.
const SAME_EVENT_MS: i64 = 10_000;

/// Whose sessions, load and usage a caller may see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Those of all clients.
    All,
    /// Those of one team.
    Team(Arc<str>),
}

impl Scope {
    /// Returns whether the scope has something that belongs to `team`, or to none.
    pub fn includes(&self, team: Option<&Arc<str>>) -> bool {
        match self {
            Scope::All => true,
            Scope::Team(own) => team == Some(own),
        }
    }
}

/// Collects events and load from all members. Cheap to clone. Frontends authorize the caller first.
#[derive(Clone, Debug)]
pub struct Diagnostics {
    coordinator: Coordinator,
    monitor: Monitor,
    /// This member's events, oldest first.
    events: Arc<Mutex<Vec<v1::ClusterEvent>>>,
}

impl Diagnostics {
    /// Creates the handle. The caller spawns [`Diagnostics::run`].
    pub fn new(coordinator: Coordinator, monitor: Monitor) -> Diagnostics {
        Diagnostics { coordinator, monitor, events: Arc::default() }
    }

    /// Records events in `data_dir`, and serves the other members, for as long as the member runs.
    pub async fn run(self, data_dir: PathBuf) {
        let served = self.clone();
        let _route = self
            .coordinator
            .replica()
            .serve(Topic::Diagnostics, move |_, request| served.clone().handle_peer(request));
        Recorder::open(&self, data_dir).await.run().await;
    }

    /// Returns the events of all members that respond, oldest first.
    pub async fn events(&self) -> v1::ListEventsResponse {
        let (reports, missing_members) =
            self.ask_others::<v1::ListEventsResponse>(&PeerRequest::Events, Duration::ZERO).await;
        let all = reports.into_iter().chain([self.own_events()]).flat_map(|report| report.events);
        v1::ListEventsResponse { events: merge(all.collect()), missing_members }
    }

    fn own_events(&self) -> v1::ListEventsResponse {
        let reporters = vec![self.coordinator.member().0];
        let sign =
            |event: &v1::ClusterEvent| v1::ClusterEvent { reporters: reporters.clone(), ..event.clone() };
        v1::ListEventsResponse {
            events: self.events.lock().iter().map(sign).collect(),
            missing_members: Vec::new(),
        }
    }

    async fn handle_peer(self, request: PeerRequest) -> Result<PeerResponse, PeerError> {
        let report = match request {
            PeerRequest::Events => self.own_events().encode_to_vec(),
            PeerRequest::Top(request) => self.report_load(request, Scope::All).await?,
            PeerRequest::TeamTop(request, team) => {
                self.report_load(request, Scope::Team(team.into())).await?
            }
            PeerRequest::Session(session) => self.own_session(session).await.encode_to_vec(),
            PeerRequest::Quotas => v1::ListQuotasResponse { quotas: self.own_quotas() }.encode_to_vec(),
            _ => return Err(rejected("not a diagnostic request")),
        };
        Ok(PeerResponse::Report(Bytes::from(report)))
    }

    async fn report_load(&self, request: Bytes, scope: Scope) -> Result<Vec<u8>, PeerError> {
        let request = v1::TopRequest::decode(request).map_err(rejected)?;
        Ok(self.own_load(request, &scope).await.map_err(rejected)?.encode_to_vec())
    }

    /// Sends a request that takes `duration` to the other members. Returns their reports, and those without one.
    async fn ask_others<M: Message + Default>(
        &self,
        request: &PeerRequest,
        duration: Duration,
    ) -> (Vec<M>, Vec<u64>) {
        let replica = self.coordinator.replica();
        let others = replica.members().into_iter().map(|member| member.id.0);
        let calls = others.filter(|id| *id != self.coordinator.member().0).map(|id| async move {
            match replica
                .peers()
                .call(id, request, duration + replica.timing().of_peer(id).quorum_round())
                .await
            {
                Ok(PeerResponse::Report(report)) => M::decode(report).map_err(|_| id),
                Ok(_) | Err(_) => Err(id),
            }
        });
        let (mut reports, mut missing) = (Vec::new(), Vec::new());
        for response in join_all(calls).await {
            match response {
                Ok(report) => reports.push(report),
                Err(id) => missing.push(id),
            }
        }
        (reports, missing)
    }
}

/// Sorts events by time, and combines those that different members have recorded of the same thing.
fn merge(mut events: Vec<v1::ClusterEvent>) -> Vec<v1::ClusterEvent> {
    events.sort_by_key(|event| event.time_ms);
    let mut merged: Vec<v1::ClusterEvent> = Vec::new();
    for event in events {
        // A term has one election, however late a member learns of it.
        let since = if event.term > 0 { i64::MIN } else { event.time_ms.saturating_sub(SAME_EVENT_MS) };
        let mut recent = merged.iter_mut().rev().take_while(|earlier| earlier.time_ms >= since);
        let same = recent.find(|earlier| {
            (&earlier.kind, earlier.member_id, earlier.is_resolved, earlier.term)
                == (&event.kind, event.member_id, event.is_resolved, event.term)
                && (event.term > 0 || !event.reporters.iter().any(|id| earlier.reporters.contains(id)))
        });
        match same {
            Some(earlier) => {
                earlier.reporters.extend(event.reporters);
                earlier.reporters.sort_unstable();
                earlier.reporters.dedup();
            }
            None => merged.push(event),
        }
    }
    merged
}
