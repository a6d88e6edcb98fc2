"""The libraries share locks, shards and owners with each other, and with the Rust and Python SDKs."""

import signal
import statistics
import subprocess
from functools import partial

import pytest

from support.polling import eventually

from . import programs, workload
from .driver import LANGUAGES, SHARDS, CommandError, Driver, assert_exclusive, successions

DRIVERS = (*LANGUAGES, "python")
COUNTERS = ("rust",)


@pytest.fixture
def drivers(cluster, stack):
    return [stack.enter_context(Driver(language, cluster.endpoints)) for language in (*LANGUAGES, "python")]


def contenders(cluster, lock):
    return len(cluster.cli.run("ls", lock).split())


def test_a_lock_passes_through_all_four_libraries_in_order(cluster, drivers):
    # The command-line tool uses the Rust SDK.
    with cluster.cli.holding("/shared"):
        for count, driver in enumerate(drivers, 2):
            driver("lock", "/shared")
            eventually(lambda: contenders(cluster, "/shared"), count)
        assert not any(driver.held() for driver in drivers)
    for driver in drivers:
        driver.wait_for("/shared")
        assert cluster.cli.attempt("lock", "/shared", "--wait=0s", "--", "true").returncode == 4
        driver("unlock", "/shared")
    assert_exclusive(drivers)


def test_shards_are_shared_with_python(cluster, drivers):
    for count, driver in enumerate(drivers, 1):
        driver("register", "orders", SHARDS)
        holders = workload.settle(cluster, drivers[:count])
    for driver in drivers[:2]:
        assert workload.route(driver, "owner") == workload.holders_of_keys(holders)
    for count in (2, 1):
        drivers[count]("leave", "orders")
        workload.settle(cluster, drivers[:count])
    assert_exclusive(drivers)


def test_shards_are_shared_with_rust(cluster, drivers, stack):
    for driver in drivers:
        driver("register", "counter", SHARDS)
    workload.settle(cluster, drivers, "counter")
    rust = stack.enter_context(subprocess.Popen([programs.counter("rust"), "serve", cluster.endpoints[0], "rust"]))
    stack.callback(rust.kill)
    holders = workload.settle(cluster, drivers, "counter", others=1)
    for driver in drivers[:2]:
        assert workload.route(driver, "owner", "counter") == workload.holders_of_keys(holders)
    rust.send_signal(signal.SIGINT)
    workload.settle(cluster, drivers, "counter")
    assert_exclusive(drivers)


@pytest.mark.parametrize("ring_key", ["address", "id"])
def test_calls_reach_the_owners_that_the_cluster_names(cluster, stack, ring_key):
    service = f"by-{ring_key}"
    drivers = [stack.enter_context(Driver(language, cluster.endpoints)) for language in LANGUAGES]
    for driver in drivers:
        driver("register", service, 0)
        driver("call", service)
    cluster.cli.run("service", "policy", service, "--balancing=ring-hash", f"--ring-key={ring_key}")
    owners = [each["owners"][0]["id"] for each in cluster.cli("ring", "locate", service, *workload.KEYS)]
    for driver in drivers:
        eventually(partial(workload.route, driver, "call", service), owners)


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_suffix_of_the_endpoints_is_a_chroot(cluster, language):
    cluster.cli.run("create", f"/{language}", "")
    cluster.cli.run("create", f"/outside-{language}", "")
    with Driver(language, [*cluster.endpoints[:-1], f"{cluster.endpoints[-1]}/{language}"]) as driver:
        with pytest.raises(CommandError, match="NO_NODE"):
            driver("set", f"/outside-{language}", "wrong")
        driver("ephemeral", "/node")
        driver("watch", "/node")
        driver("lock", "/lock")
        driver("register", f"chroot-{language}", 1)
        for name in ("/lock", f"chroot-{language}/0"):
            driver.wait_for(name)
            driver("fenced", name, "/node", "inside")
        eventually(lambda: driver.changes, [("/node", 1), ("/node", 2)])
        assert cluster.cli.run("ls", f"/{language}").split() == ["lock", "node"]


@pytest.mark.parametrize("language", LANGUAGES)
def test_planned_hand_overs_are_exclusive(cluster, stack, capsys, language):
    """Also prints how long a shard has no holder, which depends too much on the machine for an assertion."""
    service = f"moving-{language}"
    drivers = [stack.enter_context(Driver(language, cluster.endpoints, id)) for id in ("stays", "visits")]
    stays, visits = drivers
    stays("register", service, SHARDS)
    workload.settle(cluster, [stays], service)
    for _ in range(5):
        visits("register", service, SHARDS)
        workload.settle(cluster, drivers, service)
        visits("leave", service)
        workload.settle(cluster, [stays], service)
    assert_exclusive(drivers)
    for cause, successor in (("joins", visits), ("leaves", stays)):
        gaps = [1000 * (new.began - old.ended) for old, new in successions(drivers) if new.holder == successor.id]
        with capsys.disabled():
            print(f"\n{language}, an instance {cause}: {len(gaps)} hand-overs, median {statistics.median(gaps):.0f} ms")
