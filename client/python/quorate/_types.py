"""The values that calls return. src/values.rs passes their fields in order."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from ._native import Lease


class Stat(NamedTuple):
    """A node's metadata. A zxid numbers a transaction, and times are seconds since the epoch."""

    czxid: int
    """The zxid of the node's creation."""
    mzxid: int
    """The zxid of the last change of its data."""
    pzxid: int
    """The zxid of the last creation or deletion of a child."""
    ctime: float
    mtime: float
    version: int
    """How often the data has changed."""
    cversion: int
    """How often the children have changed."""
    aversion: int
    """How often the ACL has changed."""
    ephemeral_owner: int
    """The session of an ephemeral node, otherwise 0."""
    data_length: int
    num_children: int


class Acl(NamedTuple):
    """An entry of an access control list, such as `Acl("world", "anyone", "r")`."""

    scheme: str
    id: str
    permissions: str
    """Letters of "cdrwa": create, delete, read, write and admin."""


@dataclass(frozen=True, slots=True)
class Node:
    """A node that was read. Null data, which other clients can write, reads as empty."""

    data: bytes
    stat: Stat
    zxid: int
    """A watch with this as `since` reports every later change."""


@dataclass(frozen=True, slots=True)
class Event:
    """A change of a watched node."""

    kind: Literal["created", "changed", "deleted", "children"]
    path: str
    data: bytes | None
    """The data of a created or changed node. None if it is too large for events: read the node."""
    stat: Stat
    position: tuple[int, int]
    """A watch with this as `since` continues after this event."""


@dataclass(frozen=True, slots=True)
class Leader:
    """The value that an election's leader has published, and its fencing token."""

    value: bytes
    token: int


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance of a service."""

    id: str
    address: str
    port: int
    """The port that the service's policy selects, or 0 if the instance lacks it."""
    endpoint: str
    """ADDRESS:PORT, with brackets around an IPv6 address."""
    status: Literal["passing", "warning", "critical", "draining", "maintenance"]
    weight: int
    version: str
    zone: str
    ports: Mapping[str, int] = field(hash=False)
    tags: Sequence[str] = field(hash=False)
    metadata: Mapping[str, str] = field(hash=False)


@dataclass(frozen=True, slots=True)
class SessionEvent:
    """A state that a session has entered."""

    state: Literal["connected", "suspended", "expired", "closed"]
    session_id: int


@dataclass(frozen=True, slots=True)
class CacheChange:
    """A node of a cache, before and after an update. None means that it did not, or does not, exist."""

    path: str
    old: Node | None
    new: Node | None

    @property
    def kind(self) -> Literal["created", "changed", "deleted"]:
        """What has happened to the node."""
        if self.old is None:
            return "created"
        return "deleted" if self.new is None else "changed"


@dataclass(frozen=True, slots=True)
class CacheUpdate:
    """The net effect of whole transactions on a cache, up to `zxid`, in the order of the paths."""

    zxid: int
    changes: Sequence[CacheChange] = field(hash=False)


@dataclass(frozen=True, slots=True)
class Item:
    """An item of a queue."""

    path: str
    data: bytes
    token: int
    """The zxid at which the item was added."""


@dataclass(frozen=True, slots=True)
class Member:
    """A member of a group."""

    path: str
    data: bytes
    token: int
    """The zxid at which the member joined."""


@dataclass(frozen=True, slots=True)
class Revision:
    """A revision of a configuration value. Numbers count from 1, and `time` is in seconds since the epoch."""

    number: int
    data: bytes
    zxid: int
    time: float


@dataclass(frozen=True, slots=True)
class ShardEvent:
    """A change of a lease. A revoked one is held until it is released, and a lost one has ended."""

    kind: Literal["acquired", "revoked", "lost"]
    lease: Lease

    @property
    def shard(self) -> int:
        """The shard's number."""
        return self.lease.shard


@dataclass(frozen=True, slots=True)
class Shard:
    """A shard of a service, as a caller sees it."""

    number: int
    holder: Instance | None
    """None if the shard is free, or if its holder is no longer registered."""
    token: int | None
    """The holder's fencing token, or None if the shard is free."""
    moving_to: Instance | None
