//! Bugs on purpose, which the simulator and the test harness must find.
//!
//! `--cfg quorate_break="name"` builds one bug in. `"any"` builds all in, and the environment variable
//! `QUORATE_BREAK` chooses one. Such a build fails unless the runner asks for it by setting
//! `QUORATE_BREAK_RUNNER`. In every other build [`is_broken`] is a constant `false`, so the compiler removes
//! all of this.

use std::sync::OnceLock;

macro_rules! breaks {
    ($($(#[$doc:meta])+ $bug:ident = $name:tt,)+) => {
        /// A bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Break { $($(#[$doc])+ $bug,)+ }

        /// All of them, with their names, and whether this build has them.
        pub const BREAKS: &[(Break, &str, bool)] =
            &[$((Break::$bug, $name, cfg!(quorate_break = $name)),)+];
    };
}

breaks! {
    /// The log is written but never synced.
    SkipFsync = "skip_fsync",
    /// A leader takes entries for replicated as soon as they are sent.
    ReplyBeforeCommit = "reply_before_commit",
    /// A write that arrives again is executed again.
    DropReplyTable = "drop_reply_table",
    /// Linearizable reads are served without asking for a quorum.
    StaleReads = "stale_reads",
    /// The writer is answered before watches fire.
    WatchesAfterReplies = "watches_after_replies",
    /// Every member ends sessions that it has not heard of itself.
    ExpireByLocalClock = "expire_by_local_clock",
    /// Commands of a session's older attachments still take effect.
    OldEpochWrites = "old_epoch_writes",
    /// A leader answers heartbeats without a quorum round.
    HeartbeatWithoutQuorum = "heartbeat_without_quorum",
    /// A member whose disk was lost takes part under its old id.
    WipedIdVotes = "wiped_id_votes",
    /// A member that hears of a leader before it knows the leader's address never asks again.
    ForgetsNewLeader = "forgets_new_leader",
    /// A leader that was killed and is back within its term leads on in it.
    RestartedLeaderLeadsOn = "restarted_leader_leads_on",
    /// A change of members that a leader change cut short stays so: the voters of before count, too.
    ChangeStaysCutShort = "change_stays_cut_short",
    /// A leader leaves it to openraft to confirm that it still leads.
    TrustsOpenraftsReadIndex = "trusts_openrafts_read_index",
    /// Members of release 0.1.0 do not count when a leader makes sure that it still leads.
    OldMembersDoNotCount = "old_members_do_not_count",
    /// A guard of a lock holds for whoever asks.
    GuardsLetAllIn = "guards_let_all_in",
    /// A write takes effect whatever version it expects.
    VersionsDoNotCount = "versions_do_not_count",
    /// Ephemeral nodes outlive their session.
    EphemeralsStay = "ephemerals_stay",
    /// A linearizable read does not wait for what was committed before it.
    ReadsDoNotWait = "reads_do_not_wait",
    /// A leader that leads again goes by the deadlines of its first time.
    OldDeadlines = "old_deadlines",
    /// A node does not count the children that were created in it.
    CountersStay = "counters_stay",
    /// A refused write is no transaction.
    RefusalsTakeNoNumber = "refusals_take_no_number",
    /// Whoever resumes a session is told of all its writes but the last.
    LastWriteForgotten = "last_write_forgotten",
    /// A write takes effect though the one before it is missing.
    GapsPass = "gaps_pass",
    /// A new session gets the number of sessions as its id.
    SessionIdsRepeat = "session_ids_repeat",
    /// The connections of a session have all the same epoch.
    AttachKeepsEpoch = "attach_keeps_epoch",
    /// A list leaves out the last of many children.
    ListsEndEarly = "lists_end_early",
    /// Recursive watches do not hear of new data.
    ChangesGoUnheard = "changes_go_unheard",
    /// A watch that is resumed gets its last event again.
    ReplayRepeats = "replay_repeats",
    /// A watch that is resumed misses its first event.
    ReplaySkips = "replay_skips",
    /// What a refused transaction did before it failed is not taken back.
    HalfTransactionsStay = "half_transactions_stay",
    /// A checkpoint keeps the records of deleted nodes.
    DeletedRecordsStay = "deleted_records_stay",
    /// A checkpoint shows nodes as they are when it comes to them.
    FrozenViewMoves = "frozen_view_moves",
    /// A checkpoint knows sessions without their answers.
    RepliesNotStored = "replies_not_stored",
    /// Whoever resumes a session does not get the answers that it missed.
    KeptAnswersStay = "kept_answers_stay",
    /// Whoever resumes a session gets the newest of the missed answers first.
    AnswersReversed = "answers_reversed",
    /// Writes that were lost with a leader are not proposed again.
    LostWritesStayLost = "lost_writes_stay_lost",
    /// Sessions end after half of their timeout.
    HalfTheTimeout = "half_the_timeout",
    /// A new leader ends the sessions that it has not heard of yet.
    NewLeaderExpiresAll = "new_leader_expires_all",
    /// A follower reads up to what it knows to be committed.
    FollowersAskNobody = "followers_ask_nobody",
    /// A leader is content with its own word that it leads.
    OneVoterConfirms = "one_voter_confirms",
    /// Members stamp what they apply with times of their own.
    TimeByMember = "time_by_member",
    /// A deposed leader forwards its queued leader-only writes to the new leader.
    UnfencedLeaderWrites = "unfenced_leader_writes",
    /// A peer connection that receives nothing stays open forever.
    NoPeerIdleTimeout = "no_peer_idle_timeout",
}

/// Whether the environment chooses.
const ANY: bool = cfg!(quorate_break = "any");

/// Whether this build has a bug on purpose.
pub const BUILT_BROKEN: bool = ANY || {
    let mut broken = false;
    let mut index = 0;
    while index < BREAKS.len() {
        broken |= BREAKS[index].2;
        index += 1;
    }
    broken
};

const _: () = assert!(
    !BUILT_BROKEN || option_env!("QUORATE_BREAK_RUNNER").is_some(),
    "quorate_break builds bugs in, for `jepsen-tests breaks` only; it is not for members that anybody uses"
);

/// Whether this build has this bug.
#[inline(always)]
pub fn is_broken(bug: Break) -> bool {
    BUILT_BROKEN && chosen(bug)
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
    fn the_list_is_in_the_order_of_the_bugs() {
        for (index, (bug, _, _)) in BREAKS.iter().enumerate() {
            assert_eq!(*bug as usize, index);
        }
    }

    #[test]
    fn a_usual_build_has_none() {
        assert!(BUILT_BROKEN || BREAKS.iter().all(|(bug, _, _)| !is_broken(*bug)));
    }
}
