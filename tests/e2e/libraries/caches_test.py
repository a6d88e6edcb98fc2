"""A cache equals the tree after a fault from which its watch cannot resume. Python's cache is also Rust's."""

import os
import shutil

import pytest

from support.cluster import Cluster, frozen
from support.command_line import run
from support.polling import eventually
from support.proxy import Proxy

from . import caches, workload
from .caches import ROOT
from .driver import LANGUAGES, Driver

DRIVERS = (*LANGUAGES, "python")


@pytest.fixture
def cluster(stack):
    return stack.enter_context(Cluster(1))


@pytest.fixture
def proxy(cluster, stack):
    return stack.enter_context(Proxy(cluster.ports["client"], pinned=0))


@pytest.fixture
def drivers(cluster, proxy, stack):
    started = [stack.enter_context(Driver(language, proxy.endpoints)) for language in (*LANGUAGES, "python")]
    caches.start(cluster, started)
    return started


def diverge(cluster, name):
    cluster.cli.run("delete", f"{ROOT}/first/child")
    cluster.cli.run("set", f"{ROOT}/first", name)
    cluster.cli.run("create", f"{ROOT}/{name}", name * 1000)


def assert_following(cluster, drivers):
    caches.assert_current(cluster, drivers)
    cluster.cli.run("create", f"{ROOT}/later", "")
    caches.assert_current(cluster, drivers)


def test_a_cache_reloads_after_a_gap(cluster, proxy, drivers):
    watchers = drivers[: len(LANGUAGES)]
    for driver in watchers:
        driver("watch", f"{ROOT}/first")
    with proxy.partition(0):
        diverge(cluster, "missed")
        workload.overflow_change_log(cluster)
    eventually(lambda: [driver.gaps for driver in watchers], [[f"{ROOT}/first"]] * len(watchers))
    for driver in watchers:
        driver.gaps.clear()
    assert_following(cluster, drivers)


@pytest.mark.parametrize("afterwards", ["unchanged", "diverged"])
def test_a_cache_goes_back_with_a_restore(cluster, drivers, work, afterwards):
    cluster.cli.run("snapshot", "save", work / "saved")
    diverge(cluster, "lost")
    caches.assert_current(cluster, drivers)
    cluster.kill(0)
    caches.assert_stale(drivers)

    data = cluster.directory / "1"
    shutil.rmtree(data)
    member = ["--member-id=1", f"--client-listen={cluster.endpoints[0]}", f"--peer-listen={cluster.peers[0]}"]
    run(os.environ["QUORATED"], "restore", f"--snapshot={work}/saved", f"--data-dir={data}", *member)
    with frozen(*(driver.process for driver in drivers)):
        cluster.restart(0)
        if afterwards == "diverged":
            # A node gets the cached version again, but with another value.
            diverge(cluster, "other")
    assert_following(cluster, drivers)
