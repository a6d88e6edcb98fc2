"""Members that run only in short bursts keep their clients, and the clients keep their locks."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from support.cluster import Cluster, frozen
from support.polling import eventually

from .driver import LANGUAGES, LONG_TTL, Driver

LIBRARIES = ("go", "java", "python", "rust")
PAUSES = 40


@contextmanager
def starved(processes):
    """Lets each process run for about 50 ms between pauses of about a second. Yields whether that has ended."""
    stop = threading.Event()

    def starve(seed, process):
        draw = random.Random(seed).uniform
        for _ in range(PAUSES):
            with frozen(process):
                stop.wait(draw(0.5, 1.5))
            stop.wait(draw(0.025, 0.075))

    with ThreadPoolExecutor(len(processes)) as pool:
        faults = [pool.submit(starve, *each) for each in enumerate(processes)]
        try:
            yield lambda: all(fault.done() for fault in faults)
        finally:
            stop.set()
        for fault in faults:
            fault.result()


@pytest.mark.parametrize("members", [3, 5])
@pytest.mark.parametrize("victims", ["follower", "leader", "all"])
def test_holders_keep_their_locks_and_a_finding_names_the_cause(stack, members, victims):
    cluster = stack.enter_context(Cluster(members))
    cluster.cli("create", "/counter")
    leader = cluster.cli("cluster", "status")["leader"] - 1
    chosen = {"follower": [(leader + 1) % members], "leader": [leader], "all": range(members)}[victims]
    drivers = [stack.enter_context(Driver(name, [cluster.endpoints[index] for index in chosen])) for name in LIBRARIES]
    for driver in drivers:
        driver("lock", f"/locks/{driver}")
        driver.wait_for(f"/locks/{driver}")
    held = [driver.held() for driver in drivers]

    with starved([cluster.processes[index] for index in chosen]) as has_ended:
        while not has_ended():
            drivers[0]("set", "/counter", "x")
    assert [driver.held() for driver in drivers] == held
    eventually(lambda: len(cluster.cli.findings("cpu_starvation")), len(chosen))
    eventually(lambda: cluster.cli.findings("cpu_starvation"), [])


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_long_ttl_waits_out_a_pause_if_no_other_member_responds(stack, language):
    cluster = stack.enter_context(Cluster(1))
    driver = stack.enter_context(Driver(language, cluster.endpoints, ttl=LONG_TTL))
    with frozen(*cluster.processes):
        driver("write", "/during-the-pause", 30_000)
        time.sleep(4)
        assert driver("connected", "client") == "true"
    assert eventually(lambda: driver.writes.get("/during-the-pause"))[0] == "OK"
