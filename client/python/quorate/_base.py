"""What the blocking and the asyncio API share.

A method that returns a `Call` is defined and documented once, here. Both APIs publish it without its underscore.
"""

from __future__ import annotations

import functools
import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Generic, Literal, TypeVar

from . import _native
from ._checks import Check
from ._errors import BadArgumentsError, ClosedError, Error, LockLostError
from ._native import Call
from ._types import Acl, Event, Instance, Leader, Node, Shard, Stat

if TYPE_CHECKING:
    from typing_extensions import Self

    from ._recipes import Delivery

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., object])

PORT_MAX = 65535
SHARDS_MAX = 65536
INTERRUPTED_TIMEOUT = 0.25
"""After Ctrl-C or a cancellation, a block waits this many seconds for its cleanup, which then continues alone."""


def publish(method: F, start: Callable[..., object], returns: object = None) -> F:
    """Give `method` the name, docstring and parameters of `start`, for `help` and tracebacks."""
    start.__name__, start.__qualname__ = start.__name__.lstrip("_"), start.__qualname__.replace("._", ".")
    functools.update_wrapper(method, start, assigned=("__name__", "__qualname__", "__doc__"))
    signature = inspect.signature(start)
    returns = returns or signature.return_annotation.removeprefix("Call[").removesuffix("]")
    vars(method)["__signature__"] = signature.replace(return_annotation=returns)
    return method


class Closing(ABC):
    """A context manager whose exit waits for the cluster."""

    @abstractmethod
    def _close(self) -> Call[None]: ...

    def _enter(self) -> None:
        """Raise if the block must not start."""

    @contextmanager
    def _exit(self, kind: type[BaseException] | None) -> Iterator[Call[None]]:
        if kind is None or issubclass(kind, Exception):
            yield self._close()
        else:
            # A retry loop would catch an error that replaced the interrupt.
            with suppress(Error):
                yield self._close().within(INTERRUPTED_TIMEOUT)


