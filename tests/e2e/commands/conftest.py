"""Clusters for the tests that must not share one, and clients for them."""

from collections.abc import Callable
from contextlib import ExitStack

import grpc
import pytest
from kazoo.client import KazooClient

from support.cluster import Cluster
from support.polling import TIMEOUT

Connect = Callable[[Cluster], KazooClient]


def open_channel(cluster: Cluster, stack: ExitStack) -> grpc.Channel:
    return stack.enter_context(grpc.insecure_channel(cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]))


@pytest.fixture
def member(stack: ExitStack) -> Cluster:
    """A new cluster of one member."""
    return stack.enter_context(Cluster(1, frontends=["zookeeper"]))


@pytest.fixture
def other(stack: ExitStack) -> Cluster:
    """A second new cluster of one member."""
    return stack.enter_context(Cluster(1, frontends=["zookeeper"]))


@pytest.fixture
def connect(stack: ExitStack) -> Connect:
    """A function that opens a ZooKeeper session, which lasts until the test ends."""

    def open_session(cluster: Cluster) -> KazooClient:
        client = KazooClient(",".join(cluster.addresses("zookeeper")), timeout=30)
        client.start(TIMEOUT)
        stack.callback(client.close)
        stack.callback(client.stop)
        return client

    return open_session
