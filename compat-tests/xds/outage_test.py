"""Kills all members for longer than the instances' TTL. Every instance must be registered again, and Envoy must return no
error before, during or after the outage. Prints how long the registrations took after the cluster's return.
"""

import collections
import contextlib
import os
import subprocess
import threading
import time
from concurrent import futures

import grpc
from callers import CALL_TIMEOUT, envoy
from cluster import Cluster
from members import wait_until_ready
from web import Backend, get, wait_for

from quorate.v1 import registry_pb2, registry_pb2_grpc

OUTAGE = float(os.environ.get("OUTAGE", "6"))
INSTANCES = int(os.environ.get("INSTANCES", "3"))
TTL = 4


def main(stack):
    members = stack.enter_context(Cluster(3))
    endpoints = ",".join(members.endpoints)

    def connect():
        registry = registry_pb2_grpc.RegistryStub(grpc.insecure_channel(members.endpoints[0], [("grpc.max_reconnect_backoff_ms", 100)]))
        wait_until_ready(registry)
        return registry

    def registered():
        response = registry.Discover(registry_pb2.DiscoverRequest(service="steady"), timeout=CALL_TIMEOUT)
        return {instance.ports["main"]: instance.registered_zxid for instance in response.instances}

    registry = connect()
    ports = {Backend().server_port for _ in range(INSTANCES)}
    for port in ports:
        command = [os.environ["QUORATE"], "--endpoints", endpoints, "service", "register", "steady", f"i-{port}"]
        command += ["--address", "127.0.0.1", "--port", str(port), "--ttl", f"{TTL}s"]
        stack.callback(subprocess.Popen(command, stdout=subprocess.DEVNULL).kill)
    proxy = stack.enter_context(envoy(endpoints, "envoy-outage"))
    wait_for(ports, lambda: {get(proxy, "steady") for _ in range(2 * INSTANCES)})
    results, is_over = collections.Counter(), threading.Event()

    def call():
        while not is_over.wait(0.005):
            try:
                results[get(proxy, "steady")] += 1
            except OSError as error:
                results[str(error)] += 1

    caller = stack.enter_context(futures.ThreadPoolExecutor(1)).submit(call)
    stack.callback(is_over.set)
    before = registered()
    for index in range(3):
        members.kill(index)
    time.sleep(OUTAGE)
    for index in range(3):
        members.start(index)
    registry = connect()
    returned = time.monotonic()
    # The old registrations are still listed, because the new leader restarts the TTLs of their sessions.
    wait_for(ports, lambda: {port for port, zxid in registered().items() if zxid != before[port]})
    took = time.monotonic() - returned
    # Keep the load on while the old sessions expire.
    time.sleep(TTL + 1)
    assert set(registered()) == ports, registered()
    is_over.set()
    caller.result()
    assert set(results) == ports, results
    print(f"passed: {results.total()} requests around an outage of {OUTAGE:.0f} s, and none failed")
    print(f"  all {INSTANCES} instances were registered again {took:.1f} s after the cluster's return")


with contextlib.ExitStack() as resources:
    main(resources)
