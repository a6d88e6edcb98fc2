"""The table's columns: what a client does, and what the manual promises it.

Each activity is a generator with three parts, which run before, during and after the fault. A fourth part runs
once all activities have recovered.
"""

import math
import time
from collections.abc import Callable
from functools import partial
from itertools import pairwise

from quorate.v1 import locks_pb2, locks_pb2_grpc, registry_pb2, registry_pb2_grpc
from support import polling

from ..driver import TTL, CommandError, Holding
from .deployment import (
    BURST,
    DONE,
    ELECTION,
    JOBS,
    LARGE,
    LOCKS,
    LONG_TTL_MS,
    PRESENCE,
    QUEUE,
    SERVICE,
    SHARDED,
    SHARES,
    SMALL,
    VACANT,
    WATCHED,
    WRITES,
    Deployment,
)
from .faults import WRITERS, Fault, Steps

SHARDS = 4
# Several responses and events, but no listing of a long queue.
WAITER_BYTES_MAX = 1500
HEARTBEATS_IN_TTL = 4
# A retry loop with a backoff stays below this.
HANDLE_REQUESTS_PER_SECOND = 10
CONNECTIONS_PER_SECOND = 2
# One search for a member stays below this, and so do the connections that are open at any moment.
CONNECTIONS_MAX = 16

eventually = partial(polling.eventually, seconds=3 * TTL, interval=0.25)


def lock(deployment: Deployment, fault: Fault) -> Steps:
    """A lock stays, or the client gives it up before another client could get it."""
    client = deployment.client
    for number in range(deployment.setup.locks):
        client.send("lock", f"{LOCKS}/{number}")
    eventually(lambda: len(client.held(LOCKS)), deployment.setup.locks)
    held = holdings(deployment, LOCKS)
    free_at: dict[int, float] = {}

    def observe() -> None:
        for token in {each.token for each in held} - set(deployment.nodes(LOCKS, 2)):
            free_at.setdefault(token, time.time())

    stop_observing = deployment.repeat(observe, 0.25)
    yield
    expect_loss("lock", fault, held)
    yield
    # A lock that the client has given up must not block others, and one that it holds must exist.
    eventually(lambda: {each.token for each in held if each.ended < math.inf} ^ set(free_at), set())
    stop_observing()
    assert_kept("lock", fault, held)
    if not fault.is_deletion:
        late = [each for each in held if each.ended > free_at.get(each.token, math.inf)]
        assert not late, f"{len(late)} locks were still valid when they were free"
    if fault.releases_locks:
        late = [each for each in held if client.notified.get(each.name, 0) > free_at[each.token]]
        assert not late, f"{len(late)} locks were free before their callbacks had started"
    if not fault.is_final:
        client.send("lock", f"{LOCKS}/new")
        eventually(lambda: client.held(f"{LOCKS}/new"))


def waiters(deployment: Deployment, fault: Fault) -> Steps:
    """Waiters keep their places or queue again, each gets one turn, and its cost does not depend on the queue."""
    count = deployment.setup.waiters
    request = locks_pb2.AcquireRequest(path=QUEUE, ttl_ms=LONG_TTL_MS)
    rival = deployment.call(locks_pb2_grpc.LocksStub(deployment.channel).Acquire, request).lease.token
    received = deployment.traffic.received_bytes
    for _ in range(count):
        deployment.client.send("queue", QUEUE)
    eventually(lambda: len(deployment.nodes(QUEUE)), count + 1)
    # This round trip follows the responses to the waiters.
    results(deployment, deployment.start_writes(1, 3 * TTL))
    received = deployment.traffic.received_bytes - received
    places = deployment.nodes(QUEUE)
    yield
    yield
    if fault.is_final:
        eventually(lambda: list(deployment.nodes(QUEUE)), [rival])
        return
    # A restore ends the rival's lock too.
    if not fault.rewinds:
        assert not holdings(deployment, QUEUE), "a waiter has passed the holder"
        deployment.delete(places.pop(rival))
    eventually(lambda: len(holdings(deployment, QUEUE)), count, seconds=6 * TTL)
    eventually(lambda: deployment.nodes(QUEUE), {})
    turns = holdings(deployment, QUEUE)
    assert all(first.ended <= second.began for first, second in pairwise(turns)), "two holders"
    if keeps("waiters", fault):
        assert [turn.token for turn in turns] == sorted(places), "waiters have lost their places"
    assert received <= count * WAITER_BYTES_MAX, f"each waiter has received {received // count} bytes"


