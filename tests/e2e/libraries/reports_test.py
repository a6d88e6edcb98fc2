"""A library repeats a report that its member has not confirmed, but never over a newer one."""

from contextlib import ExitStack
from typing import Any

import grpc
import pytest

from quorate.v1 import registry_pb2, registry_pb2_grpc
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually
from support.proxy import Proxy

from .driver import LANGUAGES, Driver

SERVICE = {"namespace": "shop", "service": "web"}


class Instance:
    """A driver's instance, which starts on the first of three members, and a monitor on the last."""

    def __init__(self, stack: ExitStack, language: str) -> None:
        self.cluster = stack.enter_context(Cluster(3))
        self.link = stack.enter_context(Proxy(self.cluster.ports["client"], pinned=0))
        self.driver = stack.enter_context(Driver(language, self.link.endpoints))
        channel = stack.enter_context(grpc.insecure_channel(self.cluster.endpoints[2]))
        self.registry = registry_pb2_grpc.RegistryStub(channel)
        self.driver("register", "shop/web", 0)

    def stored(self) -> Any:
        return self.registry.Discover(registry_pb2.DiscoverRequest(**SERVICE), TIMEOUT).instances[0]

    def report_as_monitor(self, **fields: int) -> None:
        reports = [{"instance_id": self.driver.id, **fields}]
        self.registry.Report(registry_pb2.ReportRequest(**SERVICE, reports=reports), TIMEOUT)
        eventually(lambda: {name: getattr(self.stored(), name) for name in fields}, fields)

    def report_load_that_waits(self, load: int) -> None:
        """A member writes an instance's load at most every 5 s."""
        self.driver("load", "shop/web", 100)
        eventually(lambda: self.stored().load, 100)
        self.driver("load", "shop/web", load)

    def lose_member(self) -> None:
        self.link.pinned = None
        self.cluster.kill(0)
        self.cluster.cli.run("sync")


@pytest.mark.parametrize("language", LANGUAGES)
def test_only_the_unconfirmed_report_is_repeated(stack: ExitStack, language: str) -> None:
    instance = Instance(stack, language)
    instance.driver("report", "shop/web", "critical")
    eventually(lambda: instance.stored().health, registry_pb2.HEALTH_CRITICAL)
    instance.report_as_monitor(health=registry_pb2.HEALTH_WARNING)
    instance.report_load_that_waits(200)
    instance.lose_member()
    eventually(lambda: instance.stored().load, 200)
    assert instance.stored().health == registry_pb2.HEALTH_WARNING


@pytest.mark.parametrize("language", LANGUAGES)
def test_an_unconfirmed_report_does_not_replace_a_newer_one(stack: ExitStack, language: str) -> None:
    instance = Instance(stack, language)
    instance.report_load_that_waits(200)
    instance.report_as_monitor(load=900)
    instance.lose_member()
    # A repeated load would be written with one of these.
    for name, health in ("critical", registry_pb2.HEALTH_CRITICAL), ("passing", registry_pb2.HEALTH_PASSING):
        instance.driver("report", "shop/web", name)
        eventually(lambda: instance.stored().health, health)
    assert instance.stored().load == 900
