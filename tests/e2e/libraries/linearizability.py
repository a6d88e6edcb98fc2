"""Checks the history of one node against the order in which the cluster has applied its writes.

Every write has a unique value, so that order gives each call its place, and no search is needed: the history is
linearizable if each result fits its place, and no call has ended before one with an earlier place has started.
"""

import math
from collections import Counter
from dataclasses import dataclass
from typing import Self


@dataclass(frozen=True)
class Call:
    """The event `called` of README.md."""

    caller: int
    kind: str
    path: str
    value: str
    known: int
    start: int
    end: int
    result: str

    @classmethod
    def parse(cls, words: list[str]) -> Self:
        caller, kind, path, value, known, start, end, result = words
        return cls(int(caller), kind, path, value, int(known), int(start), int(end), result)

    @property
    def succeeded(self) -> bool:
        return self.result.isdigit()


def check(calls: list[Call], values: list[str]) -> None:
    """Raises an AssertionError that names a violation. `values` has the node's value at each version."""
    doubled = [value for value, count in Counter(values).items() if count > 1]
    assert not doubled, f"doubled writes: {doubled}"
    invented = set(values[1:]) - {call.value for call in calls if call.kind != "get"}
    assert not invented, f"values that no call wrote: {invented}"

    versions = {value: version for version, value in enumerate(values)}
    placed = [(*place, call) for call in calls if (place := place_of(call, versions))]
    latest_start = -math.inf
    latest = None
    # Reads of one version may be in any order, and that of their starts is always valid.
    for _, start, end, call in sorted(placed, key=lambda each: each[:2]):
        assert end >= latest_start, f"out of order: {call} ended before {latest} started"
        if start > latest_start:
            latest_start = start
            latest = call


def place_of(call: Call, versions: dict[str, int]) -> tuple[float, float, float] | None:
    """Returns a call's place, and the interval in which it took effect. Reads lie halfway between two writes."""
    version = versions.get(call.value)
    if call.succeeded:
        assert version == int(call.result), f"wrong result: the value of {call} has version {version}"
    if call.kind == "get":
        return (int(call.result) + 0.5, call.start, call.end) if call.succeeded else None

    if version is not None:
        assert call.succeeded or call.result == "OUTCOME_UNKNOWN", f"a failed write took effect: {call}"
        assert call.kind == "set" or version == call.known + 1, f"ignored condition: {call} made version {version}"
        return version, call.start, call.end if call.succeeded else math.inf
    if call.result == "BAD_VERSION":
        # The caller had already seen the expected version, so this call read the next one, or any later one.
        assert call.kind == "cas" and call.known + 1 < len(versions), f"wrong result: nothing conflicts with {call}"
        return call.known + 1.5, -math.inf, call.end
    return None
