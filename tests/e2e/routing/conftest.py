"""All scenarios share one member, and one process for each library. Each has its own service."""

import itertools
import os
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from support import builds
from support.cluster import Cluster
from third_party.xds.certificates import Authority

from .caller import Caller, Callers
from .instances import Service
from .table import TABLE

LANGUAGES = os.environ.get("LANGUAGES", "rust python go java").split()
NUMBERS = itertools.count()
HERE = Path(__file__).parent
BUILDS = {
    "rust": lambda: builds.rust_example("caller"),
    "python": lambda: builds.python_program(HERE / "callers/main.py"),
    "go": lambda: builds.go_program(HERE.parent / "libraries/go/caller"),
    "java": lambda: builds.java_program(HERE / "callers/Caller.java"),
}


@pytest.fixture(scope="package")
def cluster():
    with Cluster(1) as started:
        yield started


@pytest.fixture(scope="package")
def authority(cluster):
    return Authority(cluster.directory / "authority")


@pytest.fixture(scope="package")
def processes(cluster, authority):
    tls = authority.files("caller")
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Caller(each, BUILDS[each](), cluster, tls))) for each in LANGUAGES]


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