class Client:
    def __init__(self, native: _native.Client) -> None:
        self._native = native

    @property
    def state(self) -> Literal["connected", "suspended", "expired", "closed"]:
        """The session's state. While it is suspended, calls wait. It is expired only while calls fail."""
        with suppress(ClosedError):
            return self._native.state()
        return "closed"

    @property
    def session_id(self) -> int:
        """The id of the current session."""
        return self._native.session_id()

    @property
    def session_timeout(self) -> float:
        """The seconds that the cluster has granted."""
        return self._native.session_timeout()

    @property
    def member_id(self) -> int:
        """The member that the client is, or last was, connected to."""
        return self._native.member_id()

    def _ensure_session(self) -> Call[None]:
        """Wait for a live session, and let calls use it even if locks or ephemeral nodes were lost."""
        return self._native.ensure_session()

    def _close(self) -> Call[None]:
        """End the session, with everything that this client has opened."""
        return self._native.close()

    def _create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        container: bool = False,
        ttl: float | None = None,
        acl: Sequence[Acl] | None = None,
    ) -> Call[str]:
        """Create a node and return its path, which ends in a number if it is `sequential`.

        An `ephemeral` node ends with the session, a `container` after its last child, and a node with a `ttl` once
        it is childless and unchanged for that many seconds. Without an `acl`, every client has all permissions.
        """
        return self._native.create(path, data, (ephemeral, sequential, container, ttl, acl))

    def _keep_ephemeral(self, path: str, data: bytes = b"") -> Call[_native.KeptNode]:
        """Create an ephemeral node that returns after each expiry or deletion, until it is closed or dropped."""
        return self._native.keep_ephemeral(path, data)

    def _ensure_path(self, path: str) -> Call[None]:
        """Create a node and its ancestors, where they are missing."""
        return self._native.ensure_path(path)

    def _get(self, path: str) -> Call[Node]:
        """Read a node, or raise NoNodeError."""
        return self._native.get(path)

    def _exists(self, path: str) -> Call[Stat | None]:
        """Return a node's metadata, or None if it does not exist."""
        return self._native.exists(path)

    def _children(self, path: str) -> Call[list[str]]:
        """Return the sorted names of a node's children."""
        return self._native.children(path)

    def _set(self, path: str, data: bytes, *, version: int | None = None) -> Call[Stat]:
        """Replace a node's data. With `version`, raise BadVersionError if the node has another."""
        return self._native.set(path, data, version)

    def _delete(self, path: str, *, version: int | None = None, recursive: bool = False) -> Call[None]:
        """Delete a node. With `recursive`, atomically delete a subtree of up to 10,000 nodes."""
        return self._native.delete(path, version, recursive)

    def _get_acl(self, path: str) -> Call[list[Acl]]:
        """Return a node's access control list."""
        return self._native.get_acl(path)

    def _set_acl(self, path: str, acl: Sequence[Acl], *, version: int | None = None) -> Call[Stat]:
        """Replace a node's access control list. `version` is compared with `Stat.aversion`."""
        return self._native.set_acl(path, acl, version)

    def _watch(
        self, path: str, *, recursive: bool = False, since: int | tuple[int, int] | None = None
    ) -> Call[_native.Stream[Event]]:
        """Watch a node or subtree from now on, or `since` a `Node.zxid` or an `Event.position`.

        The iterator yields each change once, also across reconnects and expiries, or raises WatchGapError.
        """
        return self._native.watch(path, recursive, (since, None) if isinstance(since, int) else since)

    def _tree_cache(self, path: str, *, survive_expiry: bool = False) -> Call[_native.Cache]:
        """Load a subtree, which need not exist yet, and keep it up to date.

        With `survive_expiry`, the cache continues even after a denial, or the loss of the client's ephemeral nodes.
        """
        return self._native.tree_cache(path, survive_expiry)

    def _lock(self, path: str, data: bytes = b"", *, timeout: float | None = None) -> Call[_native.Lock]:
        """Wait for a lock, and return it held. Locks are fair, and not reentrant.

        Raises WaitTimeoutError after `timeout` seconds. A timeout of 0 waits for the cluster, but not for a holder.
        """
        return self._native.lock(path, data, timeout != 0).within(timeout or None)

    def _read_lock(self, path: str, *, timeout: float | None = None) -> Call[_native.Lock]:
        """Wait, as `lock` does, for all earlier writers, and return a lock that other readers share."""
        return self._native.read_lock(path, timeout != 0).within(timeout or None)

    def _write_lock(self, path: str, *, timeout: float | None = None) -> Call[_native.Lock]:
        """Wait, as `lock` does, for all earlier readers and writers, and return an exclusive lock."""
        return self._native.write_lock(path, timeout != 0).within(timeout or None)

    def _semaphore(self, path: str, permits: int, *, timeout: float | None = None) -> Call[_native.Lock]:
        """Wait, as `lock` does, for one of `permits` permits. Raise BadArgumentsError if holders use another."""
        return self._native.semaphore(path, in_range("permits", permits, 1), timeout != 0).within(timeout or None)

    def _double_barrier(
        self, path: str, participants: int, *, timeout: float | None = None
    ) -> Call[_native.DoubleBarrier]:
        """Enter a barrier and wait for all participants, or leave it and raise WaitTimeoutError after `timeout`."""
        return self._native.double_barrier(path, in_range("participants", participants, 1)).within(timeout)

    def _campaign(self, path: str, value: bytes = b"", *, timeout: float | None = None) -> Call[_native.Lock]:
        """Wait to be elected, as `lock` waits. Other clients then see `value` as the leader's."""
        if timeout == 0:
            return self._lock(path, value, timeout=0)
        return self._native.campaign(path, value).within(timeout)

    def _leader(self, path: str) -> Call[Leader | None]:
        """Return an election's leader, if it has one."""
        return self._native.leader(path)

    def _watch_leader(self, path: str) -> Call[_native.Stream[Leader | None]]:
        """Return an iterator of the current leader and later ones. It may skip a short leadership."""
        return self._native.watch_leader(path)

    def _register(
        self,
        service: str,
        id: str,
        address: str,
        port: int | Mapping[str, int],
        *,
        protocol: str = "",
        weight: int = 1,
        version: str = "",
        zone: str = "",
        priority: int = 0,
        generation: int = 0,
        tags: Sequence[str] = (),
        metadata: Mapping[str, str] | None = None,
        checks: Sequence[Check] = (),
        no_panic: bool = False,
    ) -> Call[_native.Registration]:
        """Register an instance until it or the client is closed. It registers again after a session expiry.

        `port` may map names to ports. Raises NodeExistsError if `id` is taken, unless this `generation` is higher.
        With `no_panic`, a critical instance gets no traffic and no shards even if too few others are healthy.
        """
        if isinstance(tags, str):
            raise TypeError("tags must be a list of strings, not a string")
        ports = {"main": port} if isinstance(port, int) else dict(port)
        if not all(0 <= number <= PORT_MAX for number in ports.values()):
            raise BadArgumentsError(f"port must be between 0 and {PORT_MAX}, not {port}")
        instance = {
            "id": id,
            "address": address,
            "ports": ports,
            "protocol": protocol,
            "weight": weight,
            "version": version,
            "zone": zone,
            "priority": priority,
            "generation": generation,
            "tags": tags,
            "metadata": dict(metadata or {}),
            "checks": list(checks),
            "no_panic": no_panic,
        }
        return self._native.register(service, instance)

    def _follow(self, service: str, *, zone: str = "") -> Call[_native.Service]:
        """Keep a service in memory, also across session expiries. A zone-aware policy prefers `zone`."""
        return self._native.follow(service, zone)


