//! An item of a queue that a consumer has received, and that returns unless the consumer acknowledges it.
//!
//! The member chooses the item and keeps other consumers from it, for a claim of the session.

use bytes::Bytes;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Guard, MultiOperation};
use quorate_core::operations::request::Consistency;
use quorate_core::operations::work_queue::attempt;
use quorate_core::tree::path::parent;
use quorate_proto::v1::{Notice, notice};
use tokio::sync::watch;

use crate::client::Client;
use crate::error::{Error, Result, rejected};
use crate::pending::Pending;
use crate::session::Control;
use crate::transaction::Transaction;

/// An item that no other consumer gets while this value and its session last. Dropping it returns the item.
#[derive(Debug)]
#[must_use = "dropping the delivery returns the item to the queue"]
pub struct Delivery {
    claim: Claim,
    /// The server path of the node that keeps other consumers from the item.
    node: String,
    token: Zxid,
    data: Bytes,
    attempt: u32,
}

/// A claim of a pinned client. Dropping it releases the claim.
#[derive(Debug)]
struct Claim {
    client: Client,
    key: u64,
    notices: watch::Receiver<Option<Notice>>,
}

impl Claim {
    /// Waits for a notice in which `is_awaited` finds its state. Fails if the claim ends first.
    async fn wait_for(&self, is_awaited: impl Fn(notice::State) -> bool) -> Result<Notice> {
        let mut notices = self.notices.clone();
        let has_state =
            |notice: &Option<Notice>| notice.as_ref().is_some_and(|notice| is_awaited(notice.state()));
        let awaited = notices.wait_for(has_state).await.ok().and_then(|notice| notice.clone());
        awaited.ok_or_else(|| self.end())
    }

    /// Returns why the claim has ended.
    fn end(&self) -> Error {
        let reason = self.notices.borrow().as_ref().and_then(|notice| notice.error.clone());
        match reason.map(Rejection::try_from) {
            Some(Ok(error)) if error.kind == ErrorKind::NoNode => {
                rejected(Rejection { kind: ErrorKind::GuardFailed, ..error })
            }
            Some(Ok(error)) => rejected(error),
            Some(Err(error)) => Error::Protocol(error.to_string()),
            None => self.client.session.ended.get().cloned().unwrap_or(Error::Closed),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.client.handle.send_control(Control::Release(self.key));
    }
}

impl Delivery {
    /// Claims an item in the session of a pinned `client`. Unless it `may_wait`, returns `None` if no item is free.
    pub(super) async fn claim(client: Client, queue: &str, may_wait: bool) -> Result<Option<Delivery>> {
        let (sender, notices) = watch::channel(None);
        let (key, queue) = (client.handle.next_key(), client.chroot.to_server_path(queue));
        client.handle.send_control(Control::Claim {
            key,
            session: client.session.number,
            queue,
            notices: sender,
        });
        let claim = Claim { client, key, notices };
        let is_awaited =
            |state| state == notice::State::Held || (state == notice::State::Waiting && !may_wait);
        let notice = claim.wait_for(is_awaited).await?;
        if notice.state() == notice::State::Waiting {
            return Ok(None);
        }
        let item = claim.client.chroot.to_client_path(parent(&notice.path).into());
        let node = claim.client.get(&item).consistency(Consistency::Session).await?;
        let (data, attempt) = (node.data.unwrap_or_default(), attempt(&node.stat));
        Ok(Some(Delivery { claim, node: notice.path, token: Zxid(notice.token), data, attempt }))
    }

    /// Returns the item's data.
    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// Returns how often the item has been delivered, including this time.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns the path of the item's node.
    pub fn path(&self) -> String {
        self.claim.client.chroot.to_client_path(parent(&self.node).into())
    }

    /// Returns the fencing token, which is greater than that of every earlier delivery.
    pub fn token(&self) -> Zxid {
        self.token
    }

    /// Checks, without a request, that no other consumer can have the item.
    ///
    /// # Errors
    /// Same as [`MonitoredGuard::check`](super::MonitoredGuard::check).
    pub fn check(&self) -> Result<()> {
        if self.claim.notices.has_changed().is_err() {
            return Err(self.claim.end());
        }
        self.claim.client.session.loss().map_or(Ok(()), Err)
    }

    /// Waits until [`Delivery::check`] fails, and returns its error.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) -> Error {
        tokio::select! {
            _ = self.claim.wait_for(|_| false) => self.claim.end(),
            () = self.claim.client.session.lapsed() => Error::SessionExpired,
        }
    }

    /// Removes the item from the queue. [`Transaction::ack`] does that together with other writes.
    ///
    /// # Errors
    /// `GuardFailed` or [`Error::SessionExpired`] if the delivery was lost, so that the item returns.
    pub fn ack(&self) -> Pending<()> {
        let client = &self.claim.client;
        client.write(client.transaction().ack(self).into_operation(), |response, _| response.map(drop))
    }

    /// Returns the item to its place in the queue, and waits until that is committed or the session has ended.
    ///
    /// # Cancel safety
    /// The release is queued before this method returns.
    pub fn release(&self) -> impl Future<Output = ()> + use<> {
        self.claim.client.handle.send_control(Control::Release(self.claim.key));
        let mut notices = self.claim.notices.clone();
        async move { while notices.changed().await.is_ok() {} }
    }
}

impl Transaction<'_> {
    /// Removes a delivered item from its queue, and requires that the delivery is not lost. It counts as three operations.
    pub fn ack(self, delivery: &Delivery) -> Self {
        let delete = |path: &str| MultiOperation::Delete { path: path.into(), version: -1 };
        self.and(MultiOperation::Guard(Guard::Created { path: delivery.node.clone(), zxid: delivery.token }))
            .and(delete(&delivery.node))
            .and(delete(parent(&delivery.node)))
    }
}
