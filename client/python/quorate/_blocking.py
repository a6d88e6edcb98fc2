"""The blocking API: the calls of `_base`, waited for on the calling thread."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from . import _base, _native, _options, _recipes, _shards
from ._errors import ClosedError, LockLostError
from ._native import Call
from ._types import CacheUpdate, Event, Instance, Leader, Member, Revision, SessionEvent, ShardEvent

if TYPE_CHECKING:
    from typing_extensions import Self

P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R")


def _blocking(start: Callable[P, Call[T]]) -> Callable[P, T]:
    def method(*args: P.args, **kwargs: P.kwargs) -> T:
        return start(*args, **kwargs).wait()

    return _base.publish(method, start)


def _opening(start: Callable[P, Call[T]], wrap: Callable[[T], R]) -> Callable[P, R]:
    def method(*args: P.args, **kwargs: P.kwargs) -> R:
        return wrap(start(*args, **kwargs).wait())

    return _base.publish(method, start, wrap)


class _Closing(_base.Closing):
    def __enter__(self) -> Self:
        self._enter()
        return self

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        with self._exit(kind) as call:
            call.wait()


class Watch(_base.Watch[T]):
    """An iterator that waits for each item. It ends when it or its client is closed."""

    def next(self, timeout: float | None = None) -> T:
        """Return the next item, or raise WaitTimeoutError after `timeout` seconds."""
        return self._stream.next().within(timeout and max(timeout, 0)).wait()

    def close(self) -> None:
        """Stop watching."""
        self._stop()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self.next()
        except ClosedError:
            raise StopIteration from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        self._stop()


class TreeCache(_base.TreeCache, Watch[int]):
    """A subtree in memory. Iterating yields the zxid that it reflects, at once and after changes."""

    def updates(self) -> Watch[CacheUpdate]:
        """Return an iterator of what has changed. Its first update has all current nodes as created."""
        return Watch(self._native.updates())


class Service(_base.Service, Watch[list[Instance]]):
    """A service in memory. Iterating yields its instances, at once and after changes."""

    @contextmanager
    def pick(
        self, key: str | bytes | None = None, *, path: str = "/", headers: Mapping[str, str] | None = None
    ) -> Iterator[Instance]:
        """Pick an instance by the service's policy, or raise UnavailableError. Routes match `path` and `headers`.

        Send one request in the block. Its duration counts as the instance's latency, and an exception or a
        cancellation as its failure. A sharded service's key goes to its holder, for which this waits up to 5 s.
        """
        instance, request = self._pick(key, path, headers, wait=True).wait()
        try:
            yield instance
        except BaseException as error:
            _base.finish(request, type(error))
            raise
        _base.finish(request, None)


class Lock(_base.Lock, _Closing):
    """A held lock. Leaving its block releases it, and raises LockLostError if it was lost."""

    wait_lost = _blocking(_base.Lock._wait_lost)
    release = _blocking(_base.Lock._close)


class Leadership(Lock):
    """The lock that the leader of an election holds."""

    proclaim = _blocking(_base.Lock._proclaim)


class Membership(_base.Lock, _Closing):
    """A place in a group, which is held and lost like a lock. Leaving its block leaves the group."""

    wait_lost = _blocking(_base.Lock._wait_lost)
    set = _blocking(_base.Lock._proclaim)
    leave = _blocking(_base.Lock._close)


class Group(_recipes.Group):
    """The live processes that have joined at a path."""

    members = _blocking(_recipes.Group._members)
    join = _opening(_recipes.Group._join, Membership)
    watch = _opening(_recipes.Group._watch, Watch[list[Member]])


class Barrier(_recipes.Barrier):
    """A barrier at which processes wait while it is closed."""

    close = _blocking(_recipes.Barrier._close)
    open = _blocking(_recipes.Barrier._open)
    wait = _blocking(_recipes.Barrier._wait)


class DoubleBarrier(_recipes.DoubleBarrier, _Closing):
    """A barrier that all participants have entered. Leaving its block waits until all have left."""

    leave = _blocking(_recipes.DoubleBarrier._close)


class Delivery(_recipes.Delivery, _Closing):
    """An item that a consumer has received. Leaving its block returns it to the queue, unless it was acknowledged."""

    ack = _blocking(_recipes.Delivery._ack)
    release = _blocking(_recipes.Delivery._close)


class KeptNode(_recipes.KeptNode, _Closing):
    """An ephemeral node that its client keeps. Leaving its block deletes it."""

    set = _blocking(_recipes.KeptNode._set)
    close = _blocking(_recipes.KeptNode._close)


class Queue(_recipes.Queue):
    """A FIFO queue that delivers each item to one consumer."""

    put = _blocking(_recipes.Queue._put)
    receive = _opening(_recipes.Queue._receive, Delivery)
    peek = _blocking(_recipes.Queue._peek)
    take = _blocking(_recipes.Queue._take)


class Counter(_recipes.Counter):
    """An atomic 64-bit integer."""

    value = _blocking(_recipes.Counter._value)
    add = _blocking(_recipes.Counter._add)


class Config(_recipes.Config):
    """A configuration value with its history, as `quorate config` manages it."""

    get = _blocking(_recipes.Config._get)
    put = _blocking(_recipes.Config._put)
    history = _blocking(_recipes.Config._history)
    rollback = _blocking(_recipes.Config._rollback)
    delete = _blocking(_recipes.Config._delete)
    watch = _opening(_recipes.Config._watch, Watch[Revision | None])


class Shards(_shards.Shards, _Closing, Watch[ShardEvent]):
    """An instance's shards. Iterating yields the changes of its leases, and leaving its block releases them."""

    def close(self) -> None:
        """Release all leases at once, without events, and wait until their shards are free."""
        self._close().wait()


