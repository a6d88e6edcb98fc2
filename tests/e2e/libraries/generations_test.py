"""The libraries share locks and shards with those of the last release, which keep working through a rolling upgrade.

A `released` driver has that release's program and library. A `rebuilt` one has its program and this library. The
release's `quorate` stands for its Rust SDK, and WHEEL can name its Python SDK.
"""

import os
import signal
import time
from contextlib import contextmanager

import pytest

from support.cluster import Cluster
from support.command_line import Quorate, run
from support.polling import eventually

from ..released.recorded import recorded_cluster
from . import workload
from .driver import LANGUAGES, SHARDS, TTL, CommandError, Driver, assert_exclusive

DRIVERS = [f"{language}-{generation}" for generation in ("released", "rebuilt") for language in LANGUAGES]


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


def calling(drivers, holders):
    """Calls the service during the block. Each call must reach its key's holder."""
    expected = workload.holders_of_keys(holders)
    eventually(lambda: [workload.route(driver) for driver in drivers], [expected] * len(drivers))

    def call(driver, stop):
        while not stop.wait(0.2):
            assert workload.route(driver) == expected, driver

    return workload.working(drivers, call)


def roll(cluster, drivers, programs):
    """Restarts all members with each program in turn, while the drivers work."""
    held = [driver.held() for driver in drivers]
    for program in programs:
        for index in range(3):
            cluster.kill(index, signal.SIGTERM)
            cluster.restart(index, program)
        # A lease that this release does not renew is lost by then.
        time.sleep(TTL + 2)
        assert [driver.held() for driver in drivers] == held


def assert_still_fenced(drivers):
    for driver in drivers:
        driver("fenced", f"/locks/{driver}", f"/{driver}", "still")
    assert_exclusive(drivers)


@contextmanager
def holding_with_released_sdk(cluster, released):
    """Holds a lock with the release's `quorate`, which exits if it loses the lock."""
    cli = Quorate(cluster.endpoints)
    cli.command[0] = released / "quorate"
    with cli.holding("/locks/released-cli") as holder:
        yield
        assert holder.poll() is None


def test_a_rolling_upgrade_from_the_last_release_and_back_loses_no_write_lock_or_call(stack, released):
    old, new = released / "quorated", os.environ["QUORATED"]
    cluster = stack.enter_context(Cluster(3, program=old))
    run(released / "quorate", "--endpoints", cluster.admin_socket, "cluster", "upgrade")
    callers = [stack.enter_context(Driver(name, cluster.endpoints)) for name in DRIVERS]
    workload.hold_and_wait(cluster, callers)
    holders = workload.settle(cluster, callers)
    python = stack.enter_context(Driver("python", cluster.endpoints))
    hold(cluster, [python])
    drivers = [*callers, python]
    with holding_with_released_sdk(cluster, released), workload.writing(drivers), calling(callers, holders):
        roll(cluster, drivers, [new, old, new])
        cluster.cli.run("cluster", "upgrade")
    assert_still_fenced(drivers)


@pytest.mark.parametrize(("data", "version"), [("0.8.0", 7), ("0.2.0", 2)])
def test_the_same_holds_for_the_last_release_at_an_older_cluster_version(stack, released, data, version):
    old, new = released / "quorated", os.environ["QUORATED"]
    cluster = stack.enter_context(recorded_cluster(data, program=old))
    assert cluster.status()["rules_version"] == version
    # The libraries for Go and Java cannot connect until the first upgraded member has raised the version.
    early = [stack.enter_context(Driver("python", cluster.endpoints))]
    hold(cluster, early)
    with holding_with_released_sdk(cluster, released), workload.writing(early):
        cluster.kill(0, signal.SIGTERM)
        cluster.restart(0, new)
        assert cluster.status()["rules_version"] == 8
        late = [stack.enter_context(Driver(f"{language}-released", cluster.endpoints)) for language in LANGUAGES]
        hold(cluster, late)
        with workload.writing(late):
            roll(cluster, early + late, [new, old, new])
    assert_still_fenced(early + late)


def hold(cluster, drivers):
    """Each driver holds a lock, and watches its node."""
    for driver in drivers:
        cluster.superuser.run("create", f"/{driver}", "0")
        driver("watch", f"/{driver}")
        driver("lock", f"/locks/{driver}")
        driver.wait_for(f"/locks/{driver}")