def shared_lock(mode: str, rival: bytes, deployment: Deployment, fault: Fault) -> Steps:
    """A read lock or a permit that follows another holder's stays, or is given up as a lock is."""
    client, path = deployment.client, f"{SHARES}/{mode}"
    request = locks_pb2.AcquireRequest(path=path, ttl_ms=LONG_TTL_MS, data=rival)
    deployment.call(locks_pb2_grpc.LocksStub(deployment.channel).Acquire, request)
    client.send("lock", path, mode)
    [held] = eventually(lambda: holdings(deployment, path))
    yield
    expect_loss("lock", fault, [held])
    yield
    eventually(lambda: (held.token in deployment.nodes(SHARES, 2)) == (held.ended == math.inf))
    assert_kept("lock", fault, [held])
    if not fault.is_final:
        client.send("unlock", path)
        client.send("lock", path, mode)
        eventually(lambda: client.held(path).get(path, 0) > held.token)


def work_queue(deployment: Deployment, fault: Fault) -> Steps:
    """A consumer keeps its item, or learns that the item has returned. The acknowledgement takes effect once."""
    client = deployment.client
    client.send("put", JOBS, "job")
    client.send("receive", JOBS, DONE)
    held = eventually(lambda: holdings(deployment, JOBS))
    yield
    expect_loss("lock", fault, held)
    yield
    assert_kept("lock", fault, held)
    if fault.is_final:
        eventually(lambda: deployment.nodes(JOBS, 2), {})
        assert deployment.nodes(JOBS), "the item was lost"
        return

    def acknowledge() -> dict[int, str]:
        client.send("unlock", JOBS)
        if items := deployment.nodes(JOBS):
            client.send("receive", JOBS, DONE)
            eventually(lambda: client.held(JOBS))
        return items

    eventually(acknowledge, {})
    attempt = holdings(deployment, JOBS)[-1].token
    assert list(deployment.nodes(DONE).values()) == [f"{DONE}/job-{attempt}"]
    assert attempt == 1 or not keeps("lock", fault)
    assert attempt > 1 or "lock" not in fault.takes


def leader(deployment: Deployment, fault: Fault) -> Steps:
    """A leader stays, or learns of its loss and leads again."""
    deployment.client.send("lead", ELECTION)
    held = eventually(lambda: holdings(deployment, ELECTION))
    yield
    expect_loss("leader", fault, held)
    if fault.outlasts_session:
        # That session would last for most of another TTL, unless the client ends it.
        eventually(lambda: deployment.client.held(ELECTION), seconds=TTL * 0.7)
    yield
    if fault.is_final:
        assert not deployment.nodes(ELECTION)
        return
    eventually(lambda: list(deployment.nodes(ELECTION)) == [deployment.client.held().get(ELECTION)])
    assert_kept("leader", fault, held)


def observer(deployment: Deployment, _: Fault) -> Steps:
    """The right to read suffices to observe an election, even before its first candidate."""
    deployment.reader.send("observe", VACANT)
    yield
    yield
    eventually(lambda: "nobody" in deployment.reader.seen)
    request = locks_pb2.AcquireRequest(path=VACANT, ttl_ms=LONG_TTL_MS, data=b"candidate")
    deployment.call(locks_pb2_grpc.LocksStub(deployment.channel).Acquire, request)
    eventually(lambda: "candidate" in deployment.reader.seen)


def ephemeral(deployment: Deployment, fault: Fault) -> Steps:
    """A kept node stays, or is created again."""
    deployment.client.send("keep", f"{PRESENCE}/me")
    yield from presence("ephemeral", fault, lambda: deployment.nodes(PRESENCE), returns=not fault.is_final)


