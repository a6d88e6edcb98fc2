"""Members that run only in short bursts keep their clients, and the clients keep their locks."""

import time

import pytest

from support.cluster import Cluster, frozen
from support.polling import eventually
from support.starvation import starved

from .driver import LONG_TTL, Driver

LIBRARIES = ("go", "java", "python", "rust")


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


def test_java_with_a_long_ttl_waits_out_a_pause_if_no_other_member_responds(stack):
    cluster = stack.enter_context(Cluster(1))
    driver = stack.enter_context(Driver("java", cluster.endpoints, ttl=LONG_TTL))
    with frozen(*cluster.processes):
        driver("write", "/during-the-pause", 30_000)
        time.sleep(4)
        assert driver("connected", "client") == "true"
    assert eventually(lambda: driver.writes.get("/during-the-pause"))[0] == "OK"
