//! The released encodings of those Raft messages whose openraft types have changed since.

use openraft::raft::{AppendError, AppendResult, ConflictHint, StreamAppendError, StreamAppendResult};
use quorate_storage::types::{LogId, TypeConfig, Vote};
use serde::{Deserialize, Serialize};

/// Raft's RequestVote or PreVote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The candidate's vote.
    pub vote: Vote,
    /// The end of the candidate's log.
    pub last_log_id: Option<LogId>,
    /// Whether the leader has chosen the candidate.
    pub leadership_transfer: bool,
}

/// The response to an append outside a stream.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum AppendResponse {
    // The order of the variants is part of the wire format.
    /// All entries are stored.
    Success,
    /// The entries up to this one are stored.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry before the first one.
    Conflict,
    /// The follower has this higher vote.
    HigherVote(Vote),
}

/// The extension of a conflict.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hint {
    /// Samples of the follower's log, from which the leader finds the common prefix.
    samples: Option<Vec<LogId>>,
    /// Whether the follower is under repair, and so may lack entries that it has acknowledged.
    pub is_repairing: bool,
}

impl AppendResponse {
    pub(crate) fn of(result: &StreamAppendResult<TypeConfig>) -> AppendResponse {
        match result {
            Ok(_) => AppendResponse::Success,
            Err(StreamAppendError::Conflict(_)) => AppendResponse::Conflict,
            Err(StreamAppendError::HigherVote(vote)) => AppendResponse::HigherVote(*vote),
        }
    }

    /// Returns the result of appending the entries after `previous` up to `last`, or `None` if it is impossible.
    pub(crate) fn result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<StreamAppendResult<TypeConfig>> {
        Some(match self {
            AppendResponse::Success => Ok(last),
            AppendResponse::PartialSuccess(matched) => Ok(matched),
            AppendResponse::Conflict => Err(StreamAppendError::Conflict(previous?)),
            AppendResponse::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote)),
        })
    }
}

/// Splits the result of an append into its released form and the extension.
pub(crate) fn split_hint(
    mut result: AppendResult<TypeConfig>,
    is_repairing: bool,
) -> (StreamAppendResult<TypeConfig>, Option<Hint>) {
    let hint = match &mut result {
        Err(AppendError::Conflict { hint, .. }) => {
            Some(Hint { samples: hint.take().map(|hint| hint.log_ids), is_repairing })
        }
        Ok(_) | Err(AppendError::HigherVote(_)) => None,
    };
    (result.map_err(Into::into), hint)
}

/// Reverses [`split_hint`].
pub(crate) fn join_hint(
    result: StreamAppendResult<TypeConfig>,
    hint: Option<Hint>,
) -> AppendResult<TypeConfig> {
    result.map_err(|error| match error {
        StreamAppendError::Conflict(log_id) => {
            AppendError::Conflict { log_id, hint: hint.and_then(|hint| hint.samples).map(ConflictHint::new) }
        }
        StreamAppendError::HigherVote(vote) => AppendError::HigherVote(vote),
    })
}