class Transaction:
    def __init__(self, client: _native.Client) -> None:
        self._client = client
        self._operations: list[tuple[str, str, object]] = []

    def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        container: bool = False,
        ttl: float | None = None,
        acl: Sequence[Acl] | None = None,
    ) -> Self:
        """Create a node, as `Client.create` does."""
        return self._add("create", path, (data, (ephemeral, sequential, container, ttl, acl)))

    def set(self, path: str, data: bytes, *, version: int | None = None) -> Self:
        """Replace a node's data."""
        return self._add("set", path, (data, version))

    def delete(self, path: str, *, version: int | None = None) -> Self:
        """Delete a childless node."""
        return self._add("delete", path, version)

    def check(self, path: str, *, version: int | None = None) -> Self:
        """Require that a node exists, and has `version` if that is given."""
        return self._add("check", path, version)

    def guard_absent(self, path: str) -> Self:
        """Require that a node does not exist."""
        return self._add("guard_absent", path, None)

    def guard_lock(self, path: str, token: int) -> Self:
        """Require that the lock or leadership at `path` is held with this fencing token."""
        return self._add("guard_lock", path, token)

    def guard_lease(self, lease: _native.Lease) -> Self:
        """Require that a lease holds its shard. Unlike `guard_lock`, this also works with a chroot."""
        return self._add("guard_lease", lease.path, lease)

    def guard_created(self, path: str, zxid: int) -> Self:
        """Require that a node was created at `zxid`. A read lock or a permit passes its `node` and `token`."""
        return self._add("guard_created", path, zxid)

    def ack(self, delivery: Delivery) -> Self:
        """Remove a delivered item from its queue, and require that the delivery is not lost."""
        return self._add("ack", delivery.path, delivery._native)

    def _commit(self) -> Call[list[str | Stat | None]]:
        """Apply the operations, and return for each the created path, the Stat of a set, or None."""
        return self._client.commit(self._operations)

    def _add(self, name: str, path: str, arguments: object) -> Self:
        self._operations.append((name, path, arguments))
        return self


