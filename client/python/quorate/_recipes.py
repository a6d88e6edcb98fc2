"""The calls of barriers, queues, counters, groups, kept nodes and configuration values, which both APIs publish."""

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

    def _receive(self, timeout: float | None = None) -> Call[_native.Delivery]:
        """Wait for the first free item, also through outages, or raise WaitTimeoutError after `timeout` seconds.

        No other consumer gets the item, unless the delivery ends without an acknowledgement.
        """
        return self._native.receive(timeout != 0).within(timeout or None)

    def _peek(self, timeout: float | None = None) -> Call[Item]:
        """Wait for an item as `take` does, but leave it in the queue."""
        return self._native.peek(timeout)

    def _take(self, timeout: float | None = None) -> Call[Item]:
        """Remove and return the first item, or raise WaitTimeoutError if there is none after `timeout` seconds.

        The timeout never loses an item, but a cancellation or a crash can. `receive` loses none.
        """
        return self._native.take(timeout)


class Delivery:
    def __init__(self, native: _native.Delivery) -> None:
        self._native = native

    @property
    def data(self) -> bytes:
        """The item's data."""
        return self._native.data

    @property
    def path(self) -> str:
        """The path of the item's node."""
        return self._native.path

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of every earlier delivery."""
        return self._native.token

    @property
    def attempt(self) -> int:
        """How often the item has been delivered, including this time."""
        return self._native.attempt

    @property
    def held(self) -> bool:
        """Whether the item is in the queue, and no other consumer can have it."""
        return self._native.is_held()

    def _ack(self) -> Call[None]:
        """Remove the item. Raise GuardFailedError or SessionExpiredError if the delivery was lost."""
        return self._native.ack()

    def _close(self) -> Call[None]:
        """Return the item to its place in the queue, unless it was acknowledged."""
        return self._native.release()


class KeptNode:
    def __init__(self, native: _native.KeptNode) -> None:
        self._native = native

    @property
    def held(self) -> bool:
        """Whether the node is known to exist now."""
        return self._native.is_held()

    def _set(self, data: bytes) -> Call[None]:
        """Replace the node's data, which every later node gets too. While there is no node, wait for the next."""
        return self._native.set(data)

    def _close(self) -> Call[None]:
        """Delete the node for good."""
        return self._native.close()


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

    def _delete(self) -> Call[None]:
        """Delete the value with all its revisions, or raise NoNodeError."""
        return self._native.delete()

    def _watch(self) -> Call[_native.Stream[Revision | None]]:
        """Return an iterator of the current revision and later ones. It may skip one that is soon replaced."""
        return self._native.watch()
