"""Both libraries share one cluster while members and clients fail."""

import signal
import time
from contextlib import contextmanager, nullcontext
from functools import partial

import pytest

from support.cluster import Cluster, frozen
from support.polling import eventually
from support.proxy import Proxy

from . import caches, history, workload
from .driver import LANGUAGES, TTL, CommandError, Driver, assert_exclusive

DRIVERS = LANGUAGES


@pytest.fixture
def cluster(stack):
    return stack.enter_context(Cluster(3))


@pytest.fixture
def drivers(cluster, stack):
    started = [stack.enter_context(Driver(language, cluster.endpoints)) for language in LANGUAGES]
    workload.start(cluster, started)
    return started


@contextmanager
def losing_nothing(cluster, drivers):
    before = [driver.held() for driver in drivers]
    with caches.changing(cluster, drivers), workload.writing(drivers):
        yield
        # A lease that the fault has cut off is lost by then.
        time.sleep(TTL + 2)
    for driver, held in zip(drivers, before):
        assert driver.held() == held, f"{driver} has lost a lease"
        driver("fenced", f"/locks/{driver}", f"/alive-{driver}", "still")
        driver("fenced", min(driver.held("orders/")), f"/alive-{driver}", "still")
    for holder, standby in zip(drivers, reversed(drivers)):
        holder("unlock", f"/locks/{holder}")
        standby.wait_for(f"/locks/{holder}")
    assert_exclusive(drivers)


@pytest.mark.parametrize("network", ["direct", "one_address", "distant"])
@pytest.mark.parametrize("fault", ["killed", "frozen", "black_holed"])
def test_a_fault_of_one_member_costs_no_lease(cluster, stack, fault, network):
    # The worst case: the clients' member is also the leader.
    victim = cluster.cli("cluster", "status")["leader"] - 1
    proxies = [stack.enter_context(Proxy(cluster.ports["client"], pinned=victim)) for _ in LANGUAGES]
    drivers = [
        stack.enter_context(Driver(language, [proxy.balanced] if network == "one_address" else proxy.endpoints))
        for language, proxy in zip(LANGUAGES, proxies)
    ]
    workload.start(cluster, drivers)
    for proxy in proxies:
        proxy.round_trip = 0.3 if network == "distant" else 0

    with losing_nothing(cluster, drivers):
        eventually(lambda: all(len(driver.changes) >= 5 for driver in drivers))
        for proxy in proxies:
            proxy.pinned = None
            if fault == "black_holed":
                proxy.black_holes.add(victim)
        if fault == "frozen":
            stack.enter_context(frozen(cluster.processes[victim]))
        else:
            cluster.kill(victim)


def test_a_rolling_restart_costs_no_lease(cluster, drivers):
    with losing_nothing(cluster, drivers):
        for index in range(3):
            cluster.kill(index, signal.SIGTERM)
            cluster.restart(index)


def test_a_drain_outlasts_the_change_log_and_the_lease_unless_it_is_undone(stack):
    cluster = stack.enter_context(Cluster(1))
    drivers = [stack.enter_context(Driver(language, cluster.endpoints)) for language in LANGUAGES]

    def statuses(service):
        return [instance["status"] for instance in cluster.cli("service", "show", service)["instances"]]

    for driver in drivers:
        for service in "drained", "resumed":
            driver("register", service, 0)
            cluster.cli.run("service", "drain", service, driver.id)
    # Each lease has been renewed by then.
    time.sleep(TTL)
    workload.overflow_change_log(cluster)
    with frozen(*(driver.process for driver in drivers)):
        # A pending renewal waits for a tenth of the TTL, and must not report what follows.
        time.sleep(TTL / 5)
        for driver in drivers:
            cluster.cli.run("service", "resume", "resumed", driver.id)
        workload.close_sessions(cluster)
    for service, status in ("drained", "draining"), ("resumed", "passing"):
        eventually(partial(statuses, service), [status] * len(drivers), ignoring=AssertionError)


