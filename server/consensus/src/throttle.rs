//! Enforces write rate quotas. The leader applies them, so each limit holds for the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::command::{Command, Operation, Origin};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::tenants::{Tenants, deepest};
use tokio::sync::watch;
use tokio::time::Instant;

/// One token bucket per path with a write quota. The burst size is one second's worth of writes.
#[derive(Debug)]
pub(super) struct Throttle {
    tenants: watch::Receiver<Arc<Tenants>>,
    /// For each path, the remaining tokens and the time of the last refill.
    tokens: BTreeMap<String, (f64, Instant)>,
}

impl Throttle {
    pub fn new(tenants: watch::Receiver<Arc<Tenants>>) -> Throttle {
        Throttle { tenants, tokens: BTreeMap::new() }
    }

    /// Replaces commands that exceed their rate limit with rejections.
    pub fn admit_all(&mut self, groups: &mut [Vec<Bytes>]) {
        let Some(tenants) = self.now() else { return };
        for command in groups.iter_mut().flatten() {
            *command = self.admit(&tenants, std::mem::take(command));
        }
    }

    /// Reloads the quotas and drops unused buckets. Returns `None` if no write rate is limited.
    fn now(&mut self) -> Option<Arc<Tenants>> {
        let tenants = self.tenants.borrow_and_update().clone();
        self.tokens.retain(|path, _| tenants.get(path).is_some_and(|limits| limits.writes.is_some()));
        tenants.values().any(|limits| limits.writes.is_some()).then_some(tenants)
    }

    /// Returns the command unchanged, or a rejection if it exceeds a rate limit.
    fn admit(&mut self, tenants: &Tenants, encoded: Bytes) -> Bytes {
        let Ok(mut command) = Command::decode(&encoded) else { return encoded };
        if command.origin == Origin::Internal {
            return encoded;
        }
        // A transaction takes one token from the bucket of each quota that covers one of its paths. If any of
        // those buckets is empty, it is rejected and takes no tokens.
        let limited: BTreeMap<&str, _> = command
            .operation
            .paths()
            .filter_map(|path| deepest(tenants, path, |limits| limits.writes))
            .collect();
        let Some((path, limit)) =
            limited.iter().find(|(path, limit)| *self.refill(path, **limit as f64) < 1.0)
        else {
            for (path, limit) in limited {
                *self.refill(path, limit as f64) -= 1.0;
            }
            return encoded;
        };
        let detail = format!("the quota of {path} allows {limit} writes a second; retry with backoff");
        command.operation = Operation::Rejected(Error::new(ErrorKind::Overloaded, detail));
        command.encoded()
    }

    /// Refills the bucket of `path` for the elapsed time, and returns its tokens.
    fn refill(&mut self, path: &str, limit: f64) -> &mut f64 {
        let now = Instant::now();
        let (tokens, since) = self.tokens.entry(path.into()).or_insert((limit, now));
        *tokens = (*tokens + limit * (now - *since).as_secs_f64()).min(limit);
        *since = now;
        tokens
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::command::MultiOperation;
    use quorate_core::id::MemberId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writes_per_second_are_limited_per_path() {
        let tenants = Arc::new(Tenants::from([("/a".into(), "writes=10".parse().expect("limits"))]));
        let (_sender, receiver) = watch::channel(tenants);
        let mut throttle = Throttle::new(receiver);
        let mut passed = |path: &str, tries: u32| {
            let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
            let delete = |path: &str| MultiOperation::Delete { path: path.into(), version: -1 };
            let operation = match path.contains(' ') {
                true => Operation::Multi(path.split(' ').map(delete).collect()),
                false => Operation::Delete { path: path.into(), version: -1 },
            };
            let mut encoded = Vec::new();
            Command { origin, identities: Vec::new(), operation }.encode(&mut encoded);
            let encoded = Bytes::from(encoded);
            let tenants = throttle.now().expect("there is a limit");
            (0..tries).filter(|_| throttle.admit(&tenants, encoded.clone()) == encoded).count()
        };
        assert_eq!((passed("/a/b", 100), passed("/other", 100)), (10, 100));
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(passed("/a", 100), 5);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(passed("/a", 100), 10);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(
            passed("/other /a/b /a/c", 100),
            10,
            "a transaction counts once, whichever path comes first"
        );
    }
}
