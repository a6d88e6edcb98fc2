"""Runs 64 concurrent callers in each driver on a few shared nodes, and checks their history."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from support.cluster import Cluster
from support.polling import eventually

from .driver import Driver
from .linearizability import check

PARENT = "/registers"
REGISTERS = 16
THROTTLED_RATE = 20
# The first callers give up on many calls that are queued or in flight. Timeouts are in milliseconds.
IMPATIENT = [1, 2, 5, 20, 50, 100, 200, 1000]
TIMEOUTS = IMPATIENT + [30_000] * 56


@contextmanager
def recording(cluster: Cluster, drivers: list[Driver], *errors: str) -> Iterator[None]:
    """A patient caller may get only a conflict, or one of `errors`."""
    paths = [f"{PARENT}/{number}" for number in range(REGISTERS)]
    for path in paths:
        cluster.cli.run("create", "--parents", path, "initial")
    for driver in drivers:
        driver("callers", PARENT, REGISTERS, *TIMEOUTS)
    wait_for_progress(drivers)
    yield
    wait_for_progress(drivers)
    for driver in drivers:
        driver("stop", PARENT)

    for path in paths:
        check([call for driver in drivers for call in driver.calls if call.path == path], values_of(cluster, path))
    for driver in drivers:
        failed = Counter(call.result for call in driver.calls if call.caller >= len(IMPATIENT) and not call.succeeded)
        print(f"{driver}: {len(driver.calls)} calls; errors of patient callers: {dict(failed)}")
        assert set(failed) <= {"BAD_VERSION", *errors}, f"{driver}: {failed}"


def wait_for_progress(drivers: list[Driver]) -> None:
    """Waits until each patient caller has started and completed another write."""
    since = time.time_ns() // 1000

    def stalled(driver: Driver) -> set[int]:
        writes = (call for call in driver.calls if call.start > since and call.kind != "get" and call.succeeded)
        return set(range(len(IMPATIENT), len(TIMEOUTS))) - {call.caller for call in writes}

    eventually(lambda: {driver: callers for driver in drivers if (callers := stalled(driver))}, {}, interval=0.3)


def values_of(cluster: Cluster, path: str) -> list[str]:
    """Reads all values of a node from the cluster's change log, without the libraries under test."""
    stat = cluster.cli("stat", path)["stat"]
    events = cluster.cli.run("--output=json", "watch", path, f"--since={stat['czxid']}", f"--count={stat['version']}")
    return ["initial", *(json.loads(line)["data"] for line in events.splitlines())]


@contextmanager
def throttled(cluster: Cluster, drivers: list[Driver]) -> Iterator[None]:
    """Limits the callers to a small fraction of their usual rate of writes."""
    cluster.cli.run("quota", "set", PARENT, f"--writes={THROTTLED_RATE}")
    since = time.time()
    yield
    calls = [call for driver in drivers for call in driver.calls if call.start > since * 1e6]
    writes = sum(call.kind != "get" and call.succeeded for call in calls)
    # The factor allows for bursts, of which each new leader grants another.
    assert 0 < writes < 2 * THROTTLED_RATE * (time.time() - since), f"{writes} writes under the quota"
    cluster.cli.run("quota", "delete", PARENT)