class Registration(_base.Registration, _Closing):
    """A registered instance. Leaving its block deregisters it."""

    update = _blocking(_base.Registration._update)
    shards = _opening(_base.Registration._shards, Shards)
    report = _blocking(_base.Registration._report)
    drain = _blocking(_base.Registration._drain)
    close = _blocking(_base.Registration._close)


class Transaction(_base.Transaction):
    """Operations that `commit` applies all together, or not at all."""

    commit = _blocking(_base.Transaction._commit)


class Client(_base.Client, _Closing):
    """A client, which threads can share. `connect` opens it, and leaving its block closes it."""

    ensure_session = _blocking(_base.Client._ensure_session)
    create = _blocking(_base.Client._create)
    ensure_path = _blocking(_base.Client._ensure_path)
    get = _blocking(_base.Client._get)
    exists = _blocking(_base.Client._exists)
    children = _blocking(_base.Client._children)
    set = _blocking(_base.Client._set)
    delete = _blocking(_base.Client._delete)
    get_acl = _blocking(_base.Client._get_acl)
    set_acl = _blocking(_base.Client._set_acl)
    leader = _blocking(_base.Client._leader)
    close = _blocking(_base.Client._close)
    watch = _opening(_base.Client._watch, Watch[Event])
    watch_leader = _opening(_base.Client._watch_leader, Watch[Leader | None])
    tree_cache = _opening(_base.Client._tree_cache, TreeCache)
    lock = _opening(_base.Client._lock, Lock)
    read_lock = _opening(_base.Client._read_lock, Lock)
    write_lock = _opening(_base.Client._write_lock, Lock)
    semaphore = _opening(_base.Client._semaphore, Lock)
    double_barrier = _opening(_base.Client._double_barrier, DoubleBarrier)
    campaign = _opening(_base.Client._campaign, Leadership)
    keep_ephemeral = _opening(_base.Client._keep_ephemeral, KeptNode)
    register = _opening(_base.Client._register, Registration)
    follow = _opening(_base.Client._follow, Service)

    def lead(self, path: str, job: Callable[[Leadership], T], value: bytes = b"") -> T:
        """Call `job` once this client leads, and return its result. After a loss, campaign again and call it again.

        A thread cannot be cancelled, so the job must end when the leadership's `wait_lost` or `check` says so.
        """
        has_led = False
        while True:
            leadership = Leadership(self._native.keep_campaigning(path, value, has_led).wait())
            has_led = True
            with suppress(LockLostError):
                with leadership:
                    try:
                        return job(leadership)
                    except LockLostError as error:
                        failure = error
                # The release has succeeded, so the job has lost another lock.
                break
        raise failure

    def transaction(self) -> Transaction:
        """Start a transaction. Nothing is sent before its `commit`."""
        return Transaction(self._native)

    def session_events(self) -> Watch[SessionEvent]:
        """Return an iterator of the session's state and its changes. It continues with each later session."""
        return Watch(self._native.session_events())

    def barrier(self, path: str) -> Barrier:
        """Return the barrier at `path`, which is open at first."""
        return Barrier(_native.Barrier(self._native, path))

    def queue(self, path: str) -> Queue:
        """Return the queue at `path`. Each item is a node, and so takes memory on every member."""
        return Queue(_native.Queue(self._native, path))

    def counter(self, path: str) -> Counter:
        """Return the counter at `path`."""
        return Counter(_native.Counter(self._native, path))

    def group(self, path: str) -> Group:
        """Return the group at `path`."""
        return Group(_native.Group(self._native, path))

    def config(self, name: str) -> Config:
        """Return a configuration value, such as "billing.timeouts". The chroot does not apply."""
        return Config(_native.Config(self._native, name))


connect = _opening(_options.connect, Client)
