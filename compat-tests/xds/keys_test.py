"""Tests that keys stay with their instances while a ring changes its size, and under a split."""

import json
import os
import random
import subprocess
import threading
import time
from concurrent import futures

import grpc
from callers import CALL_TIMEOUT, METHOD, Caller, Clients, Instances, quorate
from selection import selected_tests

from quorate.v1 import registry_pb2, registry_pb2_grpc, ring_pb2, ring_pb2_grpc

ENDPOINT = f"127.0.0.1:{os.environ['QUORATE_PORT']}"
RING_CHANGES = int(os.environ.get("RING_CHANGES", "20"))
KEYS = [f"key-{number}" for number in range(200)]


def owners(service: str) -> dict[str, str]:
    """Returns the address of each key's owner."""
    with grpc.insecure_channel(ENDPOINT) as channel:
        locate = ring_pb2_grpc.RingStub(channel).Locate
        found = {key: locate(ring_pb2.LocateRequest(service=service, key=key.encode()), timeout=CALL_TIMEOUT) for key in KEYS}
    return {key: f"127.0.0.1:{response.owners[0].ports['main']}" for key, response in found.items()}


def named_backend(name: str) -> tuple[grpc.Server, int]:
    """Starts a server that responds with its name in a header, where the SDK's caller reads it."""

    def handle(_request: bytes, context: grpc.ServicerContext) -> bytes:
        context.send_initial_metadata([("instance", name)])
        return b""

    server, (service, method) = grpc.server(futures.ThreadPoolExecutor(2)), METHOD.strip("/").split("/")
    handlers = {method: grpc.unary_unary_rpc_method_handler(handle)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    return server, port


def rejoin(instances: Instances, name: str) -> None:
    """Registers an instance again, and retries while the member throttles it as one that flaps."""
    deadline = time.monotonic() + 30
    while True:
        try:
            instances.register(name)
            return
        except grpc.RpcError as error:
            if not error.details().startswith("Throttled") or time.monotonic() > deadline:
                raise
            time.sleep(1)


def test_a_join_or_leave_moves_no_other_key(registry: registry_pb2_grpc.RegistryStub, clients: Clients) -> None:
    service = "resized"
    instances = Instances(registry, service)
    for name in ("a", "b", "c", "d", "visitor"):
        visitor = instances.start(name)
    quorate(ENDPOINT, "service", "policy", service, "--balancing", "ring-hash")
    expected = owners(service)
    stable = [key for key in KEYS if expected[key] != visitor]
    moving = next(key for key in KEYS if expected[key] == visitor)
    callers = clients.of(service)
    # Node's client can be called from only one thread.
    callers.pop("node", None)
    is_over = threading.Event()

    def load(caller: Caller) -> list[bool]:
        strays = []
        while not is_over.wait(0.002):
            keys = random.sample(stable, 4)
            strays += [found != expected[key] for key, found in zip(keys, caller.responders(4, keys), strict=True)]
        return strays

    def wait_until_applied(has_joined: bool) -> None:
        deadline = time.monotonic() + 30
        for name, caller in callers.items():
            while (caller.responders(1, [moving]) == [visitor]) != has_joined:
                assert time.monotonic() < deadline, f"{name} has not applied the change"

    wait_until_applied(True)
    with futures.ThreadPoolExecutor(len(callers)) as pool:
        running = {name: pool.submit(load, caller) for name, caller in callers.items()}
        try:
            for change in range(RING_CHANGES):
                if change % 2:
                    rejoin(instances, "visitor")
                else:
                    registry.Deregister(registry_pb2.DeregisterRequest(service=service, instance_id="visitor"), timeout=CALL_TIMEOUT)
                # Two of five changes follow at once, and so overtake the one before.
                if change % 5 < 3:
                    wait_until_applied(change % 2 == 1)
        finally:
            is_over.set()
    counts = {name: (sum(thread.result()), len(thread.result())) for name, thread in running.items()}
    print(f"  stray and total calls during {RING_CHANGES} changes: {counts}")
    assert all(strays == 0 < total for strays, total in counts.values()), counts
    instances.stop()


def test_envoy_and_the_sdk_choose_the_release_by_the_key(registry: registry_pb2_grpc.RegistryStub, clients: Clients) -> None:
    service = "canary"
    servers = {f"v{number % 2}-{number}": named_backend(f"v{number % 2}-{number}") for number in range(4)}
    for name, (_, port) in servers.items():
        instance = registry_pb2.Instance(id=name, address="127.0.0.1", ports={"main": port}, version=name[:2])
        registry.Register(registry_pb2.RegisterRequest(service=service, instance=instance), timeout=CALL_TIMEOUT)
    quorate(ENDPOINT, "service", "policy", service, "--balancing", "ring-hash", "--split", "v0=60,absent=20,v1=20")
    command, keys = [os.environ["SDK_CALLER"], ENDPOINT, METHOD], " ".join([service, *KEYS])
    chosen = subprocess.run(command, input=keys, capture_output=True, text=True, check=True, timeout=60).stdout.split()
    assert 30 < sum(name.startswith("v1") for name in chosen) < 70 and set(chosen) == set(servers), chosen
    callers = clients.of(service)
    for name in clients.envoys:
        callers[name].responders(1)
        deadline = time.monotonic() + 30
        while [dict(call.initial_metadata())["instance"] for call in [callers[name].send(key) for key in KEYS]] != chosen:
            assert time.monotonic() < deadline, f"{name} and the SDK choose different instances"
    callers["grpcio"].responders(1)
    listed = json.loads(quorate(ENDPOINT, "xds", "clients", "-o", "json"))["clients"]
    assert "grpcio" in {client["node"] for client in listed if "alternates" in str(client["warnings"])}, listed


def main() -> None:
    registry, clients = registry_pb2_grpc.RegistryStub(grpc.insecure_channel(ENDPOINT)), Clients(ENDPOINT)
    try:
        for name, test in selected_tests(globals()):
            test(registry, clients)
            print(f"passed: {name}", flush=True)
    finally:
        clients.stop()


main()
