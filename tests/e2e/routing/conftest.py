"""All scenarios share one member, and one process for each library. Each has its own service."""

import itertools
import os
from contextlib import ExitStack, closing

import pytest
from .caller import Caller, Callers
from third_party.xds.certificates import Authority
from support.cluster import Cluster
from .instances import Service
from .table import TABLE

LANGUAGES = os.environ["LANGUAGES"].split()
NUMBERS = itertools.count()


def pytest_configure(config):
    config.addinivalue_line("markers", "covers(row, *settings): what a scenario tests; see README.md")


@pytest.fixture(scope="session")
def cluster():
    with Cluster(1) as started:
        yield started


@pytest.fixture(scope="session")
def authority(cluster):
    return Authority(cluster.directory / "authority")


@pytest.fixture(scope="session")
def processes(cluster, authority):
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Caller(each, cluster, authority.files("caller")))) for each in LANGUAGES]


@pytest.fixture
def service(stack, cluster):
    return Service(stack, cluster, f"service-{next(NUMBERS)}")


@pytest.fixture
def callers(request, processes, service):
    """The libraries that follow the scenario's row, according to the manual."""
    row = TABLE[request.node.get_closest_marker("covers").args[0]]
    return Callers([each for each in processes if row[each.language] == "yes"], service)


@pytest.fixture
def others(processes, callers, service):
    return Callers([each for each in processes if each not in callers.members], service)
