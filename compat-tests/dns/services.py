"""Shared helpers of the DNS tests: a registry client for the cluster that run.sh starts, and a test runner."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from typing import TypeVar

import grpc
from selection import selected_tests

from quorate.v1 import registry_pb2, registry_pb2_grpc

PORT = int(os.environ["QUORATE_PORT"])
DNS = os.environ["DNS_PORT"]
WORK = os.environ["WORK"]
DOMAIN = "svc.quorate.internal"
CALL_TIMEOUT = 20.0
T = TypeVar("T")


class Registry:
    def __init__(self) -> None:
        self.stub = registry_pb2_grpc.RegistryStub(grpc.insecure_channel(f"127.0.0.1:{PORT}"))

    def register(self, service: str, name: str, address: str, port: int = 80, **fields: object) -> None:
        instance = registry_pb2.Instance(id=name, address=address, ports={"http": port}, **fields)
        self.stub.Register(registry_pb2.RegisterRequest(service=service, instance=instance), timeout=CALL_TIMEOUT)

    def drain(self, service: str, name: str) -> None:
        draining = registry_pb2.SetModeRequest(service=service, instance_id=name, mode=registry_pb2.MODE_DRAINING)
        self.stub.SetMode(draining, timeout=CALL_TIMEOUT)

    def deregister(self, service: str, name: str) -> None:
        self.stub.Deregister(registry_pb2.DeregisterRequest(service=service, instance_id=name), timeout=CALL_TIMEOUT)


def dig(*arguments: str, port: int | str = DNS, server: str = "127.0.0.1") -> str:
    command = ["dig", f"@{server}", "-p", str(port), "+time=2", "+tries=2", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=30).stdout


def short(*arguments: str, port: int | str = DNS, server: str = "127.0.0.1") -> list[str]:
    """Returns the data of the answers, sorted."""
    return sorted(dig("+short", *arguments, port=port, server=server).splitlines())


def write(name: str, text: str) -> str:
    path = os.path.join(WORK, name)
    with open(path, "w", encoding="utf-8") as file:
        file.write(text)
    return path


def wait_for(what: str, expected: T, poll: Callable[[], T]) -> float:
    """Polls until the result equals `expected` and returns the elapsed seconds. Fails after 20 s."""
    began = time.monotonic()
    while (found := poll()) != expected:
        assert time.monotonic() - began < 20, f"{what}: expected {expected}, got {found}"
    return time.monotonic() - began


def run(names: dict[str, object]) -> None:
    """Runs the selected `test_*(registry)` functions in `names`, then exits with status 1 if any failed."""
    registry = Registry()
    failed = 0
    for name, test in selected_tests(names):
        try:
            test(registry)
            print(f"passed: {name}", flush=True)
        except (AssertionError, OSError, grpc.RpcError, subprocess.CalledProcessError) as error:
            failed += 1
            print(f"FAILED: {name}: {error}", flush=True)
    sys.exit(1 if failed else 0)
