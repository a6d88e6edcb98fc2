//! Preserves the error texts of cluster versions 1 and 2, some of which version 3 reworded.
//!
//! Replies are cached in the replicated state, so members that run different releases must produce the same
//! error text at the same cluster version. The code that rejects a command always uses the new text. While
//! the cluster version is below 3, the state machine then replaces it with the old text from [`REWORDED`].

use crate::cluster::version::ClusterVersion;
use crate::error::Error;
use crate::error::ErrorKind::{self, BadArguments, InvalidAcl, OutcomeUnknown, SessionExpired, TooLarge};

/// The error texts that cluster version 3 reworded. Each row holds the error kind, the suffix of the new
/// text, and the suffix of the old text. Whatever precedes the suffix, such as a path, is the same in both.
///
/// Rows are matched by suffix, so the state machine's errors of these kinds must never end in text that a
/// client supplied. Such text could match a row by accident.
const REWORDED: &[(ErrorKind, &str, &str)] = &[
    (BadArguments, "has an empty name between two slashes", "has an empty name"),
    (BadArguments, "has a \".\" or \"..\" segment; relative paths are not allowed", "is relative"),
    (BadArguments, "an ephemeral node can be created only in a session", "an ephemeral needs a session"),
    (BadArguments, "this operation cannot be sent in a session", "not an operation of a session"),
    (BadArguments, "the caller may not close this session", "reason does not fit who asks"),
    (
        BadArguments,
        " is not a valid quota limit: expected sessions=NUMBER, watches=NUMBER or writes=NUMBER, \
         separated by commas",
        ": write sessions=NUMBER, watches=NUMBER or writes=NUMBER, with commas",
    ),
    (InvalidAcl, " has an unsupported scheme or an invalid id", ""),
    (
        InvalidAcl,
        "the ACL uses the scheme \"auth\", but the client is not authenticated",
        "\"auth\" from a caller without an identity",
    ),
    (InvalidAcl, " is too long for an ACL entry; the limit is 1024 bytes", ", at most 1024"),
    (
        OutcomeUnknown,
        "is older than the deduplication window, so an earlier attempt may have been applied",
        "is older than the window",
    ),
    (
        SessionExpired,
        "the session does not exist, or the session password is wrong",
        "the session does not exist or its password is another",
    ),
    (TooLarge, "ephemeral nodes, which is the limit per session", "ephemerals, the most it can"),
    (TooLarge, "in total cannot be deleted at once; delete the subtree in parts", "would be deleted"),
    (
        TooLarge,
        "the transaction sets up quotas on too many nodes; create this zookeeper_stats node in a \
         separate transaction",
        "the transaction has filled zookeeper_stats of large subtrees: create this in another",
    ),
];

