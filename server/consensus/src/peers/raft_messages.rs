//! The released encodings of those Raft messages whose openraft types have changed since.

use openraft::raft::{AppendError, AppendResult, ConflictHint, StreamAppendError, StreamAppendResult};
use quorate_storage::types::{LogId, TypeConfig, Vote};
use serde::{Deserialize, Serialize};

use super::messages::Extension;
use crate::leadership::machine::LeaderStatus;

/// Raft's RequestVote or PreVote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The candidate's vote.
    pub vote: Vote,
    /// The end of the candidate's log.
    pub last_log_id: Option<LogId>,
    /// Whether the leader has chosen the candidate. Releases before 0.4.0 then ignore the leader's lease.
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

/// Reads the extension of a heartbeat. Release 0.5.0 sends only the first two fields.
pub(crate) fn leader_status(extension: &Extension) -> LeaderStatus {
    extension.read().unwrap_or_else(|| {
        let (is_stalled, reason) = extension.read().unwrap_or_default();
        LeaderStatus { is_stalled, reason, sends_snapshot: false }
    })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::Reason;
    use crate::peers::messages::{Envelope, decode_extended, encode};

    fn extension(value: &impl Serialize) -> Extension {
        let bytes = encode(&Envelope { cluster: 1, from: 2, to: 3 }, value);
        decode_extended::<()>(&bytes).expect("a message").2
    }

    #[test]
    fn a_leaders_status_works_in_both_directions_with_the_released_one() {
        let released = (true, Reason::Shutdown);
        let status = LeaderStatus { is_stalled: true, reason: Reason::Shutdown, sends_snapshot: true };
        assert_eq!(leader_status(&extension(&status)), status);
        assert_eq!(extension(&status).read(), Some(released));
        assert_eq!(leader_status(&extension(&released)), LeaderStatus { sends_snapshot: false, ..status });
    }
}
