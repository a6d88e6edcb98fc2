"""The table's rows: what happens to a client, and what the manual says that it costs.

Each fault is a generator, and is in force while it yields.
"""

import os
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

from support.cluster import frozen, is_ready
from support.command_line import Quorate, run
from support.polling import eventually

from ..driver import TTL
from .deployment import ELECTION, JOBS, LOCKS, PRESENCE, SERVICE, SHARDED, SHARES, Deployment, Setup

Steps = Iterator[None]
WRITERS = 60
HOLDINGS = ("lock", "waiters", "leader", "ephemeral", "registration", "shards")


@dataclass(frozen=True)
class Fault:
    """By default, a fault costs the client nothing."""

    inject: Callable[[Deployment], Steps]
    setup: Setup = field(default_factory=Setup)
    # A holding that the client has stopped renewing is gone by then.
    seconds: float = TTL + 2
    # The activities that must lose what they hold, and those for which the manual leaves that open. `lock` also
    # stands for read locks, permits and deliveries.
    takes: tuple[str, ...] = ()
    may_take: tuple[str, ...] = ()
    # An operator takes them, so the client cannot know in advance.
    is_deletion: bool = False
    # Whether writes succeed, and whether listeners get changes, during the fault.
    accepts_writes: bool = True
    delivers: bool = True
    # Whether the client may read nothing.
    denies: bool = False
    rejects_credential: bool = False
    # Whether the client starts further activities during the fault.
    starts_more: bool = False
    # Whether a call that waits for a callback may fail.
    disturbs_callbacks: bool = False
    heartbeats_in_ttl: int = 4
    # Whether nothing changes, and the application makes no calls.
    is_idle: bool = False
    # Whether the cluster's state goes back.
    rewinds: bool = False
    # Whether the cluster still has a session that the client has given up.
    outlasts_session: bool = False
    # Whether the client has ended for good.
    is_final: bool = False
    # Whether the client itself gives its locks up.
    releases_locks: bool = False


def nothing(_: Deployment) -> Steps:
    yield


def killed_member(deployment: Deployment) -> Steps:
    deployment.cluster.kill(deployment.member)
    yield


def frozen_member(deployment: Deployment) -> Steps:
    with deployment.freezing, frozen(deployment.cluster.processes[deployment.member]):
        yield


def frozen_cluster(deployment: Deployment) -> Steps:
    """Lasts until the client has given its session up. The cluster may keep that, because its timers stand still."""
    with deployment.freezing, frozen(*deployment.cluster.processes):
        eventually(lambda: deployment.client.held(), {})
        deployment.start_writes(WRITERS, 3 * TTL)
        time.sleep(TTL / 2)
    yield


def isolated_member(deployment: Deployment) -> Steps:
    """The client reaches its member, but the other members do not. The member takes some seconds to notice."""
    with deployment.peer_proxy.partition(deployment.member):
        yield


def cut_off_member(deployment: Deployment) -> Steps:
    with deployment.proxy.partition(deployment.member):
        yield


def silence(deployment: Deployment, seconds: float = 7) -> Steps:
    """Starts at the worst moment: with a heartbeat, when the last confirmed one is oldest."""
    started = threading.Event()

    def start() -> None:
        if not started.is_set():
            deployment.proxy.hold_back(seconds)
            started.set()

    deployment.traffic.on_heartbeat = start
    assert started.wait(2 * TTL), "the client sends no heartbeats"
    yield


def distant_link(deployment: Deployment) -> Steps:
    deployment.proxy.round_trip = 0.3
    yield
    deployment.proxy.round_trip = 0


def full_disks(deployment: Deployment) -> Steps:
    filler = deployment.data / "filler"
    # With less than a quarter of its reserve, a member rejects all writes.
    run("fallocate", "--length", shutil.disk_usage(deployment.data).free - 3 * 2**20, filler)
    eventually(lambda: is_ready(*deployment.cluster.probes[0]), False)
    yield
    filler.unlink()
    deployment.cluster.wait_until_ready()


def throttled(deployment: Deployment) -> Steps:
    deployment.operator.run("team", "set", "shop", "--writes=5")
    yield
    deployment.operator.run("team", "set", "shop", "--writes=1000")


def short_of(resource: str, deployment: Deployment) -> Steps:
    deployment.operator.run("team", "set", "shop", f"--{resource}=1")
    # A limit rejects only what is new, so the connections must break too, after the clients could react to it.
    time.sleep(TTL / 2)
    deployment.proxy.reset()
    yield
    deployment.operator.run("team", "set", "shop", f"--{resource}=1000")


def expired_token(deployment: Deployment) -> Steps:
    deployment.issue_token("5s")
    caller = Quorate(deployment.cluster.endpoints, f"@{deployment.token}")
    eventually(lambda: caller.attempt("auth").returncode, 6, interval=1)
    yield
    deployment.issue_token("1h")


def withdrawn_right(deployment: Deployment) -> Steps:
    deployment.operator.run("role", "revoke", "shop", "token:shop")
    yield
    deployment.operator.run("role", "grant", "shop", "token:shop")


