"""The libraries share locks and shards with those of 0.7.0, which use no session, of 0.8.0, which poll, and of 0.9.0.

A driver that is named after a release has its program and its library. A `rebuilt` one is 0.8.0's program with this library.
"""

import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from support import builds
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually

from . import programs, workload
from .driver import LANGUAGES, SHARDS, TTL, CommandError, Driver, assert_exclusive

RELEASED = [f"{language}-{release}" for language in LANGUAGES for release in ("0.7.0", "0.8.0")]
REBUILT = [f"{language}-rebuilt" for language in LANGUAGES]
LATEST = [f"{language}-0.9.0" for language in LANGUAGES]
DRIVERS = RELEASED + LATEST + REBUILT


@pytest.fixture
def old_server(released):
    """The server of 0.8.0, the last release whose cluster version is too old for these libraries."""
    return released.parent / builds.release_commit("0.8.0") / "quorated"


@pytest.fixture
def drivers(cluster, stack):
    return [stack.enter_context(Driver(name, cluster.endpoints)) for name in DRIVERS]


@pytest.mark.parametrize("step", [1, -1], ids=["released_first", "rebuilt_first"])
def test_a_lock_passes_between_the_generations_in_order(cluster, drivers, step):
    lock, ledger = f"/lock{step}", f"/ledger{step}"
    cluster.cli.run("create", ledger, "")
    for count, driver in enumerate(drivers[::step], 1):
        driver("lock", lock)
        eventually(lambda: len(cluster.cli.attempt("ls", lock).stdout.split()), count)
    for driver in drivers[::step]:
        driver.wait_for(lock)
        driver("fenced", lock, ledger, "held")
        driver("unlock", lock)
        with pytest.raises(CommandError, match="GUARD_FAILED"):
            driver("fenced", lock, ledger, "stale")
    assert_exclusive(drivers)


def test_shards_move_between_the_generations(cluster, drivers):
    def check(serving):
        expected = workload.holders_of_keys(workload.settle(cluster, serving))
        eventually(lambda: [workload.route(driver) for driver in drivers], [expected] * len(drivers))

    for count, driver in enumerate(drivers, 1):
        driver("register", "orders", SHARDS)
        check(drivers[:count])
    for count, driver in enumerate(drivers[:-1], 1):
        driver("leave", "orders")
        check(drivers[count:])
    assert_exclusive(drivers)


@contextmanager
def calling(drivers, holders):
    """Calls the service during the block. Each call must reach its key's holder."""
    expected = workload.holders_of_keys(holders)
    eventually(lambda: [workload.route(driver) for driver in drivers], [expected] * len(drivers))
    stop = threading.Event()

    def call(driver):
        while not stop.wait(0.2):
            assert workload.route(driver) == expected, driver

    with ThreadPoolExecutor() as pool:
        callers = pool.map(call, drivers)
        try:
            yield
        finally:
            stop.set()
        list(callers)


def upgrade_and_roll_back(cluster, drivers, earlier_server):
    """Restarts all members with this build, the earlier one, and this one again, while the drivers work."""
    workload.hold_and_wait(cluster, drivers)
    held = [driver.held() for driver in drivers]
    with workload.writing(drivers), calling(drivers, workload.settle(cluster, drivers)):
        for program in os.environ["QUORATED"], earlier_server, os.environ["QUORATED"]:
            for index in range(3):
                cluster.kill(index, signal.SIGTERM)
                cluster.restart(index, program)
            # A lease that this release does not renew is lost by then.
            time.sleep(TTL + 2)
            assert [driver.held() for driver in drivers] == held
        cluster.cli.run("cluster", "upgrade")
    for driver in drivers:
        driver("fenced", f"/locks/{driver}", f"/alive-{driver}", "still")


def test_a_rolling_upgrade_from_the_last_release_and_back_loses_no_write_lock_or_call(stack, released):
    cluster = stack.enter_context(Cluster(3, program=released / "quorated"))
    cluster.cli.run("cluster", "upgrade")
    names = [name for name in DRIVERS if not name.endswith("0.7.0")]
    drivers = [stack.enter_context(Driver(name, cluster.endpoints)) for name in names]
    upgrade_and_roll_back(cluster, drivers, released / "quorated")
    assert_exclusive(drivers)


def test_a_rolling_upgrade_and_rollback_lose_no_write_lock_or_call(stack, old_server):
    cluster = stack.enter_context(Cluster(3, program=old_server))
    drivers = [stack.enter_context(Driver(name, cluster.endpoints)) for name in RELEASED]
    upgrade_and_roll_back(cluster, drivers, old_server)

    successors = [stack.enter_context(Driver(name, cluster.endpoints)) for name in REBUILT]
    for driver in successors:
        driver("register", "orders", SHARDS)
    for driver in drivers:
        driver("leave", "orders")
        workload.route(successors[0])
    workload.settle(cluster, successors)
    assert_exclusive(drivers + successors)


@pytest.mark.parametrize("name", REBUILT)
def test_the_library_names_the_remedy_until_the_cluster_version_is_raised(stack, old_server, name):
    cluster = stack.enter_context(Cluster(1, program=old_server))
    cluster.cli.run("cluster", "upgrade")
    for _ in "the old member", "the new member":
        command = [programs.driver(name), cluster.endpoints[0], name, "10000"]
        ended = subprocess.run(command, input="", capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert "quorate cluster upgrade" in ended.stderr, ended
        cluster.kill(0, signal.SIGTERM)
        cluster.restart(0, os.environ["QUORATED"])
    cluster.cli.run("cluster", "upgrade")
    stack.enter_context(Driver(name, cluster.endpoints))("ephemeral", "/here")
