//! Reconciles each service that changes on either side, while this replica holds the source's lock.
//!
//! A service is written only while its scope is completely listed, from the system that the source is bound to.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered, select_all};
use quorate::{Client, Error, Result};
use quorate_backup::Report;
use quorate_core::registry::ServiceName;
use quorate_core::registry::source::SourceRecord;
use tokio::time::{MissedTickBehavior, interval};

use crate::failures::{Failures, Subject};
use crate::queue::{Priority, Queue};
use crate::registry::{Reconciled, Registry};
use crate::{Desired, Event, Extent, Options, Scope, Source};

/// How often retries are started and the source's record is updated.
const TICK: Duration = Duration::from_millis(200);
/// The number of failures, and of notes, in the source's record. The log has all of them.
const REPORTS_MAX: usize = 50;

/// Binds a source to the system with this identity, unless it is bound to another.
pub(crate) fn bind(
    record: &mut SourceRecord,
    system: &impl Source,
    identity: &BTreeSet<String>,
) -> Result<()> {
    if !record.cluster.is_empty() && record.cluster.is_disjoint(identity) {
        return Err(Error::BadArguments(system.explain_binding()));
    }
    record.cluster.extend(identity.iter().cloned());
    Ok(())
}

pub(crate) fn watch<S: Source>(
    client: &Client,
    system: &S,
    options: &Options,
) -> BoxStream<'static, (Scope, Event<S::Change>)> {
    let watch = |scope: Scope| system.watch(client, &scope).map(move |event| (scope.clone(), event)).boxed();
    select_all(options.scopes().into_iter().map(watch)).boxed()
}

/// The state of the replica that holds the lock.
pub(crate) struct Syncer<'a, S: Source> {
    system: &'a S,
    options: &'a Options,
    report: &'a dyn Report,
    registry: Registry<'a>,
    views: BTreeMap<Scope, S::View>,
    /// The scopes whose views are complete. In the others, the absence of an instance means nothing.
    listed: BTreeSet<Scope>,
    queue: Queue,
    /// The services to reconcile after the next list, because they may have or need instances.
    known: BTreeSet<ServiceName>,
    notes: BTreeMap<ServiceName, BTreeSet<String>>,
    failures: Failures<'a>,
    /// The source's binding and its admitted namespaces, which outlast a syncer.
    inherited: SourceRecord,
    /// The record that this syncer has last written.
    stored: Option<SourceRecord>,
}

