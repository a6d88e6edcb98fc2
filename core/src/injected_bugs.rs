//! Injected bugs, which the simulator and the test harness must detect.
//!
//! Only a build with debug assertions contains them, and only the simulator calls [`inject`]. In a release build
//! [`is_injected`] is a constant `false`, so the compiler removes the injected code.

use std::sync::OnceLock;

macro_rules! injected_bugs {
    ($($(#[$doc:meta])+ $bug:ident = $name:tt,)+) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum InjectedBug { $($(#[$doc])+ $bug,)+ }

        /// Every injectable bug, with its name.
        pub const INJECTED_BUGS: &[(InjectedBug, &str)] = &[$((InjectedBug::$bug, $name),)+];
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
    /// Commands from a session's previous connections still take effect.
    OldEpochWrites = "old_epoch_writes",
    /// A leader acknowledges session heartbeats without confirming with a quorum that it is still the leader.
    HeartbeatWithoutQuorum = "heartbeat_without_quorum",
    /// A member whose disk was wiped rejoins and votes under its old id.
    WipedIdVotes = "wiped_id_votes",
    /// A member that learns of a leader before it knows the leader's address never looks the address up
    /// again.
    ForgetsNewLeader = "forgets_new_leader",
    /// If a leader change interrupts a membership change, the membership change is never completed, so the
    /// old voters still count towards the quorum.
    InterruptedChangeNotResumed = "interrupted_change_not_resumed",
    /// A write that is conditional on holding a lock succeeds with any fencing token.
    GuardsIgnoreToken = "guards_ignore_token",
    /// A write takes effect even if the expected version does not match.
    VersionsIgnored = "versions_ignored",
    /// Ephemeral nodes outlive their session.
    EphemeralsNotDeleted = "ephemerals_not_deleted",
    /// A linearizable read is served without waiting until all previously committed entries are applied.
    ReadsDoNotWait = "reads_do_not_wait",
    /// A re-elected leader expires sessions by the deadlines from its earlier term, instead of restarting
    /// their timeouts.
    OldDeadlines = "old_deadlines",
    /// A create does not increment the parent's counter of created children.
    CountersNotIncremented = "counters_not_incremented",
    /// A rejected write does not consume a zxid.
    RejectionsConsumeNoZxid = "rejections_consume_no_zxid",
    /// When a client resumes its session, the server reports a wrong sequence number for the session's last
    /// applied write. The number is too low by one.
    LastWriteForgotten = "last_write_forgotten",
    /// A write is applied even though the write before it in the same session was not.
    WriteGapsAccepted = "write_gaps_accepted",
    /// A new session's id is derived from the number of open sessions, so ids are reused.
    SessionIdsRepeat = "session_ids_repeat",
    /// Attaching a session to a new connection does not increment its epoch.
    AttachKeepsEpoch = "attach_keeps_epoch",
    /// A long list of children omits the last child.
    ListsEndEarly = "lists_end_early",
    /// Recursive watches do not fire on data changes.
    RecursiveWatchesMissChanges = "recursive_watches_miss_changes",
    /// A resumed watch receives its last event again.
    ReplayRepeats = "replay_repeats",
    /// A watch that is resumed misses its first event.
    ReplaySkips = "replay_skips",
    /// When a multi-operation transaction fails, its earlier operations are not rolled back.
    MultiNotRolledBack = "multi_not_rolled_back",
    /// A checkpoint does not remove deleted nodes from the state that is stored on disk.
    DeletedRecordsKept = "deleted_records_kept",
    /// A checkpoint reads the current value of a node instead of its value when the checkpoint started.
    FrozenViewMoves = "frozen_view_moves",
    /// A checkpoint stores sessions without their cached replies.
    RepliesNotStored = "replies_not_stored",
    /// A resumed session does not receive the responses that it missed.
    MissedResponsesNotResent = "missed_responses_not_resent",
    /// A resumed session receives the missed responses in reverse order.
    ResponsesReversed = "responses_reversed",
    /// Writes that were lost in a leader change are not proposed again.
    LostWritesNotResent = "lost_writes_not_resent",
    /// Sessions expire after half of their timeout.
    HalfTheTimeout = "half_the_timeout",
    /// A new leader expires the sessions from which it has not yet received a heartbeat.
    NewLeaderExpiresAll = "new_leader_expires_all",
    /// A follower serves reads at its local commit index, without requesting a read index from the leader.
    FollowersSkipReadIndex = "followers_skip_read_index",
    /// A leader confirms its leadership without contacting a quorum.
    OneVoterConfirms = "one_voter_confirms",
    /// A leader confirms a read with a vote from before that read arrived.
    StaleVoteConfirms = "stale_vote_confirms",
    /// Each member applies entries with its own clock instead of the time in the entry header.
    TimeByMember = "time_by_member",
    /// After a leader change, the old leader forwards its own internal commands to the new leader. It should
    /// drop them, because they are valid only in its own term.
    UnfencedLeaderWrites = "unfenced_leader_writes",
    /// A peer connection that receives nothing stays open forever.
    NoPeerIdleTimeout = "no_peer_idle_timeout",
    /// A leader never resumes after a failed transfer, and a campaign keeps the log position that it began with.
    FailedTransferStalls = "failed_transfer_stalls",
    /// A leader keeps its leadership however slow its links become.
    SlowLeaderIsKept = "slow_leader_is_kept",
    /// A member does not notice that it is short of CPU time, so its timeouts stay short.
    PausesIgnored = "pauses_ignored",
    /// As in release 0.5.0, a snapshot fills the link, and the leader takes the delays of its own work for a fault.
    OwnWorkIsFault = "own_work_is_fault",
    /// A heartbeat is acknowledged while the log still says that its session is silent.
    SilenceNotWithdrawn = "silence_not_withdrawn",
    /// A write without a session is still appended after its caller was told of a failure.
    FailedWritesStayQueued = "failed_writes_stay_queued",
    /// A member under repair votes, although it lacks entries that it has acknowledged.
    DamagedMemberVotes = "damaged_member_votes",
}

/// Whether this build contains the injected bugs.
pub const HAS_INJECTED_BUGS: bool = cfg!(debug_assertions);

static INJECTED: OnceLock<InjectedBug> = OnceLock::new();

/// Enables one bug for the rest of this process. Later calls have no effect.
pub fn inject(bug: InjectedBug) {
    INJECTED.get_or_init(|| bug);
}

/// Returns whether `bug` is enabled.
#[inline(always)]
pub fn is_injected(bug: InjectedBug) -> bool {
    HAS_INJECTED_BUGS && INJECTED.get() == Some(&bug)
}
