//! The kind of claim that a higher layer adds to locks and ephemeral nodes.

use quorate_core::error::Error;
use quorate_core::id::SessionId;

use super::Keeper;

/// Keeps a further kind of subject. Each stream has its own value.
pub trait Extension: Sized + Send + Sync + 'static {
    /// What a client claims.
    type Subject: Send + Sync;
    /// What the client can change afterwards. A claim with a report may have further nodes, which its keeper must delete.
    type Report: Clone + Send + Sync;
    /// What a notice says about the subject.
    type Status: Clone + Default + PartialEq + Send + Sync;

    /// Returns the path of the subject's node.
    fn path(subject: &Self::Subject) -> String;

    /// Returns whether an earlier stream has created the node with this `data` for the same claim.
    fn is_own(subject: &Self::Subject, data: &[u8]) -> bool;

    /// Estimates the memory of a report.
    fn report_bytes(report: &Self::Report) -> usize;

    /// Estimates the memory that a status has allocated.
    fn status_bytes(status: &Self::Status) -> usize;

    /// Removes the parts of a report that have no effect.
    fn trim_report(&self, session: SessionId, subject: &Self::Subject, report: &mut Self::Report);

    /// Keeps the subject until the claim ends. Returns the reason, unless the client has asked for that.
    fn keep(
        keeper: &mut Keeper<Self>,
        subject: Box<Self::Subject>,
    ) -> impl Future<Output = Result<(), Error>> + Send;
}
