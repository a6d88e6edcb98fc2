"""Exclusive ownership of keys: what both APIs publish of an instance's shards."""

from __future__ import annotations

from . import _native
from ._base import SHARDS_MAX, Watch, encode, in_range
from ._native import Call, Lease
from ._types import ShardEvent


def shard_of(key: str | bytes, count: int) -> int:
    """Return a key's shard: its XXH64 hash with seed 0, modulo `count`."""
    return _native.shard_of(encode(key), in_range("count", count, 1, SHARDS_MAX))


def shard_key(shard: int) -> str:
    """Return a shard's key on the ring, which callers through xDS send in the `quorate-key` header."""
    return _native.shard_key(in_range("shard", shard, 0, SHARDS_MAX - 1))


class Shards(Watch[ShardEvent]):
    def __init__(self, native: _native.Shards) -> None:
        super().__init__(native.events())
        self._native = native

    @property
    def count(self) -> int:
        """The number of the service's shards."""
        return self._native.count()

    @property
    def leases(self) -> list[Lease]:
        """The leases that this instance holds, in the order of their shards."""
        return self._native.leases()

    def lease_for(self, key: str | bytes) -> Lease | None:
        """Return the lease on a key's shard if this instance holds it. This makes no request."""
        return self._native.lease_for(encode(key))

    def rejection(self, key: str | bytes) -> dict[str, str]:
        """Return the headers for rejecting a request, without effect, because this instance lacks its key's shard.

        They are `quorate-shard` and, if the holder is known, `quorate-holder` and `quorate-holder-endpoint`.
        """
        return dict(self._native.rejection(encode(key)))

    def leave(self) -> None:
        """Revoke all leases and take no more. Iteration ends once they are released.

        This does not wait, so a signal handler can call it.
        """
        self._native.leave()

    def _close(self) -> Call[None]:
        return self._native.close()
