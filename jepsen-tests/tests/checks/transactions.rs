//! Tests the checkers of transactions, sessions, ephemeral nodes, leaders and the registry. Each must reject
//! a bad history and accept a good one.

use crate::history_builder::HistoryBuilder;
use jepsen_tests::checkers::append::Append;
use jepsen_tests::checkers::bank::Bank;
use jepsen_tests::checkers::counter::Counter;
use jepsen_tests::checkers::ephemeral::{EXPIRY_TIMEOUT, Ephemeral};
use jepsen_tests::checkers::exactly_once::ExactlyOnce;
use jepsen_tests::checkers::leadership::Leadership;
use jepsen_tests::checkers::registry::Registry;
use jepsen_tests::checkers::session_order::SessionOrder;
use jepsen_tests::history::{Act, Kind, Operation, Process, Step};

// --- append -------------------------------------------------------------------------------------

/// One step of a transaction: (list, contents read, appended element).
type Micro<'a> = (u32, &'a [u64], Option<u64>);

fn steps(micros: &[Micro<'_>], responses: bool) -> Operation {
    let step = |(list, before, append): &Micro<'_>| Step {
        list: *list,
        before: responses.then(|| before.to_vec()),
        append: *append,
    };
    Operation::Transaction { steps: micros.iter().map(step).collect() }
}

