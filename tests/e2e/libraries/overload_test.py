"""Neither an outage nor a limit makes clients add load that keeps the cluster from recovering."""

import subprocess
import time
from contextlib import ExitStack, suppress

import grpc
import pytest

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster, frozen, is_ready
from support.polling import TIMEOUT, eventually
from support.proxy import Proxy

from .driver import LANGUAGES, LONG_TTL, Driver

DRIVERS = (*LANGUAGES, "python", "rust")
# This outlasts a probe that a stale member holds.
STALE_SECONDS = 8
INSTANCES = 20


@pytest.mark.parametrize("language", DRIVERS)
def test_an_outage_costs_one_connection_for_each_address(stack: ExitStack, language: str) -> None:
    cluster = stack.enter_context(Cluster(3))
    cluster.cli.run("create", "/node", "")
    proxy = stack.enter_context(Proxy(cluster.ports["client"], pinned=0))
    driver = stack.enter_context(Driver(language, proxy.endpoints, ttl=LONG_TTL))
    driver("watch", "/node")
    driver("lock", "/lock")
    token = driver.wait_for("/lock")
    before = proxy.accepted
    with frozen(*cluster.processes[1:]):
        eventually(lambda: driver("connected", "client"), "false")
        time.sleep(STALE_SECONDS)
    assert driver("set", "/node", "after") == "1"
    assert driver.held() == {"/lock": token}
    assert proxy.accepted - before < len(proxy.endpoints)


def test_a_stale_member_still_makes_a_plain_client_reconnect(stack: ExitStack) -> None:
    cluster = stack.enter_context(Cluster(3))
    proxy = stack.enter_context(Proxy(cluster.ports["client"], pinned=0))
    znodes = znodes_pb2_grpc.ZnodesStub(stack.enter_context(grpc.insecure_channel(proxy.balanced)))

    def connections_after_a_call() -> int:
        with suppress(grpc.RpcError):
            znodes.Sync(znodes_pb2.SyncRequest(path="/"), TIMEOUT)
        return proxy.accepted

    assert connections_after_a_call() == 1
    with frozen(*cluster.processes[1:]):
        eventually(lambda: is_ready(*cluster.probes[0]), False)
        eventually(lambda: connections_after_a_call() > 2)


def test_instances_register_again_under_a_limit_on_writes(stack: ExitStack) -> None:
    cluster = stack.enter_context(Cluster(1))
    register = ["service", "register", "web", "--address=127.0.0.1", "--port=8000"]
    cluster.cli.run(*register, "persistent", "--persistent")
    hosts = []
    for number in range(INSTANCES):
        command = [*cluster.cli.command, *register, f"web-{number}"]
        hosts.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)))
        stack.callback(hosts[-1].kill)

    def registered() -> int:
        return len(cluster.cli.run("ls", "/quorate/registry/default/web/instances").split()) - 1

    eventually(registered, INSTANCES)
    cluster.cli.run("quota", "set", "/quorate/registry", "--writes=5")
    with frozen(*hosts):
        eventually(registered, 0)
    eventually(registered, INSTANCES)
