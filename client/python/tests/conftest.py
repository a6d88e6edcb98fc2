"""A cluster that all tests share, and a client whose paths are private to its test.

tests/e2e/client_suites/python_test.py builds the package, and runs the tests.
"""

import os
import uuid
from collections.abc import Iterator

import pytest

import quorate
from support.cluster import Cluster


@pytest.fixture(scope="session", autouse=True)
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    for name in [name for name in os.environ if name.startswith("QUORATE_")]:
        del os.environ[name]
    os.environ["WORK"] = os.environ["XDG_CONFIG_HOME"] = str(tmp_path_factory.mktemp("work"))
    with Cluster(3) as cluster:
        os.environ["QUORATE_ENDPOINTS"] = ",".join(cluster.endpoints)
        yield cluster


@pytest.fixture
def name() -> str:
    """A unique name for a service, and of an existing node."""
    with quorate.connect() as client:
        return client.create(f"/t{uuid.uuid4().hex}")[1:]


@pytest.fixture
def client(name: str) -> Iterator[quorate.Client]:
    with quorate.connect(chroot=f"/{name}", session_timeout=40) as client:
        yield client
