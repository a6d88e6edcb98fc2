"""Changes a subtree without the libraries, and compares their caches with it."""

import itertools
import json
import random
import threading
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import grpc

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster
from support.polling import eventually

from .driver import Driver

ROOT = "/cached"
NUMBERS = itertools.count()


def start(cluster: Cluster, drivers: list[Driver], root: str = ROOT) -> None:
    cluster.superuser.run("create", "--parents", f"{root}/first/child", "initial")
    for driver in drivers:
        driver("cache", root)


def assert_current(cluster: Cluster, drivers: list[Driver], root: str = ROOT) -> None:
    """Waits until each cache equals the tree and says so, without a further change that would prompt it."""
    # The admin socket has access under any policy, but belongs to a member that a fault may have stopped.
    cli = cluster.superuser if len(cluster.processes) == 1 else cluster.cli

    def differences() -> dict[Driver, set[str]]:
        expected = {"current"}
        for node in json.loads(cli.run("export", "file", "-", f"--path={root}"))["nodes"]:
            checksum = zlib.crc32((node["value"] or "").encode())
            expected.add(f"{root}{node['path']}:{node['stat']['version']}:{checksum}")
        return {driver: wrong for driver in drivers if (wrong := expected ^ set(driver("cached", root).split()))}

    eventually(differences, {}, interval=0.5)


def assert_stale(drivers: list[Driver], root: str = ROOT) -> None:
    eventually(lambda: [driver for driver in drivers if not driver("cached", root).startswith("stale")], [])


def change(stub: znodes_pb2_grpc.ZnodesStub) -> None:
    """Creates, sets and deletes nodes. Later changes use other nodes, so they cannot repair a missed event."""
    number = next(NUMBERS)
    # The change log omits values of more than 1 KiB.
    data = str(number).encode() * random.choice([0, 1, 2000])
    for path in (f"{ROOT}/{number}", f"{ROOT}/{number}/child"):
        stub.Create(znodes_pb2.CreateRequest(path=path, data=data), timeout=0.5)
    stub.Set(znodes_pb2.SetRequest(path=f"{ROOT}/{number - 3}", data=data), timeout=0.5)
    stub.Delete(znodes_pb2.DeleteRequest(path=f"{ROOT}/{number - 6}/child"), timeout=0.5)


@contextmanager
def changing(cluster: Cluster, drivers: list[Driver]) -> Iterator[None]:
    """Changes the subtree through any member that responds during the block, and then checks the caches."""
    stop = threading.Event()

    def keep_changing(stubs: list[znodes_pb2_grpc.ZnodesStub]) -> None:
        while not stop.wait(0.1):
            with suppress(grpc.RpcError):
                change(random.choice(stubs))

    with ExitStack() as stack:
        channels = [stack.enter_context(grpc.insecure_channel(endpoint)) for endpoint in cluster.endpoints]
        stubs = list(map(znodes_pb2_grpc.ZnodesStub, channels))
        changer = stack.enter_context(ThreadPoolExecutor()).submit(keep_changing, stubs)
        stack.callback(stop.set)
        yield
    changer.result()
    assert len(cluster.cli.run("ls", ROOT).split()) > 1, "nothing has changed"
    assert_current(cluster, drivers)
