//! Tracks demand: the number of requests waiting for a service, as reported by its callers. For a service
//! that is scaled to zero, the callers are the only source of this number.
//!
//! Each caller has a TTL node below `/quorate/demand/NAMESPACE/SERVICE`, so every member reports the same
//! total. Further nodes there hold the service's last load, which outlives the instances that reported it.

use quorate_coordination::Coordinator;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::reply::children_or_empty;
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_core::registry::ServiceName;
use quorate_core::registry::names::check_label;
use quorate_core::ring::hash_key;
use quorate_core::tree::znode::CreateMode;

use crate::Directory;

const ROOT: &str = "/quorate/demand";
/// How long a caller's demand report stays valid, in milliseconds.
const REPORT_TTL_MS: i64 = 60_000;
/// An unchanged report is rewritten only after this many milliseconds.
const REFRESH_INTERVAL_MS: i64 = 20_000;
/// Maximum number of callers with a report for one service.
const CALLERS_MAX: usize = 1_000;

/// The name of the node with the last load. The dot keeps callers from having that name.
const LAST_LOAD: &str = "last.load";
/// Precedes the value of each further load. Older members would count a plain number there as waiting requests.
const LOAD_PREFIX: &str = "load=";
/// How long the last load is kept after the autoscaler's last request, in milliseconds: a day.
const LAST_LOAD_TTL_MS: i64 = 86_400_000;
/// The most loads that are stored for one service. Each kind of trigger has two.
const LAST_LOADS_MAX: usize = 128;

fn demand_path(service: &ServiceName) -> String {
    format!("{ROOT}/{}/{}", service.namespace(), service.service())
}

/// Stores and sums the callers' reports.
#[derive(Debug)]
pub struct Demand {
    coordinator: Coordinator,
    directory: Directory,
}

/// A load that outlives the instances that reported it.
#[derive(Debug)]
pub struct LastLoad<'a> {
    demand: &'a Demand,
    service: &'a ServiceName,
    node: String,
    stored_at: i64,
    is_within_limit: bool,
    /// The stored load, or 0.
    pub load: f64,
}

impl LastLoad<'_> {
    /// Returns what `decide` makes of the new `load`, and stores that load if the decision differs from the last one.
    pub async fn update<T: PartialEq>(self, load: f64, decide: impl Fn(f64) -> T) -> T {
        let LastLoad { demand, service, .. } = self;
        let permille = (load * 1000.0).round();
        let decision = decide(permille / 1000.0);
        let is_expiring = demand.coordinator.view().cluster_time().0 - self.stored_at > LAST_LOAD_TTL_MS / 2;
        let is_due = decision != decide(self.load) || is_expiring && decision != decide(0.0);
        if is_due && self.is_within_limit {
            let written = demand
                .store(service, &self.node, permille as u32, LAST_LOAD_TTL_MS, &[Identity::superuser()])
                .await;
            // Scaling must go on while the cluster rejects writes. The next request tries again.
            if let Err(error) = written {
                tracing::debug!(%service, %error, "failed to store the service's last load");
            }
        }
        decision
    }
}

impl Demand {
    pub(crate) fn new(coordinator: Coordinator, directory: Directory) -> Demand {
        Demand { coordinator, directory }
    }

    /// Records how many of `caller`'s requests are waiting for `service`.
    ///
    /// # Errors
    /// `BadArguments` if `caller` is not a valid label; `TooLarge` for too many callers; `NoAuth` if roles
    /// deny access to the service.
    pub async fn report(
        &self,
        service: &ServiceName,
        caller: &str,
        waiting: u32,
        identities: &[Identity],
    ) -> Result<(), Error> {
        check_label("caller", caller)?;
        self.directory.check_readable(service, identities)?;
        let mut known = self.reports_of(&demand_path(service))?;
        known.retain(|(name, ..)| !name.starts_with(LAST_LOAD));
        let now = self.coordinator.view().with_state(|state| state.time().0);
        let own = known.iter().find(|(name, ..)| name == caller);
        if own.is_some_and(|(_, reported, at)| *reported == waiting && now - at < REFRESH_INTERVAL_MS)
            || own.is_none() && waiting == 0
        {
            return Ok(());
        }
        if own.is_none() && known.len() >= CALLERS_MAX {
            return Err(Error::new(
                ErrorKind::TooLarge,
                format!("caller: the limit of {CALLERS_MAX} callers per service is reached"),
            ));
        }
        self.store(service, caller, waiting, REPORT_TTL_MS, identities).await
    }

