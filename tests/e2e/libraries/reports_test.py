"""A library repeats a recent report on a new connection, because the member may not have written it."""

import time

import grpc
import pytest

from quorate.v1 import registry_pb2, registry_pb2_grpc
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually
from support.proxy import Proxy

from .driver import LANGUAGES, TTL, Driver

# A report is recent until a heartbeat that was sent 10 s after it has been acknowledged.
RECENT_SECONDS = 10 + TTL / 2
SERVICE = {"namespace": "shop", "service": "web"}


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_recent_load_does_not_bring_an_old_health_back(stack, language):
    cluster = stack.enter_context(Cluster(1))
    link = stack.enter_context(Proxy(cluster.ports["client"]))
    driver = stack.enter_context(Driver(language, link.endpoints))
    registry = registry_pb2_grpc.RegistryStub(stack.enter_context(grpc.insecure_channel(cluster.endpoints[0])))

    def report_as_monitor(**fields):
        reports = [{"instance_id": driver.id, **fields}]
        registry.Report(registry_pb2.ReportRequest(**SERVICE, reports=reports), TIMEOUT)

    def stored():
        request = registry_pb2.DiscoverRequest(**SERVICE)
        return registry.Discover(request, TIMEOUT).instances[0]

    driver("register", "shop/web", 0)
    driver("report", "shop/web", "passing")
    report_as_monitor(health=registry_pb2.HEALTH_WARNING)
    time.sleep(RECENT_SECONDS)
    driver("load", "shop/web", 100)
    report_as_monitor(load=900)
    eventually(lambda: stored().load, 900)
    link.reset(0)
    eventually(lambda: stored().load, 100)
    assert stored().health == registry_pb2.HEALTH_WARNING