def registration(deployment: Deployment, fault: Fault) -> Steps:
    """An instance stays, or registers again unless an operator has removed it."""
    deployment.client.send("register", SERVICE, 0)

    def instance() -> dict[int, str]:
        nodes = deployment.nodes(f"/quorate/registry/{SERVICE}", 2)
        return {zxid: path for zxid, path in nodes.items() if path.endswith(f"/{deployment.client.id}")}

    yield from presence("registration", fault, instance, returns=not is_deregistered(fault))


def health(deployment: Deployment, _: Fault) -> Steps:
    """A report of health takes effect, even if the fault follows it at once."""
    yield
    yield
    eventually(lambda: stored_health(deployment), [registry_pb2.HEALTH_PASSING])


def report_recovery(deployment: Deployment) -> None:
    """Makes the report for `health` within a second of another, so that the member delays its write."""
    deployment.client.send("report", SERVICE, "critical")
    polling.eventually(lambda: stored_health(deployment), [registry_pb2.HEALTH_CRITICAL])
    deployment.client.send("report", SERVICE, "passing")


def stored_health(deployment: Deployment) -> list[int]:
    namespace, service = SERVICE.split("/")
    request = registry_pb2.DiscoverRequest(namespace=namespace, service=service)
    response = deployment.read(registry_pb2_grpc.RegistryStub(deployment.channel).Discover, request)
    return [instance.health for instance in response.instances]


def presence(activity: str, fault: Fault, node: Callable[[], dict[int, str]], returns: bool) -> Steps:
    first = eventually(node)
    yield
    if activity in fault.takes:
        eventually(lambda: node() != first)
    yield
    # A client that has given its node up may delete it only when it has recovered.
    yield
    if keeps(activity, fault):
        assert node() == first, "the node was lost"
    elif returns:
        eventually(node)
    else:
        assert not node(), "the node has returned"


def shards(deployment: Deployment, fault: Fault) -> Steps:
    """An instance keeps its shards, or learns of their loss and gets them again."""
    client = deployment.client
    client.send("register", SHARDED, SHARDS)
    eventually(lambda: len(client.held(SHARDED)), SHARDS)
    held = holdings(deployment, SHARDED)
    yield
    expect_loss("shards", fault, held)
    if fault.starts_more:
        client.send("register", "shop/later", SHARDS)
    yield
    eventually(lambda: len(client.held(SHARDED)), 0 if is_deregistered(fault) else SHARDS)
    if fault.starts_more:
        eventually(lambda: len(client.held("shop/later")), SHARDS)
    assert_kept("shards", fault, held)
    if not is_deregistered(fault):
        assert client.id in deployment.operator.run("ring", "locate", SHARDED, "key").split()


def watch(deployment: Deployment, fault: Fault) -> Steps:
    """A watch reports each change once and in order. After a restore, it reports a gap."""
    reader = deployment.reader
    reader.send("watch", WATCHED)
    yield

    def catch_up() -> None:
        version = deployment.get(WATCHED).stat.version
        eventually(lambda: reader.gaps or any(seen >= version for _, seen in reader.changes))
        assert not reader.gaps, "the watch has ended"

    if fault.rewinds:
        eventually(lambda: reader.gaps)
        reader.gaps.clear()
        reader.changes.clear()
        reader.send("watch", WATCHED)
    keep_up(deployment, fault, catch_up)
    yield
    catch_up()
    versions = [version for _, version in reader.changes]
    first = versions[0] if fault.rewinds else 1
    assert versions == list(range(first, first + len(versions))), versions


def cache(root: str, deployment: Deployment, fault: Fault) -> Steps:
    """A cache and its listener keep up with the changes. The cache says when it is stale."""
    reader = deployment.reader
    reader.send("mirror", root)
    yield

    def catch_up() -> None:
        value = int(deployment.get(f"{root}/key").data)
        eventually(lambda: [int(seen) >= value for seen in reader.mirrored(root)], [True, True], seconds=2 * TTL)

    def admits_outage() -> bool:
        try:
            return reader.send("stale", root) == "true"
        except CommandError as error:
            # Python's cache raises the denial itself.
            return "NO_AUTH" in str(error)

    if deployment.has_burst:
        eventually(lambda: reader.mirrored(BURST), ["last"], seconds=4 * TTL)
    keep_up(deployment, fault, catch_up)
    if fault.denies:
        eventually(admits_outage)
    yield
    catch_up()
    eventually(lambda: reader.send("stale", root), "false")


