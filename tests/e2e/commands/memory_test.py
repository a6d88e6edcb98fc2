"""A member warns of its memory well before it rejects writes, and says truly how much is left."""

import itertools

import grpc
import pytest

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually

VALUE = b"x" * (64 << 10)


def test_a_growing_tree_raises_the_warning_while_a_tenth_of_the_headroom_is_left():
    cluster = Cluster(1)
    cluster.commands[0][:0] = ["prlimit", f"--data={600 << 20}"]

    def headroom():
        return cluster.cli("cluster", "status")["members"][0]["resources"]["memory_headroom_bytes"]

    with cluster:
        assert not cluster.cli.findings("memory")
        initial = headroom()
        # A rejected write fails the test.
        while not cluster.cli.findings("memory"):
            cluster.cli.run("create", "--sequential", "/value-", "-", stdin="x" * 1_000_000)
        assert headroom() >= initial / 10


@pytest.mark.slow
@pytest.mark.parametrize("deleted", [slice(None), slice(None, None, 2)], ids=["all", "every-other"])
def test_the_memory_that_is_left_can_be_written_before_and_after_deletes(stack, deleted):
    cluster = Cluster(1)
    cluster.commands[0][:0] = ["prlimit", f"--data={1600 << 20}"]
    stack.enter_context(cluster)
    znodes = znodes_pb2_grpc.ZnodesStub(stack.enter_context(grpc.insecure_channel(cluster.endpoints[0])))
    numbers = itertools.count()

    def headroom():
        return cluster.cli("cluster", "status")["members"][0]["resources"]["memory_headroom_bytes"]

    def steady_headroom():
        """The allocator returns freed memory some seconds later."""
        readings = []
        eventually(lambda: readings.append(headroom()) or len(readings) > 5 and abs(readings[-1] - readings[-6]) < 1 << 20, interval=1)
        return readings[-1]

    def fill():
        """Writes until the member rejects values even at rest, and returns the paths."""
        paths = []
        while steady_headroom() > len(paths) * len(VALUE) / 20:
            with pytest.raises(grpc.RpcError, match="memory"):
                for number in numbers:
                    znodes.Create(znodes_pb2.CreateRequest(path=f"/{number}", data=VALUE), timeout=TIMEOUT)
                    paths.append(f"/{number}")
        return paths

    promised = steady_headroom()
    paths = fill()
    assert promised == pytest.approx(len(paths) * len(VALUE), rel=0.2)
    for path in paths[deleted]:
        znodes.Delete(znodes_pb2.DeleteRequest(path=path), timeout=TIMEOUT)
    promised = steady_headroom()
    assert promised == pytest.approx(len(fill()) * len(VALUE), rel=0.2)
