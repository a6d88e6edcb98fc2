"""The calls of barriers, queues, counters, groups and configuration values, which both APIs publish."""

from __future__ import annotations

from . import _native
from ._base import in_range
from ._native import Call
from ._types import Item, Member, Revision


class Barrier:
    def __init__(self, native: _native.Barrier) -> None:
        self._native = native

    def _close(self) -> Call[bool]:
        """Close the barrier, and return whether it was open. It stays closed after the session ends."""
        return self._native.close()

    def _open(self) -> Call[bool]:
        """Open the barrier, and return whether it was closed."""
        return self._native.open()

    def _wait(self, timeout: float | None = None) -> Call[None]:
        """Wait until the barrier is open, or raise WaitTimeoutError after `timeout` seconds."""
        return self._native.try_wait() if timeout == 0 else self._native.wait().within(timeout)


class DoubleBarrier:
    def __init__(self, native: _native.DoubleBarrier) -> None:
        self._native = native

    def _close(self, timeout: float | None = None) -> Call[None]:
        """Leave the barrier, and wait for the other participants to leave, for at most `timeout` seconds."""
        return self._native.leave().within(timeout)


class Queue:
    def __init__(self, native: _native.Queue) -> None:
        self._native = native

    def _put(self, data: bytes) -> Call[int]:
        """Add an item, which outlives the session, and return its token."""
        return self._native.put(data)

    def _peek(self, timeout: float | None = None) -> Call[Item]:
        """Wait for an item as `take` does, but leave it in the queue.

        To process it exactly once, delete its `path` in the transaction that writes the result.
        """
        return self._native.peek(timeout)

    def _take(self, timeout: float | None = None) -> Call[Item]:
        """Remove and return the first item, or raise WaitTimeoutError if there is none after `timeout` seconds.

        The timeout never loses an item, but a cancellation or a crash can.
        """
        return self._native.take(timeout)


class Counter:
    def __init__(self, native: _native.Counter) -> None:
        self._native = native

    def _value(self) -> Call[int]:
        """Return the value, which starts at 0."""
        return self._native.value()

    def _add(self, delta: int = 1) -> Call[int]:
        """Add `delta` exactly once, and return the new value."""
        return self._native.add(in_range("delta", delta, -(2**63), 2**63 - 1))


class Group:
    def __init__(self, native: _native.Group) -> None:
        self._native = native

    def _join(self, data: bytes = b"") -> Call[_native.Lock]:
        """Join the group, until the membership is left or dropped, or the session ends."""
        return self._native.join(data)

    def _members(self) -> Call[list[Member]]:
        """Return the members, in the order of joining."""
        return self._native.members()

    def _watch(self) -> Call[_native.Stream[list[Member]]]:
        """Return an iterator of the members, now and after changes."""
        return self._native.watch()


class Config:
    def __init__(self, native: _native.Config) -> None:
        self._native = native

    def _get(self) -> Call[Revision | None]:
        """Return the current revision, or None if the value does not exist."""
        return self._native.get()

    def _put(self, data: bytes, *, revision: int | None = None) -> Call[int]:
        """Write a new revision of up to 64 KiB, and return its number.

        With `revision`, raise BadVersionError unless that is the current one. 0 means that there must be none.
        """
        return self._native.put(data, revision and in_range("revision", revision, 0))

    def _history(self) -> Call[list[Revision]]:
        """Return the last 32 revisions, oldest first."""
        return self._native.history()

    def _rollback(self, revision: int) -> Call[int]:
        """Write an earlier revision's data again and return the new number, or raise NoNodeError if it is not kept."""
        return self._native.rollback(in_range("revision", revision, 1))

    def _watch(self) -> Call[_native.Stream[Revision | None]]:
        """Return an iterator of the current revision and later ones. It may skip one that is soon replaced."""
        return self._native.watch()