def transactions(deployment: Deployment, _: Fault) -> Steps:
    """The listener of a cache never sees a part of a transaction."""
    yield
    yield
    states = deployment.reader.states
    eventually(lambda: states[SMALL])
    torn = [values for values in states[SMALL] + states[LARGE] if len(values) != 2 or values[0] != values[1]]
    assert not torn, f"the listener has seen {torn[0]}"


def configuration(deployment: Deployment, fault: Fault) -> Steps:
    """A configuration watch outlasts any outage, and a new one does not blame the cluster for its listener."""
    reader = deployment.reader

    def publish(name: str, value: str) -> None:
        deployment.operator.run("config", "put", f"shop.{name}", value)

    publish("limit", "before")
    publish("later", "later")
    reader.send("config", "shop.limit")
    eventually(lambda: "before" in reader.seen)
    yield
    if fault.starts_more:
        publish("limit", "during")
        try:
            reader.send("config", "shop.later")
        except CommandError as error:
            assert "UNAVAILABLE" not in str(error), "a healthy cluster is reported as unavailable"
            assert fault.disturbs_callbacks, error
    yield
    publish("limit", "after")
    eventually(lambda: "after" in reader.seen)


def revisions(deployment: Deployment, fault: Fault) -> Steps:
    """Each conditional write, rollback and deletion of a configuration value takes effect once."""
    is_served = fault.accepts_writes and not fault.is_idle
    yield
    if is_served:
        deployment.client.send("revise", "shop.revised")
    yield
    if not is_served:
        eventually(lambda: results(deployment, deployment.start_writes(1, TTL)), {"OK"})
        deployment.client.send("revise", "shop.revised")
    eventually(lambda: "a,b,a" in deployment.client.seen)
    assert deployment.operator.attempt("config", "get", "shop.revised").returncode != 0


def writes(deployment: Deployment, fault: Fault) -> Steps:
    """A write takes effect as its result says. If that is unknown, the next read gives the final outcome."""
    timeout = 3 * TTL if fault.accepts_writes else TTL // 2
    paths: list[str] = []
    yield
    if not fault.is_idle:
        paths = deployment.start_writes(WRITERS, timeout)
    if fault.accepts_writes:
        assert results(deployment, paths) == {"OK"}, results(deployment, paths)
    yield
    results(deployment, paths)
    if not fault.is_final:
        # These follow any write that the library has kept.
        eventually(lambda: results(deployment, deployment.start_writes(3, TTL)), {"OK"})
    stored = set(deployment.nodes(WRITES).values())
    for path in paths:
        result, read = deployment.client.writes[path]
        outcome = "present" if path in stored else "absent"
        assert read in (outcome, "unread"), f"{path} was {read} after {result}, but is {outcome} now"
        assert result == "OUTCOME_UNKNOWN" or (result == "OK") == (path in stored), (
            f"{path} is {outcome} after {result}"
        )


def requests(deployment: Deployment, fault: Fault) -> Steps:
    """An idle client sends only heartbeats. No fault causes a storm of requests."""
    yield
    yield
    cost = deployment.cost
    if fault.is_idle:
        # Flow control eventually acknowledges even the responses to heartbeats.
        probes = {"heartbeat", "PING"} if deployment.setup.ttl > TTL else {"heartbeat"}
        assert set(cost.sent) <= {*probes, "WINDOW_UPDATE"}, cost
        assert cost.sent["WINDOW_UPDATE"] <= 2, cost
        assert 0 < cost.sent["heartbeat"] <= math.ceil(fault.heartbeats_in_ttl * cost.seconds / TTL), cost
        # Nothing else would reveal a frozen member, so a long TTL must not make these much rarer.
        assert sum(cost.sent[each] for each in probes) >= math.ceil(HEARTBEATS_IN_TTL * cost.seconds / TTL) // 2, cost
    else:
        for_handles = handles(deployment) * (5 + HANDLE_REQUESTS_PER_SECOND * cost.seconds)
        assert cost.sent["request"] <= 5 * (cost.writes + cost.changes) + for_handles, cost