def test_throttled_writes_cost_no_lease(cluster, drivers):
    with history.recording(cluster, drivers), history.throttled(cluster, drivers), losing_nothing(cluster, drivers):
        pass


@pytest.mark.parametrize("cause", ["partition", "operator"])
def test_the_end_of_a_session_ends_only_its_holdings(cluster, stack, cause):
    proxy = stack.enter_context(Proxy(cluster.ports["client"], pinned=0))
    drivers = [stack.enter_context(Driver(language, proxy.endpoints)) for language in LANGUAGES]
    workload.start(cluster, drivers)
    with caches.changing(cluster, drivers):
        with proxy.partition(0) if cause == "partition" else nullcontext():
            if cause == "partition":
                eventually(lambda: workload.sessions(cluster), [], interval=0.5)
                eventually(lambda: [driver.held() for driver in drivers], [{}, {}])
                caches.assert_stale(drivers)
            else:
                # Otherwise a standby could be notified of its lock just before its own session ends.
                with proxy.cut():
                    workload.close_sessions(cluster)
            for driver in drivers:
                cluster.cli.run("set", f"/{driver}", "missed")
        # Each waiter has kept waiting, and no lost lock or node has returned.
        eventually(lambda: [list(driver.held("/")) for driver in drivers], [["/locks/java"], ["/locks/go"]])
        workload.settle(cluster, drivers)
    for driver in drivers:
        with pytest.raises(CommandError, match="GUARD_FAILED"):
            driver("fenced", f"/locks/{driver}", f"/{driver}", "stale")
        assert driver("set", f"/{driver}", "again") == "2"
    eventually(lambda: [each.changes for each in drivers], [[(f"/{each}", 1), (f"/{each}", 2)] for each in drivers])
    # A holder cannot foresee what an operator does, so only its guard protects it then.
    if cause == "partition":
        assert_exclusive(drivers)


def test_a_long_outage_ends_all_holdings_but_not_routing(cluster, drivers):
    expected = workload.holders_of_keys(workload.settle(cluster, drivers))
    for driver in drivers:
        assert workload.route(driver) == expected

    for index in range(3):
        cluster.kill(index)
    time.sleep(4 * TTL)
    caches.assert_stale(drivers)
    for driver in drivers:
        assert driver.held() == {}
        assert workload.route(driver) == expected
        assert {driver("call", "orders") for _ in range(4)} == set(LANGUAGES)

    for index in range(3):
        cluster.start(index)
    cluster.wait_until_ready()
    with caches.changing(cluster, drivers), workload.writing(drivers):
        expected = workload.holders_of_keys(workload.settle(cluster, drivers))
        for driver, other in zip(drivers, reversed(drivers)):
            # The lost lock stays lost, so it goes to the standby.
            driver.wait_for(f"/locks/{other}")
            eventually(partial(workload.route, driver), expected)
        eventually(lambda: [name for name in cluster.cli.run("ls", "/").split() if "alive" in name], [], interval=0.5)
    assert_exclusive(drivers)


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_paused_client_knows_of_its_loss_and_is_fenced(cluster, drivers, language):
    paused, other = sorted(drivers, key=lambda driver: driver.id != language)
    with caches.changing(cluster, drivers), frozen(paused.process):
        other.wait_for(f"/locks/{paused}")
        workload.settle(cluster, [other])
        other("fenced", f"/locks/{paused}", f"/{paused}", "missed")
        # Only the other's own contender remains once the paused standby has expired.
        eventually(lambda: len(cluster.cli.run("ls", f"/locks/{other}").split()), 1, interval=0.5)
    with pytest.raises(CommandError, match="GUARD_FAILED"):
        paused("fenced", f"/locks/{paused}", f"/{paused}", "stale")
    eventually(lambda: paused.held("/"), {})
    eventually(lambda: paused.changes, [(f"/{paused}", 1)])

    workload.settle(cluster, drivers)
    other("unlock", f"/locks/{other}")
    paused.wait_for(f"/locks/{other}")
    assert_exclusive(drivers)
