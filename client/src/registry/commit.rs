//! Commits the [plans](quorate_core::registry::plan) of the registry's changes in the client's session.

use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::command::Operation;
use quorate_core::registry::plan::{ATTEMPTS_MAX, Plan};
use quorate_core::tree::znode::CreateMode;

use super::Registry;
use crate::calls::write_result;
use crate::error::Result;

impl Registry {
    /// Commits the result of `plan`, and plans again after a conflict with another client. `plan` gets the conflict of
    /// the previous attempt, if there was one.
    pub(super) async fn commit<F>(&self, plan: impl Fn(Option<ErrorKind>) -> F) -> Result<Zxid>
    where
        F: Future<Output = Result<Plan>>,
    {
        let mut current = plan(None).await?;
        for _ in 1..ATTEMPTS_MAX {
            match self.attempt(&current).await {
                Err(error) if current.is_conflict(error.kind()) => {
                    self.create_parents(&current.parents_after(error.kind())).await?;
                    current = plan(Some(error.kind())).await?;
                }
                outcome => return outcome,
            }
        }
        self.attempt(&current).await
    }

    /// Writes a plan's transaction, or else its fallback.
    pub(super) async fn attempt(&self, plan: &Plan) -> Result<Zxid> {
        let outcome = self.write(plan.operation().clone()).await;
        match outcome.as_ref().err().and_then(|error| plan.fallback_after(error.kind())) {
            Some(fallback) => self.write(fallback.clone()).await,
            None => outcome,
        }
    }

    pub(super) async fn create_parents(&self, parents: &[(String, CreateMode)]) -> Result<()> {
        let Some((innermost, _)) = parents.last() else { return Ok(()) };
        let nodes = Vec::from_iter(parents.iter().map(|(path, mode)| (path.as_str(), *mode)));
        self.client.ensure_nodes(innermost, nodes.into_iter()).await
    }

    pub(super) async fn write(&self, operation: Operation) -> Result<Zxid> {
        self.client.write(operation, |response, _| Ok(write_result(response)?.1)).await
    }
}