trait Transactions {
    fn begins(self, process: Process, micros: &[Micro<'_>]) -> HistoryBuilder;
    fn ends(self, process: Process, micros: &[Micro<'_>]) -> HistoryBuilder;
    fn one(self, process: Process, micros: &[Micro<'_>]) -> HistoryBuilder;
}

impl Transactions for HistoryBuilder {
    fn begins(self, process: Process, micros: &[Micro<'_>]) -> HistoryBuilder {
        self.invoke(process, steps(micros, false))
    }

    fn ends(self, process: Process, micros: &[Micro<'_>]) -> HistoryBuilder {
        self.ok(process, steps(micros, true))
    }

    fn one(self, process: Process, micros: &[Micro<'_>]) -> HistoryBuilder {
        self.begins(process, micros).ends(process, micros)
    }
}

/// Tests an append without a read, like Elle's `[:append 1 1]`.
#[test]
fn a_blind_append_does_not_count_as_a_read() {
    let append = |element| {
        let step = Step { list: 1, before: None, append: Some(element) };
        Operation::Transaction { steps: vec![step] }
    };
    HistoryBuilder::default()
        .one(1, &[(1, &[], None)])
        .sequential(1, append(1), append(1))
        .sequential(1, append(2), append(2))
        .is_valid(Append);
}

#[test]
fn transactions_in_some_order_are_accepted() {
    let (a, b): (&[Micro], &[Micro]) = (&[(1, &[], Some(1)), (2, &[], None)], &[(1, &[1], Some(2))]);
    HistoryBuilder::default()
        .begins(1, a)
        .begins(2, b)
        .ends(2, b)
        .ends(1, a)
        .one(1, &[(1, &[1, 2], None), (2, &[], Some(3))])
        .is_valid(Append);
}

#[test]
fn a_transaction_of_unknown_outcome_may_be_present_or_absent() {
    HistoryBuilder::default()
        .one(1, &[(1, &[], Some(1))])
        .begins(2, &[(1, &[1], Some(2))])
        .info(2, steps(&[(1, &[1], Some(2))], false))
        .begins(3, &[(1, &[], Some(9))])
        .info(3, steps(&[(1, &[], Some(9))], false))
        .one(1, &[(1, &[1, 2], None)])
        .is_valid(Append);
}

#[test]
fn a_lost_append_is_rejected() {
    HistoryBuilder::default()
        .one(1, &[(1, &[], Some(1))])
        .one(2, &[(1, &[], Some(2))])
        .is_rejected(Append, "neither is a prefix of the other");
}

#[test]
fn a_duplicate_element_is_rejected() {
    HistoryBuilder::default()
        .one(1, &[(1, &[], Some(1))])
        .one(2, &[(1, &[1, 1], None)])
        .is_rejected(Append, "twice");
}

#[test]
fn an_element_of_a_failed_transaction_is_rejected() {
    HistoryBuilder::default()
        .begins(1, &[(1, &[], Some(1))])
        .fail(1, steps(&[(1, &[], Some(1))], false))
        .one(2, &[(1, &[1], None)])
        .is_rejected(Append, "G1a");
}

#[test]
fn a_partially_visible_transaction_is_rejected() {
    HistoryBuilder::default()
        .begins(1, &[(1, &[], Some(1)), (2, &[], Some(2))])
        .ends(1, &[(1, &[], Some(1)), (2, &[], Some(2))])
        .one(2, &[(1, &[1], None)])
        .one(2, &[(2, &[], None)])
        .is_rejected(Append, "");
}

#[test]
fn an_unknown_transaction_must_be_complete_once_it_is_observed() {
    let unknown: &[Micro] = &[(1, &[], Some(1)), (2, &[], Some(2))];
    let history = || HistoryBuilder::default().begins(1, unknown).info(1, steps(unknown, false));
    // The partial transaction must be detected even if many more entries follow it.
    let mut half = history().one(2, &[(1, &[1], None)]).one(2, &[(2, &[], None)]);
    for element in 0..4 {
        half = half.one(3, &[(3, &(10..10 + element).collect::<Vec<_>>(), Some(10 + element))]);
    }
    half.is_rejected(Append, "list 2: a transaction is only partially visible");
    // Valid: the transaction was applied between the two reads.
    history().one(2, &[(2, &[], None)]).one(2, &[(1, &[1], None)]).is_valid(Append);
}

#[test]
fn a_write_cycle_is_g0() {
    let (a, b): (&[Micro], &[Micro]) =
        (&[(1, &[], Some(1)), (2, &[4], Some(2))], &[(1, &[1], Some(3)), (2, &[], Some(4))]);
    HistoryBuilder::default().begins(1, a).begins(2, b).ends(1, a).ends(2, b).is_rejected(Append, "G0");
}

#[test]
fn a_write_read_cycle_is_g1c() {
    let (a, b): (&[Micro], &[Micro]) =
        (&[(1, &[], Some(1)), (2, &[2], None)], &[(2, &[], Some(2)), (1, &[1], None)]);
    HistoryBuilder::default().begins(1, a).begins(2, b).ends(1, a).ends(2, b).is_rejected(Append, "G1c");
}

#[test]
fn read_skew_is_g_single() {
    let (a, b): (&[Micro], &[Micro]) =
        (&[(1, &[], Some(1)), (2, &[], Some(2))], &[(1, &[1], None), (2, &[], None)]);
    HistoryBuilder::default().begins(1, a).begins(2, b).ends(1, a).ends(2, b).is_rejected(Append, "G-single");
}

#[test]
fn write_skew_is_g2() {
    let (a, b): (&[Micro], &[Micro]) =
        (&[(1, &[], Some(1)), (2, &[], None)], &[(2, &[], Some(2)), (1, &[], None)]);
    HistoryBuilder::default()
        .begins(1, a)
        .begins(2, b)
        .ends(1, a)
        .ends(2, b)
        .one(3, &[(1, &[1], None), (2, &[2], None)])
        .is_rejected(Append, "G2");
}

#[test]
fn a_stale_read_violates_real_time_order() {
    HistoryBuilder::default()
        .one(1, &[(1, &[], Some(1))])
        .one(2, &[(1, &[], None)])
        .one(2, &[(1, &[1], None)])
        .is_rejected(Append, "real-time order");
}

#[test]
fn a_history_without_transactions_is_unknown() {
    HistoryBuilder::default().is_unknown(Append);
}

// --- bank ---------------------------------------------------------------------------------------

const BANK: Bank = Bank { total: 30 };

fn balances(balances: Option<&[i64]>) -> Operation {
    Operation::ReadBalances { balances: balances.map(<[i64]>::to_vec) }
}

fn transfer() -> Operation {
    Operation::Transfer { from: 0, to: 1, amount: 5 }
}

#[test]
fn a_total_that_overflows_i64_is_rejected() {
    HistoryBuilder::default()
        .sequential(1, transfer(), transfer())
        .sequential(1, balances(None), balances(Some(&[i64::MAX, i64::MAX, 32])))
        .is_rejected(BANK, "the total is 18446744073709551646");
}

#[test]
fn transfers_are_accepted_but_wrong_totals_and_overdrafts_are_not() {
    let history = || {
        HistoryBuilder::default().sequential(1, balances(None), balances(Some(&[10, 20]))).sequential(
            1,
            transfer(),
            transfer(),
        )
    };
    history().sequential(1, balances(None), balances(Some(&[5, 25]))).is_valid(BANK);
    history().sequential(1, balances(None), balances(Some(&[5, 20]))).is_rejected(BANK, "the total is 25");
    history().sequential(1, balances(None), balances(Some(&[-5, 35]))).is_rejected(BANK, "overdrawn");
    HistoryBuilder::default().sequential(1, balances(None), balances(Some(&[10, 20]))).is_unknown(BANK);
}

// --- counter ------------------------------------------------------------------------------------

fn increment(value: Option<u64>) -> Operation {
    Operation::Increment { value }
}

fn count(value: Option<u64>) -> Operation {
    Operation::ReadCounter { value }
}

#[test]
fn increments_that_count_once_are_accepted() {
    HistoryBuilder::default()
        .invoke(3, increment(None))
        .sequential(1, increment(None), increment(Some(1)))
        .sequential(2, count(None), count(Some(2)))
        .info(3, increment(None))
        .sequential(1, increment(None), increment(Some(3)))
        .sequential(2, count(None), count(Some(3)))
        .is_valid(Counter);
}

#[test]
fn a_lost_increment_a_stale_read_and_one_that_counts_twice_are_rejected() {
    HistoryBuilder::default()
        .sequential(1, increment(None), increment(Some(1)))
        .sequential(2, increment(None), increment(Some(1)))
        .sequential(2, count(None), count(Some(1)))
        .is_rejected(Counter, "two increments returned 1");
    HistoryBuilder::default()
        .sequential(1, increment(None), increment(Some(1)))
        .sequential(1, count(None), count(Some(0)))
        .is_rejected(Counter, "after 1 had been observed");
    HistoryBuilder::default()
        .sequential(1, increment(None), increment(Some(1)))
        .sequential(1, count(None), count(Some(2)))
        .is_rejected(Counter, "at most 1 increments can have been applied");
    // An increment must return at least 1, even if no value was observed before.
    HistoryBuilder::default()
        .sequential(1, increment(None), increment(Some(0)))
        .is_rejected(Counter, "returned 0 after 0 had been observed");
    // Process 1's increment returned 2, so another increment must have preceded it. Process 2's concurrent
    // increment cannot be that one, because it returned 3.
    HistoryBuilder::default()
        .invoke(1, increment(None))
        .invoke(2, increment(None))
        .ok(1, increment(Some(2)))
        .invoke(3, increment(None))
        .ok(2, increment(Some(3)))
        .info(3, increment(None))
        .sequential(4, count(None), count(Some(3)))
        .is_rejected(Counter, "returned 2, but at most 1 increments");
}

// --- exactly-once -------------------------------------------------------------------------------

fn own(act: Act, version: Option<i32>) -> Operation {
    Operation::Own { node: 1, act, version }
}

fn rejected(history: HistoryBuilder, act: Act, why: &str) -> HistoryBuilder {
    let mut history = history.invoke(1, own(act, None)).entry(1, Kind::Fail, own(act, None), None);
    history.0.entries.last_mut().expect("an entry was just appended").error = Some(why.into());
    history
}

fn final_read(nodes: Option<&[u64]>) -> Operation {
    Operation::ReadSet { elements: nodes.map(<[u64]>::to_vec) }
}

#[test]
fn writes_applied_exactly_once_are_accepted() {
    HistoryBuilder::default()
        .sequential(1, own(Act::Create, None), own(Act::Create, None))
        .sequential(1, own(Act::Set, None), own(Act::Set, Some(1)))
        .invoke(1, own(Act::Set, None))
        .info(1, own(Act::Set, None))
        .sequential(1, own(Act::Set, None), own(Act::Set, Some(3)))
        .sequential(1, own(Act::Delete, None), own(Act::Delete, None))
        .sequential(0, final_read(None), final_read(Some(&[])))
        .is_valid(ExactlyOnce);
}

#[test]
fn writes_that_took_effect_twice_are_rejected() {
    let created = || HistoryBuilder::default().sequential(1, own(Act::Create, None), own(Act::Create, None));
    rejected(HistoryBuilder::default(), Act::Create, "NodeExists")
        .is_rejected(ExactlyOnce, "Create rejected");
    created()
        .sequential(1, own(Act::Set, None), own(Act::Set, Some(2)))
        .is_rejected(ExactlyOnce, "version 2");
    rejected(created(), Act::Delete, "NoNode").is_rejected(ExactlyOnce, "Delete rejected");
}

#[test]
fn a_recreated_node_restarts_at_version_zero() {
    let act =
        |history: HistoryBuilder, act, version| history.sequential(1, own(act, None), own(act, version));
    let lived = || {
        let set = act(act(HistoryBuilder::default(), Act::Create, None), Act::Set, Some(1));
        act(set, Act::Delete, None)
    };
    let again = act(act(lived(), Act::Create, None), Act::Set, Some(1));
    again.sequential(0, final_read(None), final_read(Some(&[1]))).is_valid(ExactlyOnce);
    act(lived(), Act::Delete, None)
        .is_rejected(ExactlyOnce, "Delete acknowledged although the node did not exist");
    act(lived(), Act::Set, Some(1))
        .is_rejected(ExactlyOnce, "Set acknowledged although the node did not exist");
    let twice = act(act(HistoryBuilder::default(), Act::Create, None), Act::Create, None);
    twice.is_rejected(ExactlyOnce, "Create acknowledged although the node existed");
}

#[test]
fn final_read_detects_resurrected_and_lost_nodes() {
    let created = || HistoryBuilder::default().sequential(1, own(Act::Create, None), own(Act::Create, None));
    let deleted = || created().sequential(1, own(Act::Delete, None), own(Act::Delete, None));
    let ends = |history: HistoryBuilder, nodes: &[u64]| {
        history.sequential(0, final_read(None), final_read(Some(nodes)))
    };
    ends(created(), &[1]).is_valid(ExactlyOnce);
    ends(created(), &[]).is_rejected(ExactlyOnce, "node 1: is missing from the final read");
    ends(deleted(), &[]).is_valid(ExactlyOnce);
    ends(deleted(), &[1]).is_rejected(ExactlyOnce, "node 1: is in the final read");
    ends(deleted(), &[2]).is_rejected(ExactlyOnce, "no client created node 2");
    let unknown = || created().invoke(1, own(Act::Delete, None)).info(1, own(Act::Delete, None));
    ends(unknown(), &[]).is_valid(ExactlyOnce);
    ends(unknown(), &[1]).is_valid(ExactlyOnce);
    deleted().is_unknown(ExactlyOnce);
    ends(created(), &[1])
        .sequential(1, own(Act::Delete, None), own(Act::Delete, None))
        .is_unknown(ExactlyOnce);
}

// --- session order ------------------------------------------------------------------------------

/// Returns a history operation for a batch of requests pipelined in session 1. In `sent`, `Some(value)` is a
/// write and `None` is a read. `responses`, if given, holds a (zxid, value read) pair for every request.
fn pipeline(sent: &[Option<u64>], responses: Option<&[(u64, Option<u64>)]>) -> Operation {
    pipeline_in(1, sent, responses)
}

fn pipeline_in(session: u64, sent: &[Option<u64>], responses: Option<&[(u64, Option<u64>)]>) -> Operation {
    let responses = responses.map(|responses| responses.iter().copied().map(Some).collect());
    Operation::Pipeline { session, sent: sent.to_vec(), responses }
}

/// The checker must allow unacknowledged writes from a client's old session to take effect after writes from
/// its new session. This can happen if a partitioned client opens the new session before the old one has
/// expired. Each write may still take effect only once.
#[test]
fn a_write_of_unknown_outcome_may_take_effect_late_but_only_once() {
    let history = |reads: &[(u64, Option<u64>)]| {
        let sent: Vec<Option<u64>> = reads.iter().map(|_| None).collect();
        HistoryBuilder::default()
            .invoke(1, pipeline_in(1, &[Some(1), Some(2)], None))
            .info(1, pipeline_in(1, &[Some(1), Some(2)], None))
            .sequential(1, pipeline_in(2, &[Some(3)], None), pipeline_in(2, &[Some(3)], Some(&[(5, None)])))
            .sequential(1, pipeline_in(2, &sent, None), pipeline_in(2, &sent, Some(reads)))
    };
    history(&[(5, Some(3)), (7, Some(1)), (8, Some(2))]).is_valid(SessionOrder);
    history(&[(5, Some(3)), (8, Some(2)), (8, Some(2))]).is_valid(SessionOrder);
    // Once write 2 is visible, neither write 1 nor write 3 may reappear.
    history(&[(8, Some(2)), (9, Some(1))]).is_rejected(SessionOrder, "wrote 2 and then read 1");
    history(&[(8, Some(2)), (9, Some(3))]).is_rejected(SessionOrder, "wrote 2 and then read 3");
}

#[test]
fn acknowledged_writes_stay_visible_in_the_next_session() {
    let unknown = [Some(6), Some(7)];
    let history = |seen| {
        HistoryBuilder::default()
            .sequential(1, pipeline(&[Some(3)], None), pipeline(&[Some(3)], Some(&[(4, None)])))
            .sequential(1, pipeline(&[Some(5)], None), pipeline(&[Some(5)], Some(&[(5, None)])))
            .invoke(1, pipeline(&unknown, None))
            .info(1, pipeline(&unknown, None))
            .sequential(1, pipeline_in(2, &[None], None), pipeline_in(2, &[None], Some(&[(9, Some(seen))])))
    };
    for seen in [5, 6, 7] {
        history(seen).is_valid(SessionOrder);
    }
    for seen in [0, 3, u64::MAX] {
        history(seen).is_rejected(SessionOrder, &format!("wrote 5 and then read {seen}"));
    }
}

#[test]
fn a_session_in_order_is_accepted() {
    let sent = [Some(1), None, Some(2), None];
    let responses = [(5, None), (5, Some(1)), (7, None), (8, Some(2))];
    HistoryBuilder::default()
        .sequential(1, pipeline(&sent, None), pipeline(&sent, Some(&responses)))
        .sequential(1, pipeline(&[None], None), pipeline(&[None], Some(&[(8, Some(2))])))
        .is_valid(SessionOrder);
}

#[test]
fn a_session_that_goes_back_or_does_not_see_its_own_writes_is_rejected() {
    let sent = [Some(1), None];
    let history = |responses: &[(u64, Option<u64>)]| {
        HistoryBuilder::default().sequential(1, pipeline(&sent, None), pipeline(&sent, Some(responses)))
    };
    history(&[(5, None), (5, Some(0))]).is_rejected(SessionOrder, "wrote 1 and then read 0");
    history(&[(5, None), (4, Some(1))])
        .is_rejected(SessionOrder, "a read at zxid 4 followed a response at zxid 5");
    let writes = [Some(1), Some(2)];
    HistoryBuilder::default()
        .sequential(1, pipeline(&writes, None), pipeline(&writes, Some(&[(5, None), (5, None)])))
        .is_rejected(SessionOrder, "a write at zxid 5");
    history(&[(5, None), (5, Some(1))])
        .sequential(1, pipeline(&[None], None), pipeline(&[None], Some(&[(3, Some(1))])))
        .is_rejected(SessionOrder, "followed a response at zxid 5");
}

#[test]
fn only_an_overtaken_read_may_lack_a_response() {
    let sent = [Some(1), None, Some(2), None];
    let history = |responses: &[Option<(u64, Option<u64>)>]| {
        let responses =
            Operation::Pipeline { session: 1, sent: sent.to_vec(), responses: Some(responses.to_vec()) };
        HistoryBuilder::default().sequential(1, pipeline(&sent, None), responses)
    };
    let (one, two) = (Some((5, None)), Some((7, None)));
    history(&[one, None, two, Some((7, Some(2)))]).is_valid(SessionOrder);
    history(&[one, None, two, None]).is_valid(SessionOrder);
    // Requests after an overtaken read are still checked.
    history(&[one, None, two, Some((7, Some(1)))]).is_rejected(SessionOrder, "wrote 2 and then read 1");
    history(&[one, None, two, Some((6, Some(2)))])
        .is_rejected(SessionOrder, "a read at zxid 6 followed a response at zxid 7");
    // The bug that `Overtaken` prevents: a retried read sees a write that was sent after it.
    history(&[one, Some((7, Some(2))), two, None]).is_rejected(SessionOrder, "wrote 1 and then read 2");
    history(&[one, None, None, Some((7, Some(2)))])
        .is_rejected(SessionOrder, "no response to its write of 2");
    history(&[one, None, two]).is_rejected(SessionOrder, "4 requests had 3 responses");
}

// --- ephemeral ----------------------------------------------------------------------------------

fn make(name: u64) -> Operation {
    make_in(1, name)
}

fn make_in(session: u64, name: u64) -> Operation {
    Operation::CreateEphemeral { name, session }
}

fn list(session: u64, names: Option<&[u64]>) -> Operation {
    Operation::ReadEphemerals { session, names: names.map(<[u64]>::to_vec) }
}

fn end(closes: bool) -> Operation {
    Operation::EndSession { session: 1, closes }
}

#[test]
fn ephemerals_that_end_with_their_sessions_are_accepted() {
    HistoryBuilder::default()
        .sequential(1, make(7), make(7))
        .sequential(2, list(2, None), list(2, Some(&[7])))
        .sequential(1, list(1, None), list(1, Some(&[7])))
        .invoke(1, end(true))
        .sequential(2, list(2, None), list(2, Some(&[])))
        .ok(1, end(true))
        .sequential(2, list(2, None), list(2, Some(&[])))
        .is_valid(Ephemeral);
}

#[test]
fn an_ephemeral_deleted_too_early_or_too_late_is_rejected() {
    let made = || HistoryBuilder::default().sequential(1, make(7), make(7));
    made()
        .sequential(2, list(2, None), list(2, Some(&[])))
        .sequential(1, list(1, None), list(1, Some(&[7])))
        .is_rejected(Ephemeral, "is missing while its session is alive");
    made()
        .sequential(1, end(true), end(true))
        .sequential(2, list(2, None), list(2, Some(&[7])))
        .is_rejected(Ephemeral, "its session was closed");
    made()
        .sequential(1, end(false), end(false))
        .stop_and_wait(EXPIRY_TIMEOUT)
        .sequential(2, list(2, None), list(2, Some(&[7])))
        .is_rejected(Ephemeral, "in the final read although its session has ended");
    made()
        .sequential(2, list(2, None), list(2, Some(&[7, 8])))
        .is_rejected(Ephemeral, "no client created node 8");
}

/// If a client gives up a session after a timeout, the cluster must expire that session and delete its
/// ephemeral nodes.
#[test]
fn an_ephemeral_of_a_session_that_a_fault_ended_is_rejected_at_the_end() {
    let given_up = |nodes: &[u64]| {
        HistoryBuilder::default()
            .sequential(1, make(7), make(7))
            .invoke(1, list(1, None))
            .info(1, list(1, None))
            .sequential(1, end(false), end(false))
            .sequential(2, list(2, None), list(2, Some(&[7])))
            .stop_and_wait(EXPIRY_TIMEOUT)
            .sequential(2, list(2, None), list(2, Some(nodes)))
    };
    given_up(&[]).is_valid(Ephemeral);
    given_up(&[7]).is_rejected(Ephemeral, "in the final read although its session has ended");
}

#[test]
fn a_session_that_ends_just_before_the_final_read_is_unknown() {
    let seen = || {
        HistoryBuilder::default().sequential(1, make(7), make(7)).sequential(
            2,
            list(2, None),
            list(2, Some(&[7])),
        )
    };
    seen().sequential(1, end(true), end(true)).is_unknown(Ephemeral);
    seen()
        .sequential(1, end(false), end(false))
        .sequential(2, list(2, None), list(2, Some(&[7])))
        .is_unknown(Ephemeral);
    seen()
        .sequential(1, end(false), end(false))
        .sequential(2, list(2, None), list(2, Some(&[])))
        .is_valid(Ephemeral);
}

#[test]
fn an_ephemeral_of_unknown_outcome_that_was_seen_must_stay() {
    HistoryBuilder::default()
        .sequential(2, make_in(2, 8), make_in(2, 8))
        .invoke(1, make(7))
        .info(1, make(7))
        .sequential(2, list(2, None), list(2, Some(&[7, 8])))
        .sequential(2, list(2, None), list(2, Some(&[8])))
        .sequential(1, list(1, None), list(1, Some(&[8])))
        .is_rejected(Ephemeral, "node 7 is missing while its session is alive");
}

// --- leadership ---------------------------------------------------------------------------------

#[test]
fn observing_an_old_leader_again_is_rejected() {
    let observe = |token| Operation::Observe { token };
    let first = || HistoryBuilder::default().sequential(1, observe(None), observe(Some(5)));
    first()
        .sequential(2, observe(None), observe(Some(0)))
        .sequential(1, observe(None), observe(Some(9)))
        .is_valid(Leadership);
    first()
        .sequential(1, observe(None), observe(Some(9)))
        .sequential(2, observe(None), observe(Some(5)))
        .is_rejected(Leadership, "leader 5 was observed after leader 9");
    // Observing the old leader is also an anomaly after the new leader's campaign has completed.
    let lead = |token| Operation::Acquire { token };
    first()
        .sequential(3, lead(None), lead(Some(9)))
        .sequential(2, observe(None), observe(Some(5)))
        .is_rejected(Leadership, "leader 5 was observed after leader 9");
    HistoryBuilder::default().is_unknown(Leadership);
}

// --- registry -----------------------------------------------------------------------------------

fn follow(instances: Option<&[u64]>, ring: u64) -> Operation {
    Operation::Follow { instances: instances.map(<[u64]>::to_vec), ring: instances.map(|_| ring) }
}

/// Returns a history operation which states that the cluster has these service instances. The checker
/// compares the subscribers' instance lists with it.
fn have(instances: &[u64]) -> Operation {
    Operation::Follow { instances: Some(instances.to_vec()), ring: None }
}

#[test]
fn followers_that_converge_are_accepted_and_others_are_not() {
    let register = |instance| Operation::Register { instance };
    let deregister = |instance| Operation::Deregister { instance };
    let history = || {
        HistoryBuilder::default()
            .sequential(1, register(0), register(0))
            .sequential(1, register(4), register(4))
            .sequential(2, register(5), register(5))
            .sequential(2, deregister(5), deregister(5))
            .sequential(1, follow(None, 0), follow(Some(&[0, 4]), 1))
            .ok(1, have(&[0, 4]))
    };
    history().sequential(2, follow(None, 0), follow(Some(&[0, 4]), 1)).is_valid(Registry);
    history()
        .sequential(2, follow(None, 0), follow(Some(&[0]), 1))
        .is_rejected(Registry, "different instances");
    history()
        .sequential(2, follow(None, 0), follow(Some(&[0, 4]), 2))
        .is_rejected(Registry, "map keys to different instances");
    let with = |known: &[u64]| {
        HistoryBuilder::default()
            .sequential(1, register(0), register(0))
            .sequential(2, register(5), register(5))
            .sequential(2, deregister(5), deregister(5))
            .sequential(1, follow(None, 0), follow(Some(known), 1))
    };
    with(&[0, 5]).is_rejected(Registry, "is listed after it was deregistered");
    with(&[]).is_rejected(Registry, "the persistent instance is missing");
    with(&[0, 6]).is_rejected(Registry, "no client registered instance 6");
    HistoryBuilder::default().is_unknown(Registry);
}

#[test]
fn followers_that_agree_but_differ_from_the_members_are_rejected() {
    let register = |instance| Operation::Register { instance };
    let history = || {
        HistoryBuilder::default()
            .sequential(1, register(0), register(0))
            .sequential(1, register(4), register(4))
            .sequential(1, follow(None, 0), follow(Some(&[0]), 1))
            .sequential(2, follow(None, 0), follow(Some(&[0]), 1))
    };
    history().ok(1, have(&[0])).is_valid(Registry);
    history().ok(1, have(&[0, 4])).is_rejected(Registry, "a follower has [0], but the members have [0, 4]");
    history().is_unknown(Registry);
}

#[test]
fn a_single_follower_is_unknown() {
    let register = Operation::Register { instance: 0 };
    HistoryBuilder::default()
        .sequential(1, register.clone(), register)
        .sequential(1, follow(None, 0), follow(Some(&[0]), 1))
        .ok(1, have(&[0]))
        .invoke(2, follow(None, 0))
        .info(2, follow(None, 0))
        .is_unknown(Registry);
}
