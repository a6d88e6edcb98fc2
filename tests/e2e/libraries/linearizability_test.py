"""The checker rejects each kind of bad history. A call is written as `KIND VALUE KNOWN START END RESULT`."""

import pytest

from .linearizability import Call, check


def check_text(history, writes):
    calls = [Call.parse(["0", kind, "/node", *rest]) for kind, *rest in map(str.split, history.split(","))]
    check(calls, ["initial", *writes])


@pytest.mark.parametrize(
    ("history", "writes"),
    [
        ("set a 0 1 9 2, set b 0 2 3 1, get b 0 4 5 1", "ba"),
        ("set a 0 1 2 OUTCOME_UNKNOWN, get initial 0 3 4 0, get a 0 5 6 1", "a"),
        ("set a 0 1 2 OUTCOME_UNKNOWN, cas b 0 3 4 1", "b"),
        ("set a 0 1 2 1, set b 0 3 4 2, cas c 0 5 6 BAD_VERSION", "ab"),
    ],
)
def test_a_linearizable_history_passes(history, writes):
    check_text(history, writes)


@pytest.mark.parametrize(
    ("history", "writes", "violation"),
    [
        ("set a 0 1 2 2", "aa", "doubled"),
        ("set a 0 1 2 OUTCOME_UNKNOWN", "aa", "doubled"),
        ("set a 0 1 2 1", "ab", "no call wrote"),
        ("set a 0 1 2 1", "", "wrong result"),
        ("set a 0 1 9 2, set b 0 1 9 1", "ab", "wrong result"),
        ("set a 0 1 2 UNAVAILABLE", "a", "failed write took effect"),
        ("cas a 0 1 2 BAD_VERSION", "a", "failed write took effect"),
        ("cas a 0 1 2 BAD_VERSION", "", "nothing conflicts"),
        ("cas a 0 1 9 1, cas b 0 1 9 2", "ab", "ignored condition"),
        ("set a 0 1 2 1, get initial 0 3 4 0", "a", "out of order"),
        ("set a 0 1 9 1, get a 0 2 3 1, get initial 0 4 5 0", "a", "out of order"),
        ("set a 0 1 2 2, set b 0 3 4 1", "ba", "out of order"),
        ("cas a 0 1 2 BAD_VERSION, set b 0 3 4 1", "b", "out of order"),
    ],
)
def test_a_bad_history_fails(history, writes, violation):
    with pytest.raises(AssertionError, match=violation):
        check_text(history, writes)