    /// Returns the load that an autoscaler has last stored for a service under `key`. The caller must have passed a read
    /// barrier.
    ///
    /// # Errors
    /// The stored load cannot be read.
    pub fn last_load<'a>(
        &'a self,
        service: &'a ServiceName,
        key: Option<String>,
    ) -> Result<LastLoad<'a>, Error> {
        let node = key.map_or(LAST_LOAD.into(), |key| format!("{LAST_LOAD}.{:x}", hash_key(key)));
        let reports = self.reports_of(&demand_path(service))?;
        let stored = reports.iter().find(|(name, ..)| *name == node);
        let (load, stored_at) =
            stored.map_or((0.0, 0), |(_, permille, at)| (f64::from(*permille) / 1000.0, *at));
        let loads = reports.iter().filter(|(name, ..)| name.starts_with(LAST_LOAD)).count();
        let is_within_limit = node == LAST_LOAD || stored.is_some() || loads < LAST_LOADS_MAX;
        Ok(LastLoad { demand: self, service, node, stored_at, is_within_limit, load })
    }

    /// Returns whether callers have waited for the service, or it has had load, not long ago.
    pub fn is_known(&self, service: &ServiceName) -> bool {
        self.directory.stat(&demand_path(service)).is_some_and(|stat| stat.num_children > 0)
    }

    async fn store(
        &self,
        service: &ServiceName,
        name: &str,
        value: u32,
        ttl_ms: i64,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let parent = demand_path(service);
        let path = format!("{parent}/{name}");
        let prefix = if name.starts_with(LAST_LOAD) && name != LAST_LOAD { LOAD_PREFIX } else { "" };
        let data = Some(format!("{prefix}{value}").into());
        match self.coordinator.system().set_status_node(&path, data.clone(), identities).await {
            Err(error) if error.kind == ErrorKind::NoNode => {}
            outcome => return outcome,
        }
        let above = &parent[..parent.rfind('/').unwrap_or_default()];
        let parents = [
            ("/quorate".to_owned(), CreateMode::Persistent),
            (ROOT.to_owned(), CreateMode::Persistent),
            (above.to_owned(), CreateMode::Container),
            (parent.clone(), CreateMode::Container),
        ];
        self.coordinator.writes().create_missing_nodes(parents, identities).await?;
        let create = Create { path, data, acl: AclEntry::open(), mode: CreateMode::Ttl { ttl_ms } };
        match self
            .coordinator
            .writes()
            .write(identities.to_vec(), Operation::Create(create), None)
            .await?
            .result
        {
            // A concurrent report from the same caller created the node.
            Err(error) if error.kind == ErrorKind::NodeExists => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// Returns the number of requests waiting for `service`, summed over the reports of the last minute.
    ///
    /// # Errors
    /// `Unavailable` without a quorum.
    pub async fn waiting(&self, service: &ServiceName) -> Result<u64, Error> {
        self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        let now = self.coordinator.view().with_state(|state| state.time().0);
        let reports = self.reports_of(&demand_path(service))?;
        Ok(reports
            .iter()
            .filter(|(name, _, at)| !name.starts_with(LAST_LOAD) && now - at < REPORT_TTL_MS)
            .map(|(_, waiting, _)| u64::from(*waiting))
            .sum())
    }

    /// Returns the reports below `parent` as (caller, waiting requests, time in milliseconds).
    fn reports_of(&self, parent: &str) -> Result<Vec<(String, u32, i64)>, Error> {
        let list = ReadRequest::list(parent, ChildFields::ALL);
        let children = children_or_empty(self.coordinator.system().read_as_superuser(&list))?;
        let report = |child: quorate_core::operations::reply::Child| {
            let waiting = str::from_utf8(&child.data?).ok()?.trim_start_matches(LOAD_PREFIX).parse().ok()?;
            Some((child.name, waiting, child.stat?.mtime.0))
        };
        Ok(children.into_iter().filter_map(report).collect())
    }
}
