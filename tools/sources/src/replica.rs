//! Elects the one replica of a source that syncs.
//!
//! Invariants:
//! - A replica holds the lock only while it can read the other system and write the source's record. So another replica takes
//!   over from one that is cut off, and the members need only the lock to know whether a source is up to date.
//! - A holder lists that system after it has acquired the lock, so it never undoes its predecessor's newer writes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use quorate::failover::Backoff;
use quorate::recipes::Lock;
use quorate::{Client, Error, ErrorKind, Result};
use quorate_backup::Report;
use quorate_core::registry::source::{self, SourceRecord};

use crate::departed::Departed;
use crate::failures::RETRY_BACKOFF;
use crate::registry::Registry;
use crate::syncer::{Syncer, bind, watch};
use crate::{Event, Options, Source};

/// Syncs whenever this replica holds the source's lock, and replaces `client` when its session expires. Returns only
/// if the client is closed, or is denied from the start.
pub async fn run(client: &mut Client, system: &impl Source, options: &Options, report: &dyn Report) -> Error {
    let mut replica = Replica { system, options, report, backoff: RETRY_BACKOFF, has_queued: false };
    loop {
        let identity = wait_until_readable(client, system, options, report).await;
        match replica.contend(client, &identity).await {
            Ok(()) => report
                .warn("released the lock, because the source cannot be read or its status cannot be written"),
            Err(error)
                if error == Error::Closed || error.kind() == ErrorKind::NoAuth && !replica.has_queued =>
            {
                return error;
            }
            Err(error) => report.warn(&format!("not syncing: {error}; retrying")),
        }
        replica.backoff.wait().await;
    }
}

/// Waits until a scope can be listed, and returns the system's identity.
async fn wait_until_readable(
    client: &Client,
    system: &impl Source,
    options: &Options,
    report: &dyn Report,
) -> BTreeSet<String> {
    let mut identity = BTreeSet::new();
    let mut events = watch(client, system, options);
    let mut reported = BTreeMap::new();
    while let Some((scope, event)) = events.next().await {
        match event {
            Event::Identity(given) => identity = given,
            Event::Listed => break,
            Event::Failed(reason) if reported.get(&scope) != Some(&reason) => {
                report.warn(&format!("{reason}; retrying"));
                reported.insert(scope, reason);
            }
            _ => {}
        }
    }
    identity
}

struct Replica<'a, S> {
    system: &'a S,
    options: &'a Options,
    report: &'a dyn Report,
    backoff: Backoff,
    /// Whether the replica was ever allowed to queue for the lock. A later denial may pass.
    has_queued: bool,
}

impl<S: Source> Replica<'_, S> {
    /// Waits for the lock, and syncs until it is lost or the syncer is cut off.
    async fn contend(&mut self, client: &mut Client, identity: &BTreeSet<String>) -> Result<()> {
        *client = client.ensure_session().await?;
        let source = self.options.source.as_str();
        client.ensure_path(&source::path(source)).await?;
        // A replica of another system must not even queue: its contender would keep the source from becoming stale.
        bind(&mut read_record(client, source).await?, self.system, identity)?;
        // The same holds for one that may not write. The cluster checks the right before this impossible version.
        if let Err(error) = client.set(&source::path(source), "").version(i32::MIN).await
            && error.kind() != ErrorKind::BadVersion
        {
            return Err(error);
        }
        let lock = Lock::new(client, source::lock_path(source)).data(self.options.replica.clone());
        let guard = lock.try_acquire().await?;
        self.has_queued = true;
        self.report.note(&format!("waiting for the lock of the source {source}"));
        let guard = match guard {
            Some(guard) => guard,
            None => lock.acquire().await?,
        };
        self.backoff.reset();
        self.report.note(&format!("syncing the source {source}"));
        let departed = &Departed::default();
        let registry = Registry { client, source, token: guard.token(), merge: S::merge, departed };
        let syncer =
            Syncer::new(self.system, self.options, self.report, registry, read_record(client, source).await?);
        tokio::select! {
            error = guard.lost() => Err(error),
            outcome = syncer.run() => outcome,
        }
    }
}

async fn read_record(client: &Client, source: &str) -> Result<SourceRecord> {
    let node = client.get(&source::path(source)).await?;
    Ok(SourceRecord::decode(&node.data.unwrap_or_default()).unwrap_or_default())
}
