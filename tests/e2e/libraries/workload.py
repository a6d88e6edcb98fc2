"""What the drivers do while a test injects faults, and what must be true afterwards."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager

import grpc
import xxhash

from quorate.v1 import ring_pb2, ring_pb2_grpc, znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually

from . import caches
from .driver import SHARDS, Driver

KEYS = [f"customer-{number}" for number in range(20)]


def start(cluster: Cluster, drivers: list[Driver]) -> None:
    caches.start(cluster, drivers)
    hold_and_wait(cluster, drivers)


def hold_and_wait(cluster: Cluster, drivers: list[Driver]) -> None:
    """Each driver holds a lock, an ephemeral node and shards, watches its node, and waits for the others' locks."""
    for driver in drivers:
        cluster.superuser.run("create", f"/{driver}", "0")
        driver("watch", f"/{driver}")
        driver("ephemeral", f"/alive-{driver}")
        driver("register", "orders", SHARDS)
        driver("lock", f"/locks/{driver}")
        driver.wait_for(f"/locks/{driver}")
    for driver in drivers:
        for other in drivers:
            if other is not driver:
                driver("lock", f"/locks/{other}")
    settle(cluster, drivers)


def settle(cluster: Cluster, drivers: list[Driver], service: str = "orders", others: int = 0) -> dict[int, str]:
    """Waits until the drivers and `others` further instances share all shards. Returns each shard's holder."""
    with grpc.insecure_channel(cluster.endpoints[0]) as channel:

        def settled() -> dict[int, str]:
            request = ring_pb2.GetRingRequest(service=service)
            shards = ring_pb2_grpc.RingStub(channel).GetRing(request, timeout=TIMEOUT).shards
            assert not shards.moving and not shards.unheld and len(shards.holders) == len(drivers) + others, shards
            holders = {shard: holder.instance_id for holder in shards.holders for shard in holder.shards}
            for driver in drivers:
                granted = {f"{service}/{shard}" for shard, holder in holders.items() if holder == driver.id}
                assert granted and set(driver.held(f"{service}/")) == granted, driver
            return holders

        return eventually(settled, interval=0.2, ignoring=(AssertionError, grpc.RpcError))


def sessions(cluster: Cluster) -> list[str]:
    return [session["id"] for session in cluster.cli("session", "list")["sessions"]]


def close_sessions(cluster: Cluster) -> None:
    """Ends all sessions and leases. A client may close some of them first."""
    results = [cluster.cli.attempt("session", "close", session) for session in sessions(cluster)]
    assert any(result.returncode == 0 for result in results), results


def overflow_change_log(cluster: Cluster) -> None:
    """Writes more than the 32 MiB that the change log retains."""
    cluster.cli.run("put", "/filler", "")
    filler = znodes_pb2.MultiRequest(operations=[{"set_data": {"path": "/filler", "data": bytes(1000)}}] * 500)
    with grpc.insecure_channel(cluster.endpoints[0]) as channel:
        for _ in range(80):
            znodes_pb2_grpc.ZnodesStub(channel).Multi(filler, timeout=TIMEOUT)


def holders_of_keys(holders: dict[int, str]) -> list[str]:
    return [holders[xxhash.xxh64_intdigest(key.encode()) % SHARDS] for key in KEYS]


def route(driver: Driver, command: str = "call", service: str = "orders") -> list[str]:
    return [driver(command, service, key) for key in KEYS]


@contextmanager
def working(drivers: list[Driver], work: Callable[[Driver, threading.Event], None]) -> Iterator[None]:
    """Runs `work` for each driver during the block. It must stop when the event is set."""
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        workers = pool.map(lambda driver: work(driver, stop), drivers)
        try:
            yield
        finally:
            stop.set()
        list(workers)


def writing(drivers: list[Driver]) -> AbstractContextManager[None]:
    """Writes during the block. Each write must succeed, take effect once, and be reported once by the watch."""

    def write(driver: Driver, stop: threading.Event) -> None:
        count = 0
        while not stop.wait(0.1):
            count += 1
            version = int(driver("set", f"/{driver}", count))
            assert version == count, f"write {count} of {driver} has made version {version}"
        assert count > 0
        eventually(lambda: driver.changes, [(f"/{driver}", number + 1) for number in range(count)])

    return working(drivers, write)