impl<'a, S: Source> Syncer<'a, S> {
    pub fn new(
        system: &'a S,
        options: &'a Options,
        report: &'a dyn Report,
        registry: Registry<'a>,
        inherited: SourceRecord,
    ) -> Syncer<'a, S> {
        Syncer {
            system,
            options,
            report,
            registry,
            views: options.scopes().into_iter().map(|scope| (scope, S::View::default())).collect(),
            listed: BTreeSet::new(),
            queue: Queue::default(),
            known: BTreeSet::new(),
            notes: BTreeMap::new(),
            failures: Failures::new(report),
            inherited,
            stored: None,
        }
    }

    pub async fn run(mut self) -> Result<()> {
        let registry = self.registry;
        // Namespaces that an earlier syncer had selected may still have its instances.
        self.known.extend(registry.services(&None).await?);
        let mut events = watch(registry.client, self.system, self.options);
        let mut changes =
            select_all(self.options.scopes().into_iter().map(|scope| Box::pin(registry.changes(scope))));
        let mut running = FuturesUnordered::new();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.is_cut_off() {
            while let Some((name, extent, desired)) = self.next_service().await {
                running.push(async move {
                    (registry.reconcile(&name, &extent, &desired).await, name, extent, desired)
                });
            }
            tokio::select! {
                Some((scope, event)) = events.next() => {
                    let is_binding = matches!(event, Event::Identity(_));
                    self.observe(scope, event)?;
                    // The binding protects the instances, so it is stored before them.
                    if is_binding {
                        self.publish().await;
                    }
                }
                Some((scope, changed)) = changes.next() => {
                    let outcome = changed.map(|(names, extent)| self.queue.add(names, &extent, Priority::Scan));
                    self.failures.record(Subject::Registry(scope), outcome);
                }
                Some((outcome, name, extent, desired)) = running.next() => self.finish(name, &extent, desired, outcome),
                _ = tick.tick() => {
                    self.queue.add(self.failures.take_due(), &Extent::All, Priority::Change);
                    self.queue.add(self.views.values_mut().flat_map(S::take_due), &Extent::All, Priority::Removal);
                    self.publish().await;
                }
            }
        }
        Ok(())
    }

    fn is_cut_off(&self) -> bool {
        // Without its record, a syncer cannot report what is stale.
        self.failures.is_reported(&Subject::Record)
            || self.views.keys().all(|scope| self.failures.is_reported(&Subject::Source(scope.clone())))
    }

    fn observe(&mut self, scope: Scope, event: Event<S::Change>) -> Result<()> {
        let view = self.views.entry(scope.clone()).or_default();
        match event {
            Event::Identity(identity) => bind(&mut self.inherited, self.system, &identity)?,
            Event::Warning(text) => self.report.warn(&text),
            Event::Changed(change) => {
                let priority =
                    if S::is_removal(view, &change) { Priority::Removal } else { Priority::Change };
                let (names, extent) = self.system.apply(view, change);
                self.queue.add(names, &extent, priority);
            }
            Event::Listed => {
                self.listed.insert(scope.clone());
                // An operator who starts a source chooses the namespaces that it has then.
                self.inherited
                    .admitted_namespaces
                    .get_or_insert_with(|| S::namespaces(view))
                    .extend(scope.clone());
                let is_affected = |name: &&ServiceName| {
                    scope.as_deref() == Some(name.namespace())
                        || !self.options.namespaces.contains(name.namespace())
                };
                self.queue.add(self.known.iter().filter(is_affected).cloned(), &Extent::All, Priority::Scan);
                self.failures.record(Subject::Source(scope), Ok::<_, Error>(()));
            }
            Event::Failed(reason) => {
                *view = S::View::default();
                self.listed.remove(&scope);
                self.failures.record(Subject::Source(scope), Err(reason));
            }
        }
        Ok(())
    }

    async fn next_service(&mut self) -> Option<(ServiceName, Extent, Desired)> {
        loop {
            let (name, mut extent) = self.queue.start()?;
            // Only the whole service shows that a failure is over.
            let subjects = [Subject::Service(name.clone()), Subject::Additions(name.clone())];
            if subjects.iter().any(|subject| self.failures.contains(subject)) {
                extent = Extent::All;
            }
            self.known.insert(name.clone());
            let problem = match self.desired(&name, &extent) {
                None => None,
                Some(Err(reason)) => Some(reason),
                Some(Ok(desired)) if desired.instances.is_empty() && desired.ring_key.is_none() => {
                    return Some((name, extent, desired));
                }
                Some(Ok(desired)) => match self.admit(name.namespace()).await {
                    Ok(()) => return Some((name, extent, desired)),
                    Err(error) => Some(error.to_string()),
                },
            };
            if let Some(problem) = problem {
                self.failures.record(Subject::Service(name.clone()), Err(problem));
            }
            self.queue.finish(&name);
        }
    }

    /// Returns `None` until the service's scope is listed.
    fn desired(&self, name: &ServiceName, extent: &Extent) -> Option<Result<Desired, String>> {
        let own = Some(name.namespace().into());
        match self.views.get_key_value(&None).or(self.views.get_key_value(&own)) {
            Some((scope, view)) => {
                self.listed.contains(scope).then(|| self.system.desired(view, name, extent))
            }
            // The namespace is not selected. But a selected one that cannot be listed may be its misspelled name.
            None => (self.listed.len() == self.views.len()).then(|| Ok(Desired::default())),
        }
    }

    /// Rejects a new namespace that has a team's name, because its owner could take that team's traffic.
    async fn admit(&mut self, namespace: &str) -> Result<()> {
        let admitted = self.inherited.admitted_namespaces.get_or_insert_default();
        if !admitted.contains(namespace)
            && !self.options.team_namespaces.contains(namespace)
            && self.registry.is_team(namespace).await?
        {
            return Err(Error::BadArguments(format!(
                "the new namespace {namespace} has the name of a team; if it is that team's, add --team-namespaces {namespace}"
            )));
        }
        admitted.insert(namespace.into());
        Ok(())
    }

    fn finish(
        &mut self,
        name: ServiceName,
        extent: &Extent,
        mut desired: Desired,
        outcome: Result<Reconciled>,
    ) {
        self.queue.finish(&name);
        let before = self.notes.remove(&name).unwrap_or_default();
        desired.notes.difference(&before).for_each(|note| self.report.warn(note));
        // A note about another instance may still hold.
        if *extent != Extent::All {
            desired.notes.extend(before);
        }
        let is_empty = *extent == Extent::All && desired.is_empty();
        if !desired.notes.is_empty() {
            self.notes.insert(name.clone(), desired.notes);
        } else if is_empty && outcome.is_ok() {
            self.known.remove(&name);
        }
        self.failures.record(Subject::Service(name.clone()), outcome.as_ref().map(drop));
        let Ok(Reconciled { deleted, additions }) = outcome else { return };
        // Replicas with different options would otherwise go unnoticed.
        if deleted > 0 && is_empty {
            self.report.note(&format!(
                "deleted all {deleted} instances of {name}: the source has none, or it is no longer selected"
            ));
        }
        self.failures.record(Subject::Additions(name), additions);
    }

    /// Writes the source's record if it has changed.
    async fn publish(&mut self) {
        let mut record = SourceRecord {
            stale_after_ms: self.options.stale_after.as_millis().try_into().unwrap_or(u64::MAX),
            selected_namespaces: self.options.namespaces.clone(),
            admitted_namespaces: self.inherited.admitted_namespaces.clone(),
            cluster: self.inherited.cluster.clone(),
            failures: self
                .failures
                .reported(Duration::ZERO)
                .map(|(_, message)| message.clone())
                .take(REPORTS_MAX)
                .collect(),
            notes: self.notes.values().flatten().take(REPORTS_MAX).cloned().collect(),
            ..SourceRecord::default()
        };
        for (subject, _) in self.failures.reported(self.options.stale_after) {
            match subject {
                Subject::Source(namespace) => record.stale_namespaces.extend(namespace.clone()),
                Subject::Service(name) => _ = record.stale_services.insert(name.to_string()),
                Subject::Registry(_) | Subject::Record | Subject::Additions(_) => {}
            }
        }
        if self.failures.must_wait(&Subject::Record) || self.stored.as_ref() == Some(&record) {
            return;
        }
        let outcome = self.registry.set_record(&record).await;
        self.stored = outcome.is_ok().then_some(record);
        self.failures.record(Subject::Record, outcome);
    }
}