class Lock:
    def __init__(self, native: _native.Lock) -> None:
        self._native = native

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.path} token={self.token}>"

    @property
    def path(self) -> str:
        """The path of the lock or election."""
        return self._native.path

    @property
    def node(self) -> str:
        """The path of this holder's own node."""
        return self._native.node

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of every earlier holder."""
        return self._native.token

    @property
    def held(self) -> bool:
        """Whether the lock is held. It turns False, for good, before the cluster can expire the session."""
        with suppress(LockLostError):
            self.check()
            return True
        return False

    def check(self) -> None:
        """Raise LockLostError unless the lock is held."""
        self._native.check()

    def _wait_lost(self, timeout: float | None = None) -> Call[bool]:
        """Return True as soon as the lock is no longer held, or False after `timeout` seconds."""
        return self._native.wait_lost(timeout and max(timeout, 0))

    def _proclaim(self, value: bytes) -> Call[None]:
        """Publish another value."""
        return self._native.proclaim(value)

    def _close(self) -> Call[None]:
        """Release the lock, and raise LockLostError if it was lost. Later calls do nothing."""
        return self._native.close()

    def _enter(self) -> None:
        try:
            self.check()
        except LockLostError:
            self._close()
            raise


class Registration:
    def __init__(self, native: _native.Registration) -> None:
        self._native = native

    @property
    def state(self) -> Literal["registered", "disconnected", "conflict", "deregistered", "replaced"]:
        """The instance's state, of which the last two are final. Raises if the cluster has rejected the instance."""
        with suppress(ClosedError):
            return self._native.state()
        return "deregistered"

    def _update(
        self,
        *,
        weight: int | None = None,
        health: Literal["passing", "warning", "critical"] | None = None,
        load: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Call[None]:
        """Change the given fields and metadata keys. A `load` of 1 is the instance's capacity."""
        return self._native.update(weight, health, None if load is None else round(load * 1000), dict(metadata or {}))

    def _report(
        self, health: Literal["passing", "warning", "critical"] = "passing", output: str = "", *, check: str = "ttl"
    ) -> Call[None]:
        """Report the result of the TTL check with the id `check`."""
        return self._native.report(check, health, output)

    def _shards(
        self,
        count: int,
        *,
        revocation_timeout: float = 10,
        placement: Literal["ring", "even"] = "ring",
        auto_confirm: bool = True,
    ) -> Call[_native.Shards]:
        """Take this instance's part of the service's `count` shards, also after a session expiry.

        Raises BadArgumentsError if the service has another count. A revoked lease that is not released within
        `revocation_timeout` seconds is lost. Further shards arrive as earlier ones are confirmed: by `lease.confirm()`,
        and with `auto_confirm` also by asking for the next event.
        """
        if placement not in ("ring", "even"):
            raise BadArgumentsError(f"placement must be ring or even, not {placement!r}")
        count = in_range("count", count, 1, SHARDS_MAX)
        return self._native.shards(count, revocation_timeout, placement == "even", auto_confirm)

    def _drain(self, window: float) -> Call[None]:
        """Stop new work from arriving. The cluster removes the instance after `window` seconds."""
        return self._native.drain(window)

    def _close(self) -> Call[None]:
        """Deregister the instance."""
        return self._native.close()


class Watch(Generic[T]):
    def __init__(self, stream: _native.Stream[T]) -> None:
        self._stream = stream

    def _stop(self) -> None:
        self._stream.close()


class TreeCache(Watch[int]):
    def __init__(self, native: _native.Cache) -> None:
        super().__init__(native.changes())
        self._native = native

    @property
    def stale(self) -> bool:
        """Whether an outage or a reload has interrupted the updates."""
        return self._native.is_stale()

    def get(self, path: str) -> Node | None:
        """Return the node with this full path, if it exists."""
        return self._native.get(path)

    def children(self, path: str) -> list[str]:
        """Return the sorted names of a node's children."""
        return self._native.children(path)

    def snapshot(self) -> dict[str, Node]:
        """Return all nodes by their paths, as they were between two transactions."""
        return self._native.snapshot()

    def __contains__(self, path: str) -> bool:
        return self.get(path) is not None

    def _stop(self) -> None:
        super()._stop()
        self._native.close()


class Service(Watch[list[Instance]]):
    def __init__(self, native: _native.Service) -> None:
        super().__init__(native.changes())
        self._native = native

    @property
    def instances(self) -> list[Instance]:
        """All instances, whatever their status."""
        return self._native.instances()

    @property
    def version(self) -> int:
        """The zxid of the last change. Clients with the same version name the same owners."""
        return self._native.version()

    @property
    def stale(self) -> bool:
        """Whether an outage has stopped the updates. Raises if the cluster denies them."""
        return self._native.is_stale()

    def locate(self, key: str | bytes) -> Instance | None:
        """Return the owner of a key, or None if no instance is available."""
        return next(iter(self.replicas(key, 1)), None)

    def replicas(self, key: str | bytes, count: int) -> list[Instance]:
        """Return up to `count` instances for a key: its owner, then the next ones on the ring."""
        return self._native.replicas(encode(key), count)

    def shard_for(self, key: str | bytes) -> Shard | None:
        """Return a key's shard with its holder, or None if the service is not sharded."""
        return self._native.shard_for(encode(key))

    def may_own(self, id: str, key: str | bytes) -> bool:
        """Return whether instance `id` owns a key, its previous owner has drained, and the session is alive.

        This is advisory: during a fault, it can be True in two instances. `Registration.shards` is exclusive.
        """
        return self._native.may_own(id, encode(key))

    def _pick(
        self, key: str | bytes | None, path: str, headers: Mapping[str, str] | None, wait: bool
    ) -> Call[tuple[Instance, _native.Pick]]:
        return self._native.pick(None if key is None else encode(key), path, dict(headers or {}), wait)

    def _stop(self) -> None:
        super()._stop()
        self._native.close()


def finish(request: _native.Pick, kind: type[BaseException] | None) -> None:
    """Record how the block of a pick has ended: normally, with an exception, or by a cancellation."""
    is_cancelled = kind is not None and not issubclass(kind, Exception)
    request.finish(None if is_cancelled else kind is None)


def in_range(name: str, value: int, low: int, high: int = 2**32 - 1) -> int:
    if not low <= value <= high:
        raise BadArgumentsError(f"{name} must be between {low} and {high}, not {value}")
    return value


def encode(key: str | bytes) -> bytes:
    return key.encode() if isinstance(key, str) else key