def connections(deployment: Deployment, fault: Fault) -> Steps:
    """No fault causes a storm of connections or sessions. A client whose credential is rejected is not connected."""
    yield
    if fault.rejects_credential:
        eventually(lambda: deployment.client.send("connected", "client"), "false")
        # A client that reconnects for each rejection looks connected at most moments.
        for _ in range(20):
            time.sleep(0.1)
            assert deployment.client.send("connected", "client") == "false"
    yield
    cost = deployment.cost
    assert deployment.proxy.open_max <= CONNECTIONS_MAX, f"{deployment.proxy.open_max} connections were open at once"
    assert cost.connections <= CONNECTIONS_MAX + CONNECTIONS_PER_SECOND * cost.seconds, cost
    clients = 0 if fault.is_final else len({deployment.client, deployment.reader})
    # An abandoned attempt to connect can leave a session, until it expires.
    eventually(lambda: len(deployment.sessions()) <= clients, seconds=2 * deployment.setup.ttl, interval=1)


def log_entries(deployment: Deployment, fault: Fault) -> Steps:
    """The log grows with the application's work, and not with the library's retries."""
    yield
    yield
    cost = deployment.cost
    # Each handle may be released and acquired: once, or each second while the cluster rejects it.
    for_handles = handles(deployment) * (4 + (2 * cost.seconds if fault.may_take else 0))
    limit = 0 if fault.is_idle else cost.changes + 2 * cost.writes + for_handles
    assert cost.transactions <= limit, cost


# They start in this order. The waiters are first, so that no other activity adds to their bytes.
ACTIVITIES: dict[str, Callable[[Deployment, Fault], Steps]] = {
    "waiters": waiters,
    "lock": lock,
    "read_lock": partial(shared_lock, "read", b"r"),
    "semaphore": partial(shared_lock, "2", b"permits=2"),
    "work_queue": work_queue,
    "leader": leader,
    "observer": observer,
    "ephemeral": ephemeral,
    "registration": registration,
    "health": health,
    "shards": shards,
    "watch": watch,
    "small_cache": partial(cache, SMALL),
    "large_cache": partial(cache, LARGE),
    "transactions": transactions,
    "configuration": configuration,
    "revisions": revisions,
    "writes": writes,
    "requests": requests,
    "connections": connections,
    "log_entries": log_entries,
}


def holdings(deployment: Deployment, prefix: str) -> list[Holding]:
    return [each for each in deployment.client.holdings if each.name.startswith(prefix)]


def handles(deployment: Deployment) -> int:
    """Counts the locks, waiters and shards, and one for each other thing that the client holds."""
    return deployment.setup.locks + deployment.setup.waiters + SHARDS + 7


def keeps(activity: str, fault: Fault) -> bool:
    return activity not in fault.takes + fault.may_take


def is_deregistered(fault: Fault) -> bool:
    return fault.is_final or (fault.is_deletion and "registration" in fault.takes)


def expect_loss(activity: str, fault: Fault, held: list[Holding]) -> None:
    if activity in fault.takes:
        eventually(lambda: [each.name for each in held if each.ended == math.inf][:3], [])


def assert_kept(activity: str, fault: Fault, held: list[Holding]) -> None:
    if keeps(activity, fault):
        lost = [each.name for each in held if each.ended < math.inf]
        assert not lost, f"the client has lost {lost}"


def keep_up(deployment: Deployment, fault: Fault, catch_up: Callable[[], None]) -> None:
    """Catches up with several new changes in turn, because one lull in them can let a frozen cache catch up."""
    for _ in range(5 if fault.delivers else 0):
        eventually(lambda changes=deployment.changes: deployment.changes > changes)
        catch_up()


def results(deployment: Deployment, paths: list[str]) -> set[str]:
    """Waits until these writes have returned."""
    eventually(lambda: sum(path not in deployment.client.writes for path in paths), 0)
    return {deployment.client.writes[path][0] for path in paths}
