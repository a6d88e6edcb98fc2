//! Injected bugs, which the simulator and the test harness must detect.
//!
//! `--cfg quorate_break="name"` compiles in one bug. `"any"` compiles in all of them, and the environment
//! variable `QUORATE_BREAK` selects one at run time. Such a build fails unless the test runner sets
//! `QUORATE_BREAK_RUNNER`. In every other build [`is_broken`] is a constant `false`, so the compiler removes
//! the injected code.

use std::sync::OnceLock;

macro_rules! injected_bugs {
    ($($(#[$doc:meta])+ $bug:ident = $name:tt,)+) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Break { $($(#[$doc])+ $bug,)+ }

        /// Every injectable bug, with its name and whether it is compiled into this build.
        pub const BREAKS: &[(Break, &str, bool)] =
            &[$((Break::$bug, $name, cfg!(quorate_break = $name)),)+];
    };
}

injected_bugs! {
    /// The log is written but never synced.
    SkipFsync = "skip_fsync",
    /// A leader treats entries as replicated as soon as they are sent.
    ReplyBeforeCommit = "reply_before_commit",
    /// A retried write is executed a second time.
    DropReplyTable = "drop_reply_table",
    /// Linearizable reads are served without a quorum check.
    StaleReads = "stale_reads",
    /// The response to a write is sent before its watch events.
    WatchesAfterReplies = "watches_after_replies",
    /// Each member expires the sessions whose heartbeats it has not received directly.
    ExpireByLocalClock = "expire_by_local_clock",
    /// Commands of a session's older attachments still take effect.
    OldEpochWrites = "old_epoch_writes",
    /// A leader acknowledges heartbeats without a quorum round.
    HeartbeatWithoutQuorum = "heartbeat_without_quorum",
    /// A member whose disk was wiped rejoins and votes under its old id.
    WipedIdVotes = "wiped_id_votes",
    /// A member that learns of a leader before it knows the leader's address never looks the address up
    /// again.
    ForgetsNewLeader = "forgets_new_leader",
    /// A leader that restarts within its term continues to lead in that term.
    RestartedLeaderLeadsOn = "restarted_leader_leads_on",
    /// A membership change that a leader change interrupted is never completed, so the old voters still
    /// count.
    ChangeStaysCutShort = "change_stays_cut_short",
    /// A leader relies on openraft's read index to confirm its leadership.
    TrustsOpenraftsReadIndex = "trusts_openrafts_read_index",
    /// A leader ignores members of release 0.1.0 when it confirms its leadership.
    OldMembersDoNotCount = "old_members_do_not_count",
    /// A lock guard succeeds with any fencing token.
    GuardsLetAllIn = "guards_let_all_in",
    /// A write takes effect even if the expected version does not match.
    VersionsDoNotCount = "versions_do_not_count",
    /// Ephemeral nodes outlive their session.
    EphemeralsStay = "ephemerals_stay",
    /// A linearizable read does not wait for what was committed before it.
    ReadsDoNotWait = "reads_do_not_wait",
    /// A re-elected leader reuses the expiry deadlines from its earlier term.
    OldDeadlines = "old_deadlines",
    /// A create does not increment the parent's counter of created children.
    CountersStay = "counters_stay",
    /// A rejected write does not consume a zxid.
    RefusalsTakeNoNumber = "refusals_take_no_number",
    /// A resumed session reports a last applied write number that is one too low.
    LastWriteForgotten = "last_write_forgotten",
    /// A session's write is applied even though the preceding write number is missing.
    GapsPass = "gaps_pass",
    /// A new session gets the number of sessions as its id.
    SessionIdsRepeat = "session_ids_repeat",
    /// Attaching a session to a new connection does not increment its epoch.
    AttachKeepsEpoch = "attach_keeps_epoch",
    /// A long list of children omits the last child.
    ListsEndEarly = "lists_end_early",
    /// Recursive watches do not fire on data changes.
    ChangesGoUnheard = "changes_go_unheard",
    /// A resumed watch receives its last event again.
    ReplayRepeats = "replay_repeats",
    /// A watch that is resumed misses its first event.
    ReplaySkips = "replay_skips",
    /// A failed multi is not rolled back.
    HalfTransactionsStay = "half_transactions_stay",
    /// A checkpoint keeps the records of deleted nodes.
    DeletedRecordsStay = "deleted_records_stay",
    /// A checkpoint reads the current value of a node instead of its value when the checkpoint started.
    FrozenViewMoves = "frozen_view_moves",
    /// A checkpoint stores sessions without their cached replies.
    RepliesNotStored = "replies_not_stored",
    /// A resumed session does not receive the responses that it missed.
    KeptAnswersStay = "kept_answers_stay",
    /// A resumed session receives the missed responses in reverse order.
    AnswersReversed = "answers_reversed",
    /// Writes that were lost in a leader change are not proposed again.
    LostWritesStayLost = "lost_writes_stay_lost",
    /// Sessions expire after half of their timeout.
    HalfTheTimeout = "half_the_timeout",
    /// A new leader expires the sessions from which it has not yet received a heartbeat.
    NewLeaderExpiresAll = "new_leader_expires_all",
    /// A follower serves reads at its local commit index, without requesting a read index from the leader.
    FollowersAskNobody = "followers_ask_nobody",
    /// A leader confirms its leadership without contacting a quorum.
    OneVoterConfirms = "one_voter_confirms",
    /// Each member applies entries with its own clock instead of the time in the entry header.
    TimeByMember = "time_by_member",
    /// A deposed leader forwards its queued leader-only writes to the new leader.
    UnfencedLeaderWrites = "unfenced_leader_writes",
    /// A peer connection that receives nothing stays open forever.
    NoPeerIdleTimeout = "no_peer_idle_timeout",
}

/// Whether `QUORATE_BREAK` selects the bug at run time.
const ANY: bool = cfg!(quorate_break = "any");

/// Whether any injected bug is compiled into this build.
pub const HAS_INJECTED_BUGS: bool = ANY || {
    let mut broken = false;
    let mut index = 0;
    while index < BREAKS.len() {
        broken |= BREAKS[index].2;
        index += 1;
    }
    broken
};

const _: () = assert!(
    !HAS_INJECTED_BUGS || option_env!("QUORATE_BREAK_RUNNER").is_some(),
    "quorate_break injects bugs and is only for `jepsen-tests breaks`; never use it for a production build"
);

/// Returns whether `bug` is enabled in this build.
#[inline(always)]
pub fn is_broken(bug: Break) -> bool {
    HAS_INJECTED_BUGS && chosen(bug)
}

fn chosen(bug: Break) -> bool {
    static CHOSEN: OnceLock<Option<String>> = OnceLock::new();
    let (_, name, is_built) = BREAKS[bug as usize];
    let asked = || std::env::var("QUORATE_BREAK").ok();
    is_built || (ANY && CHOSEN.get_or_init(asked).as_deref() == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_indexed_by_discriminant() {
        for (index, (bug, _, _)) in BREAKS.iter().enumerate() {
            assert_eq!(*bug as usize, index);
        }
    }

    #[test]
    fn a_normal_build_has_no_injected_bugs() {
        assert!(HAS_INJECTED_BUGS || BREAKS.iter().all(|(bug, _, _)| !is_broken(*bug)));
    }
}
