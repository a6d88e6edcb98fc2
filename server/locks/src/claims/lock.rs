//! Keeps a claim on a lock.

use futures_util::future::OptionFuture;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::contenders::Sharing;
use tokio::time::{Duration, Instant};

use super::keeper::{Keeper, any_of, deleted};
use super::{ClaimState, Extension, Intent, LockClaim, Node, Notice};
use crate::RESTORED;
use crate::contenders::Contender;
use crate::line::Place;

impl<E: Extension> Keeper<E> {
    /// Returns when the contender must be deleted, with the reason unless the client has released it.
    pub(super) async fn keep_lock(&mut self, mut claim: LockClaim) -> Result<(), Error> {
        if self.should_create() {
            Box::pin(self.enqueue(&mut claim)).await?;
        }
        claim.data = None;
        let Some(node) = self.node.clone() else { return Ok(()) };
        let contender = Contender::new(node.path.clone(), node.token)
            .ok_or_else(|| Error::bad_arguments("path: is not that of a lock's contender"))?;
        // A client that may not read the queue must not learn who is first in it.
        if !self.is_announced {
            self.caller().check_readable(&contender.lock)?;
        }
        // A claim that may not wait has had a notice only if it got the lock. It must not end on a resumed stream.
        let may_wait = claim.may_wait || self.is_announced;
        Box::pin(self.await_turn(&node, &contender, claim.sharing, may_wait)).await?;
        while self.latest().intent == Intent::Hold {
            let changed = self.next_change_of(&contender);
            // The queue may have been empty because an operator has deleted it.
            if !self.owns(&node) {
                return Err(deleted(&node));
            }
            // This notice grants the lock. Later ones warn of a withdrawn right.
            let error = self.denial(&contender);
            self.post(Notice { state: ClaimState::Held, error, ..Notice::default() });
            self.wait(changed, None).await;
        }
        Ok(())
    }

    /// Subscribes to the next change of the contender's node, or of the ACL of its lock.
    fn next_change_of(&self, contender: &Contender) -> impl Future<Output = ()> + use<E> {
        let own = self.next_change(&contender.path);
        let lock = self.next_change(&contender.lock);
        async move {
            tokio::select! {
                biased;
                () = own => {}
                () = lock => {}
            }
        }
    }

    /// Returns why the client may no longer wait for the lock or hold it.
    fn denial(&self, contender: &Contender) -> Option<Error> {
        let caller = self.caller();
        caller.check_readable(&contender.lock).and_then(|()| caller.check_readable(&contender.path)).err()
    }

    async fn enqueue(&mut self, claim: &mut LockClaim) -> Result<(), Error> {
        self.caller().check_lock_path(&claim.path)?;
        let created = self.caller().create_contender(None, &claim.path, claim.data.take()).await;
        self.record_creation(created.map_err(|error| match error.kind {
            // Other clients have kept changing the lock's parents. The client would take these kinds to mean that
            // the lock has another holder, or that its contender was deleted.
            ErrorKind::NodeExists | ErrorKind::NoNode => Error::new(ErrorKind::Overloaded, error.to_string()),
            _ => error,
        })?)
    }

    /// Returns once the client holds the lock, or has released the claim.
    async fn await_turn(
        &mut self,
        node: &Node,
        contender: &Contender,
        sharing: Option<Sharing>,
        may_wait: bool,
    ) -> Result<(), Error> {
        let stream = self.stream.clone();
        let coordinator = stream.locks.coordinator();
        let queue = stream.locks.0.queues.of(&contender.lock);
        // An earlier stream may have granted the lock, unless another contender is still ahead.
        let mut may_hold = self.is_announced;
        let mut place: Option<Place> = None;
        while self.latest().intent == Intent::Hold {
            let changed = self.next_change_of(contender);
            if !self.owns(node) {
                return Err(deleted(node));
            }
            let must_watch = sharing.is_none() || place.as_ref().is_some_and(Place::is_first);
            // Subscribe while the state is locked, or a predecessor could leave unnoticed.
            let predecessor = coordinator.view().with_state(|state| {
                let blockers = match sharing {
                    Some(sharing) => queue.blockers(state, contender, sharing)?,
                    None => Vec::from_iter(queue.predecessor(state, contender)?),
                };
                let watched = blockers.iter().filter(|_| must_watch).map(|path| self.next_change(path));
                Ok::<_, Error>((!blockers.is_empty()).then(|| Vec::from_iter(watched)))
            });
            let mut departures = None;
            let mut delay: Option<Duration> = None;
            let mut warning: Option<Error> = None;
            match (predecessor, self.caller().restore_delay()) {
                // The contender is first. The client may have lost its right to the lock while it waited.
                (Ok(None), None) if !may_hold => return self.caller().check_may_take(&contender.lock),
                // A client without the right keeps the lock only if it has certainly held it on the earlier stream.
                (Ok(None), None) if self.denial(contender).is_none() || self.has_never_waited(contender) => {
                    return Ok(());
                }
                // It is either a holder, which must get time to stop, or a waiter, which must not start. The notice
                // `Waiting` serves both.
                (Ok(None), None) => {}
                // A holder from before the restore may still be running.
                (Ok(None), Some(left)) => {
                    delay = Some(left);
                    warning = Some(Error::new(ErrorKind::Unavailable, RESTORED));
                }
                (Ok(Some(signals)), _) => departures = Some(signals),
                // The semaphore's holders use another number of permits.
                (Err(error), _) if error.kind == ErrorKind::BadArguments => return Err(error),
                // The queue cannot be read while it is being imported.
                (Err(error), _) => {
                    delay = Some(stream.retry_delay());
                    warning = Some(error);
                }
            }
            if !may_wait {
                let detail = warning
                    .map_or_else(|| format!("another client holds {}", contender.lock), |error| error.detail);
                return Err(Error::new(ErrorKind::NodeExists, detail));
            }
            may_hold &= departures.is_none();
            place = (sharing.is_some() && departures.is_some())
                .then(|| place.take().unwrap_or_else(|| queue.sharers.join(contender.number.into())));
            let error = self.denial(contender).or(warning);
            self.post(Notice { state: ClaimState::Waiting, error, ..Notice::default() });
            let event = async {
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = any_of(departures.unwrap_or_default()) => {}
                    Some(()) = OptionFuture::from(place.as_ref().map(Place::woken)) => {}
                }
            };
            self.wait(stream.while_current(event), delay.map(|delay| Instant::now() + delay)).await;
        }
        Ok(())
    }

    /// Returns whether a contender that is first has been so from the start, because its queue has not changed since.
    fn has_never_waited(&self, contender: &Contender) -> bool {
        let lock = self.stream.locks.stat(&contender.lock);
        lock.is_some_and(|lock| lock.pzxid == contender.token)
    }
}