/// Replaces the text of `error` with the wording that earlier releases used, if the cluster version is
/// below 3. Replies are cached in the replicated state, so all members must produce the same text.
pub(crate) fn restore_released_text(error: &mut Error, cluster_version: ClusterVersion) {
    if cluster_version.rewords_errors() {
        return;
    }
    let mut rows = REWORDED.iter().filter(|(kind, ..)| *kind == error.kind);
    let restored = rows.find_map(|(_, current, released)| {
        error.detail.strip_suffix(*current).map(|start| format!("{start}{released}"))
    });
    if let Some(detail) = restored {
        error.detail = detail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::{AclEntry, Identity, Permissions};
    use crate::id::{AttachEpoch, MemberId, SessionId, Timestamp, WriteNumber};
    use crate::operations::command::{
        CloseReason, Command, Create, EntryHeader, MultiOperation, Operation, Origin, RequestId,
    };
    use crate::state::{CommandOutcome, State, StateLoader};
    use crate::tree::znode::CreateMode;

    /// Returns a command with a request id, so that its reply is cached.
    fn call(nonce: u8, operation: Operation) -> Command {
        let request = Some(RequestId { issued: Timestamp(0), nonce: [nonce; 16] });
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request };
        Command { origin, identities: [].into(), operation }
    }

    fn upgrade(state: &mut State, cluster_version: u32) {
        let operation = Operation::Upgrade { cluster_version, release: String::new(), cluster: 7 };
        let command = Command { origin: Origin::Internal, identities: [].into(), operation };
        state.apply(&EntryHeader::default(), &command);
    }

    fn node(path: &str) -> Create {
        Create { path: path.into(), data: None, acl: AclEntry::open(), mode: CreateMode::Persistent }
    }

    fn create_with_acl(scheme: &str, id: &str) -> Command {
        let acl = vec![AclEntry { permissions: Permissions::ALL, scheme: scheme.into(), id: id.into() }];
        call(1, Operation::Create(Create { acl, ..node("/a") }))
    }

    fn error_text(state: &mut State, command: &Command) -> String {
        match state.apply(&EntryHeader::default(), command).outcome {
            CommandOutcome::Reply(reply) | CommandOutcome::Repeat(reply) => {
                reply.result.expect_err("the command is invalid").detail
            }
            CommandOutcome::Stale(error) => error.detail,
            other => panic!("unexpected outcome of an invalid command: {other:?}"),
        }
    }

    /// Applies `command` to a new state that has session 1, and returns the text of its error.
    fn error_text_at(cluster_version: u32, command: &Command) -> String {
        let mut state = State::new();
        upgrade(&mut state, cluster_version);
        let open = Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) };
        state.apply(&EntryHeader::default(), &call(0, open));
        error_text(&mut state, command)
    }

    /// Checks that errors keep the wording of earlier releases while the cluster version is below 3.
    /// `TooLarge` errors are not covered here, because triggering them takes a large tree. The tests of the
    /// size limits check their wording instead.
    #[test]
    fn errors_keep_their_released_text_until_cluster_version_3() {
        let (session, member) = (SessionId(1), MemberId(1));
        let (epoch, number, acknowledged) = (AttachEpoch(1), WriteNumber(1), WriteNumber(0));
        let in_session = Origin::Session { session, epoch, number, acknowledged };
        let request = Some(RequestId { issued: Timestamp(i64::MIN), nonce: [1; 16] });
        let too_late = Origin::Call { member, ticket: 1, request };
        let long_identity = vec![Identity { scheme: "x509".into(), id: "x".repeat(1025) }];
        let limits = Create { data: Some("x".into()), ..node("/zookeeper/quota/quorate_limits") };
        let ephemeral = Create { mode: CreateMode::Ephemeral, ..node("/a") };
        let check = MultiOperation::Check { path: "/a//b".into(), version: -1 };
        // Each case has the first cluster version with this error, its released text, and a part of its
        // current text.
        for (since, command, released, current) in [
            (1, call(1, Operation::Multi(vec![check])), "path \"/a//b\" has an empty name", "two slashes"),
            (1, call(1, Operation::Create(node("/.."))), "path \"/..\" is relative", "segment"),
            (1, call(1, Operation::Create(ephemeral)), "mode: an ephemeral needs a session", "only in"),
            (
                1,
                Command { origin: in_session, ..call(1, Operation::DigestMark) },
                "not an operation of a session",
                "cannot be sent",
            ),
            (
                1,
                call(1, Operation::CloseSession { session, reason: CloseReason::ByOwner }),
                "reason does not fit who asks",
                "may not close",
            ),
            (
                2,
                call(1, Operation::Create(limits)),
                "\"x\": write sessions=NUMBER, watches=NUMBER or writes=NUMBER, with commas",
                "not a valid quota limit",
            ),
            (1, create_with_acl("nope", "ann"), "ACL entry nope:ann", "unsupported scheme"),
            (1, create_with_acl("auth", ""), "\"auth\" from a caller without an identity", "authenticated"),
            (
                1,
                Command { identities: long_identity.into(), ..create_with_acl("auth", "") },
                "\"auth\": an identity of 1025 bytes, at most 1024",
                "too long",
            ),
            (
                1,
                Command { origin: too_late, ..call(1, Operation::Create(node("/a"))) },
                "the request id is older than the window",
                "deduplication window",
            ),
            (
                1,
                call(1, Operation::Attach { session, password: [0; 16], member, timeout_ms: 4000 }),
                "the session does not exist or its password is another",
                "password is wrong",
            ),
        ] {
            for cluster_version in since..=2 {
                assert_eq!(error_text_at(cluster_version, &command), released);
            }
            let reworded = error_text_at(3, &command);
            assert!(reworded.contains(current), "{reworded}");
        }
    }

    #[test]
    fn text_that_comes_from_the_command_is_never_replaced() {
        for (kind, current, _) in REWORDED {
            let rejected = Operation::Rejected(Error::new(*kind, *current));
            assert_eq!(error_text_at(2, &call(1, rejected)), *current);
            let path = format!("/missing/{current}");
            assert_eq!(error_text_at(2, &call(1, Operation::Create(node(&path)))), path);
            let text = error_text_at(2, &create_with_acl("nope", current));
            assert_eq!(text, format!("ACL entry nope:{current}"));
        }
    }

    #[test]
    fn a_cached_error_keeps_its_released_text_after_an_upgrade_and_a_restart() {
        let create = |nonce| call(nonce, Operation::Create(node("/..")));
        let mut state = State::new();
        upgrade(&mut state, 2);
        error_text(&mut state, &create(1));
        upgrade(&mut state, 3);
        let mut loader = StateLoader::new();
        for record in state.all_records() {
            loader.push(&record.key, &record.value).expect("a valid record");
        }
        let mut state = loader.finish().expect("a complete state");
        assert_eq!(error_text(&mut state, &create(1)), "path \"/..\" is relative");
        assert!(error_text(&mut state, &create(2)).contains("segment"));
    }
}
