//! What keeps failing in a syncer: when it is tried again, and when it is reported.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::Result;
use quorate::failover::Backoff;
use quorate_backup::Report;
use quorate_core::registry::ServiceName;
use tokio::time::Instant;

use crate::Scope;

pub(crate) const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// A failure is reported once it has occurred this often in a row. Conflicts and expired watches are normal.
const FAILURES_MIN: u32 = 4;
/// Or once it has recurred after this long, because an attempt that hangs is slow to fail.
const FAILING_MIN: Duration = Duration::from_secs(10);

/// Something that can fail on its own.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Watching the other system.
    Source(Scope),
    Registry(Scope),
    Record,
    /// Keeping the stored instances of a service current.
    Service(ServiceName),
    /// Adding its new instances.
    Additions(ServiceName),
}

impl Subject {
    pub fn describe(&self, reason: &str) -> String {
        match self {
            Subject::Source(_) => reason.into(),
            Subject::Registry(_) => format!("cannot watch the registry: {reason}"),
            Subject::Record => format!("cannot store the source's status: {reason}"),
            Subject::Service(name) | Subject::Additions(name) => format!("cannot update {name}: {reason}"),
        }
    }
}

struct Failure {
    count: u32,
    since: Instant,
    /// What was reported, once the failure has persisted.
    message: Option<String>,
    backoff: Backoff,
    retry_at: Option<Instant>,
}

pub(crate) struct Failures<'a> {
    report: &'a dyn Report,
    by_subject: BTreeMap<Subject, Failure>,
}

impl Failures<'_> {
    pub fn new(report: &dyn Report) -> Failures<'_> {
        Failures { report, by_subject: BTreeMap::new() }
    }

    /// Records the outcome of an attempt, and reports a failure that persists.
    pub fn record(&mut self, subject: Subject, outcome: Result<(), impl ToString>) {
        let Err(error) = outcome else {
            self.by_subject.remove(&subject);
            return;
        };
        let message = subject.describe(&error.to_string());
        let first = Failure {
            count: 0,
            since: Instant::now(),
            message: None,
            backoff: RETRY_BACKOFF,
            retry_at: None,
        };
        let failure = self.by_subject.entry(subject).or_insert(first);
        failure.count = failure.count.saturating_add(1);
        failure.retry_at = Some(Instant::now() + failure.backoff.next_delay());
        let persists = failure.count >= FAILURES_MIN || failure.since.elapsed() >= FAILING_MIN;
        if persists && failure.message.as_ref() != Some(&message) {
            self.report.warn(&message);
            failure.message = Some(message);
        }
    }

    pub fn contains(&self, subject: &Subject) -> bool {
        self.by_subject.contains_key(subject)
    }

    /// Returns whether it is too early to try `subject` again.
    pub fn must_wait(&self, subject: &Subject) -> bool {
        self.by_subject.get(subject).is_some_and(|failure| failure.retry_at > Some(Instant::now()))
    }

    /// Returns the reported failures that have lasted for at least `time`, with their messages.
    pub fn reported(&self, time: Duration) -> impl Iterator<Item = (&Subject, &String)> {
        let old = self.by_subject.iter().filter(move |(_, failure)| failure.since.elapsed() >= time);
        old.filter_map(|(subject, failure)| Some((subject, failure.message.as_ref()?)))
    }

    pub fn is_reported(&self, subject: &Subject) -> bool {
        self.by_subject.get(subject).is_some_and(|failure| failure.message.is_some())
    }

    /// Returns the services that are due for another attempt.
    pub fn take_due(&mut self) -> impl Iterator<Item = ServiceName> {
        self.by_subject.iter_mut().filter_map(|(subject, failure)| {
            let (Subject::Service(name) | Subject::Additions(name)) = subject else { return None };
            failure.retry_at.take_if(|due| *due <= Instant::now()).map(|_| name.clone())
        })
    }
}
