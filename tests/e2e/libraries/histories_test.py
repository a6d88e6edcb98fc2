"""The calls of 64 concurrent callers in each library are linearizable under faults, and no write is doubled."""

import signal
import time

import pytest

from support.cluster import Cluster, frozen
from support.polling import eventually
from support.proxy import Proxy

from . import history, workload
from .driver import LANGUAGES, Driver

DRIVERS = LANGUAGES


@pytest.fixture
def cluster(stack):
    return stack.enter_context(Cluster(3))


@pytest.fixture
def proxy(cluster, stack):
    started = stack.enter_context(Proxy(cluster.ports["client"], pinned=leader(cluster)))
    # With a delay, each fault hits writes that have not arrived, and writes whose responses have not.
    started.round_trip = 0.1
    return started


@pytest.fixture
def drivers(proxy, stack):
    started = [stack.enter_context(Driver(language, proxy.endpoints)) for language in LANGUAGES]
    proxy.pinned = None
    return started


def leader(cluster):
    return cluster.cli("cluster", "status")["leader"] - 1


def test_lost_connections_fail_no_call(cluster, proxy, drivers):
    with history.recording(cluster, drivers):
        for _ in range(3):
            proxy.reset()
            history.wait_for_progress(drivers)


def test_faults_of_members_fail_no_call(cluster, proxy, drivers):
    with history.recording(cluster, drivers):
        with frozen(cluster.processes[leader(cluster)]):
            history.wait_for_progress(drivers)
        for index in range(3):
            with proxy.partition(index):
                history.wait_for_progress(drivers)
        for how in (signal.SIGKILL, signal.SIGTERM):
            for index in range(3):
                cluster.kill(index, how)
                history.wait_for_progress(drivers)
                cluster.restart(index)


def test_closed_sessions_double_no_write(cluster, proxy, drivers):
    with history.recording(cluster, drivers, "OUTCOME_UNKNOWN"):
        workload.close_sessions(cluster)
        history.wait_for_progress(drivers)
        # This time, the clients get neither the last responses nor the reason.
        with proxy.partition(0, 1, 2):
            workload.close_sessions(cluster)


@pytest.mark.parametrize("cause", ["partition", "pause"])
def test_expired_sessions_double_no_write(cluster, proxy, drivers, cause):
    with history.recording(cluster, drivers, "OUTCOME_UNKNOWN"):
        assert workload.sessions(cluster)
        with proxy.partition(0, 1, 2) if cause == "partition" else frozen(*(each.process for each in drivers)):
            eventually(lambda: workload.sessions(cluster), [], interval=0.5)


def test_throttled_writes_survive_a_failover_and_an_expiry(cluster, proxy, drivers):
    with history.recording(cluster, drivers, "OUTCOME_UNKNOWN"), history.throttled(cluster, drivers):
        for fault in (proxy.reset, lambda: cluster.restart(leader(cluster)), lambda: workload.close_sessions(cluster)):
            time.sleep(3)
            fault()
