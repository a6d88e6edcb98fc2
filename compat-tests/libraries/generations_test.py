"""The libraries share locks and shards with those of release 0.7.0, which use no session.

A `released` driver is that release's program and library. A `rebuilt` one is the same program with this library.
"""

import pytest
import workload
from driver import LANGUAGES, SHARDS, CommandError, Driver, assert_exclusive
from polling import eventually


@pytest.fixture
def drivers(cluster, stack):
    names = [f"{language}-{generation}" for language in LANGUAGES for generation in ("released", "rebuilt")]
    return [stack.enter_context(Driver(name, cluster.endpoints)) for name in names]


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
