"""Fixtures, which pytest loads when this package is installed."""

import os
from collections.abc import Iterator

import pytest

from ._blocking import Client
from .testing import DevCluster


@pytest.fixture
def quorate_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[DevCluster]:
    """An empty cluster for one test, which `quorate.connect()` and the command-line tool use by default."""
    for name in [name for name in os.environ if name.startswith(("QUORATE_AUTH", "QUORATE_CLUSTER", "QUORATE_TLS_"))]:
        monkeypatch.delenv(name)
    with DevCluster() as cluster:
        monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoint)
        yield cluster


@pytest.fixture
def quorate_client(quorate_cluster: DevCluster) -> Client:
    """A client of `quorate_cluster`."""
    return quorate_cluster.client()
