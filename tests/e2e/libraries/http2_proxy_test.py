"""An HTTP/2 proxy responds to pings itself, so a frozen member's connection looks alive."""

import pytest

from support import tools
from support.cluster import Cluster, frozen
from support.polling import eventually
from support.ports import free_port
from support.programs import Program
from support.proxy import Proxy

from .driver import Driver

ROUND_TRIP = 0.3
TTL = 5


def http2_proxy(stack, directory, member):
    tools.require("haproxy", "haproxy")
    port = free_port()
    configuration = directory / f"haproxy-{port}.cfg"
    configuration.write_text(f"""
        listen member
            mode http
            timeout connect 5s
            timeout client 1h
            timeout server 1h
            bind 127.0.0.1:{port} proto h2
            server member {member} proto h2
    """.rstrip() + "\n")
    stack.enter_context(Program(f"haproxy-{port}", ["haproxy", "-db", "-f", configuration], port, directory))
    return port


@pytest.mark.parametrize("language", ["go", "java", "rust"])
def test_a_distant_waiter_leaves_a_frozen_member(stack, tmp_path, language):
    cluster = stack.enter_context(Cluster(3))
    leader = cluster.cli("cluster", "status")["leader"] - 1
    followers = [index for index in range(3) if index != leader]
    ports = [http2_proxy(stack, tmp_path, cluster.endpoints[index]) for index in followers]
    link = stack.enter_context(Proxy(ports, pinned=0))
    holder = stack.enter_context(Driver("go", [cluster.endpoints[leader]], id="holder"))
    waiter = stack.enter_context(Driver(language, link.endpoints, ttl=TTL))
    holder("lock", "/lock")
    holder.wait_for("/lock")
    waiter("lock", "/lock")
    eventually(lambda: len(cluster.cli.run("ls", "/lock").split()), 2)
    link.round_trip = ROUND_TRIP
    link.pinned = None
    with frozen(cluster.processes[followers[0]]):
        holder("unlock", "/lock")
        waiter.wait_for("/lock")
