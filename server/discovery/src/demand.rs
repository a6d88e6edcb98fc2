//! Demand: how many requests wait for a service, as its callers report it. Of a service without instances nobody else could
//! know.
//!
//! Each caller has a node with a time to live below `/quorate/demand/NAMESPACE/SERVICE`, so every member tells the same.

use quorate_core::acl::{AclEntry, Identity};
use quorate_core::command::{Create, Operation};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::ServiceName;
use quorate_core::registry::names::check_label;
use quorate_core::reply::ReadResult;
use quorate_core::request::{Consistency, ReadRequest};
use quorate_core::znode::CreateMode;

use crate::Discovery;

const ROOT: &str = "/quorate/demand";
/// How long a report counts.
const KEPT_MS: i64 = 60_000;
/// A report that says the same again is written only after this.
const SAME_MS: i64 = 20_000;
/// Callers of one service that have something waiting.
const CALLERS_MAX: usize = 1_000;

fn place(service: &ServiceName) -> String {
    format!("{ROOT}/{}/{}", service.namespace(), service.service())
}

impl Discovery {
    /// Notes how many requests of a caller wait for a service.
    ///
    /// # Errors
    /// `BadArguments` for a caller that is no label; `TooLarge` for too many callers; `NoAuth` if roles close the
    /// service.
    pub async fn report_demand(
        &self,
        service: &ServiceName,
        caller: &str,
        waiting: u32,
        identities: &[Identity],
    ) -> Result<(), Error> {
        check_label("caller", caller)?;
        self.check_open(service, identities)?;
        let parent = place(service);
        let path = format!("{parent}/{caller}");
        let known = self.reports_of(&parent)?;
        let now = self.coordinator.local().with_state(|state| state.time().0);
        let own = known.iter().find(|(name, ..)| name == caller);
        if own.is_some_and(|(_, said, at)| *said == waiting && now - at < SAME_MS)
            || own.is_none() && waiting == 0
        {
            return Ok(());
        }
        if own.is_none() && known.len() >= CALLERS_MAX {
            return Err(Error::new(
                ErrorKind::TooLarge,
                format!("caller: {CALLERS_MAX} others wait already"),
            ));
        }
        let data = Some(waiting.to_string().into());
        match self.coordinator.set_status_node(&path, data.clone(), identities).await {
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
        self.coordinator.make_nodes(parents, identities).await?;
        let create = Create { path, data, acl: AclEntry::open(), mode: CreateMode::Ttl { ttl_ms: KEPT_MS } };
        match self.coordinator.write(identities.to_vec(), Operation::Create(create), None).await?.result {
            // The same caller said it twice at once.
            Err(error) if error.kind == ErrorKind::NodeExists => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// How many requests wait for a service, as the last minute's reports say.
    ///
    /// # Errors
    /// `Unavailable` without a quorum: nothing is known then.
    pub async fn demand(&self, service: &ServiceName) -> Result<u64, Error> {
        self.coordinator.wait_fresh(Consistency::Linearizable).await?;
        let now = self.coordinator.local().with_state(|state| state.time().0);
        let reports = self.reports_of(&place(service))?;
        Ok(reports
            .iter()
            .filter(|(_, _, at)| now - at < KEPT_MS)
            .map(|(_, waiting, _)| u64::from(*waiting))
            .sum())
    }

    /// Who said how much, and when.
    fn reports_of(&self, parent: &str) -> Result<Vec<(String, u32, i64)>, Error> {
        let list = ReadRequest::List {
            path: parent.to_owned(),
            after: None,
            limit: 0,
            with_stat: true,
            with_data: true,
            watch: None,
        };
        let children = match self.coordinator.local().read(&[Identity::superuser()], &list).result {
            Ok(ReadResult::Children { children, .. }) => children,
            Err(error) if error.kind == ErrorKind::NoNode => Vec::new(),
            Ok(other) => return Err(Error::new(ErrorKind::Internal, format!("a list answered {other:?}"))),
            Err(error) => return Err(error),
        };
        let report = |child: quorate_core::reply::Child| {
            let waiting = str::from_utf8(&child.data?).ok()?.parse().ok()?;
            Some((child.name, waiting, child.stat?.mtime.0))
        };
        Ok(children.into_iter().filter_map(report).collect())
    }
}