def deletion(deployment: Deployment) -> Steps:
    for root, depth in (LOCKS, 2), (SHARES, 2), (JOBS, 2), (ELECTION, 1), (PRESENCE, 1):
        deployment.delete(*deployment.nodes(root, depth).values())
    for service in SERVICE, SHARDED:
        deployment.operator.run("service", "deregister", service, deployment.client.id)
    yield


def restore(deployment: Deployment) -> Steps:
    cluster = deployment.cluster
    snapshot = cluster.directory / "snapshot"
    deployment.operator.run("snapshot", "save", snapshot)
    # The client sees changes that the restore undoes.
    seen = len(deployment.reader.changes)
    eventually(lambda: len(deployment.reader.changes) > seen + 2)
    cluster.kill(0)
    shutil.rmtree(deployment.data)
    member = ["--member-id=1", f"--client-listen={cluster.endpoints[0]}", f"--peer-listen={cluster.peers[0]}"]
    run(os.environ["QUORATED"], "restore", f"--snapshot={snapshot}", f"--data-dir={deployment.data}", *member)
    # A lock counts as free here once its node is gone, so its holder must have stopped by then.
    time.sleep(TTL)
    locks_at = time.monotonic() + 40
    cluster.restart(0)
    yield
    assert not deployment.nodes(PRESENCE) or time.monotonic() > locks_at, "an earlier holder may rely on this node"


def paused(deployment: Deployment) -> Steps:
    with frozen(deployment.client.process):
        eventually(deployment.sessions, [], interval=1)
    yield


def callbacks(mode: str, deployment: Deployment) -> Steps:
    deployment.client.send("callbacks", mode)
    yield
    deployment.client.send("callbacks", "return")


def stuck_job(deployment: Deployment) -> Steps:
    """The leader's job hangs on its disk, and an operator moves the leadership."""
    deployment.client.send("callbacks", "hang")
    deployment.delete(*deployment.nodes(ELECTION).values())
    yield
    deployment.client.send("callbacks", "return")


def closed(deployment: Deployment) -> Steps:
    deployment.client.send("callbacks", "slow")
    deployment.client.send("close", "client")
    yield


def closed_after_expiry(deployment: Deployment) -> Steps:
    next(paused(deployment))
    # These belong to the client's second session.
    eventually(lambda: deployment.nodes(ELECTION) and deployment.nodes(PRESENCE))
    yield from closed(deployment)


Outage = partial(Fault, accepts_writes=False, delivers=False)
FAULTS = {
    "at_rest": Outage(nothing, seconds=2 * TTL, is_idle=True),
    "at_work": Fault(nothing),
    "blocked_callbacks": Fault(partial(callbacks, "block"), delivers=False, starts_more=True, disturbs_callbacks=True),
    "throwing_callbacks": Fault(partial(callbacks, "throw"), starts_more=True, disturbs_callbacks=True),
    "stuck_job": Fault(stuck_job, takes=("leader",), is_deletion=True),
    "killed_member": Fault(killed_member, Setup(members=3), starts_more=True),
    "full_disks": Outage(full_disks, Setup(has_small_disk=True), seconds=2 * TTL),
    "frozen_member": Fault(frozen_member, Setup(members=3)),
    "restore": Fault(restore, seconds=3 * TTL, takes=HOLDINGS, accepts_writes=False, rewinds=True),
    "cut_off_member": Fault(cut_off_member, Setup(members=3)),
    "isolated_member": Fault(isolated_member, Setup(members=3, has_peer_proxy=True)),
    "frozen_cluster": Fault(
        frozen_cluster, seconds=0, takes=("lock", "leader", "shards"), may_take=HOLDINGS, outlasts_session=True
    ),
    "silence": Fault(silence),
    "expired_token": Outage(expired_token, takes=HOLDINGS, denies=True, rejects_credential=True),
    "distant_link": Fault(distant_link, Setup(change_interval=0.05, busy_values=80), starts_more=True),
    "withdrawn_right": Outage(withdrawn_right, may_take=HOLDINGS, denies=True),
    "throttled": Fault(throttled, accepts_writes=False),
    "short_of_sessions": Fault(partial(short_of, "sessions"), Setup(sessions_budget=10, has_reader=True)),
    # In Rust and Python, a waiter that gets no watch fails, and the application queues again.
    "short_of_watches": Fault(partial(short_of, "watches"), may_take=("waiters",), delivers=False),
    "paused": Fault(paused, seconds=0, takes=HOLDINGS, accepts_writes=False),
    "crowd": Fault(nothing, Setup(waiters=400), seconds=0),
    "deletion": Fault(deletion, takes=("lock", "leader", "ephemeral", "registration", "shards"), is_deletion=True),
    "closed": Outage(closed, Setup(locks=480), seconds=0, takes=HOLDINGS, is_final=True, releases_locks=True),
    "closed_after_expiry": Outage(closed_after_expiry, seconds=TTL, takes=HOLDINGS, is_final=True),
}
