"""Commands that read or delete a subtree in several requests."""

from contextlib import ExitStack

import grpc
import pytest

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster

from .conftest import open_channel

pytestmark = pytest.mark.cluster(1)
# The most nodes that one transaction deletes.
ATOMIC_DELETE_MAX = 100_000


def test_a_walk_of_several_pages_visits_each_node_once_and_in_order(cluster: Cluster) -> None:
    names = ["a", "a/a", "a/a/a", "a/a/b", "a/b", "a-b", "b", "b/a", "b/a/a", "b/a/a/a", "c"]
    paths = [f"/w/{name}" for name in names]
    for path in paths:
        # Large values end pages at every depth.
        cluster.cli.run("create", "--parents", path, "-", stdin="x" * (600 << 10))
    assert cluster.cli.run("find", "/w", "--value=x").splitlines() == paths
    tree = cluster.cli.run("tree", "/w", "--depth=2", "--data").splitlines()
    assert [line.partition("  xx")[0] for line in tree if "  xx" in line] == [
        "├── a",
        "│   ├── a … 2 children",
        "│   └── b",
        "├── a-b",
        "├── b",
        "│   └── a … 1 children",
        "└── c",
    ]


def test_a_scan_fails_if_it_continues_in_a_subtree_that_has_become_unreadable(cluster: Cluster, stack: ExitStack) -> None:
    cluster.cli("create", "--parents", "/t/hidden", "--acl=ip:192.0.2.1:cdrwa")
    znodes = znodes_pb2_grpc.ZnodesStub(open_channel(cluster, stack))
    with pytest.raises(grpc.RpcError) as denied:
        znodes.Scan(znodes_pb2.ScanRequest(path="/t", after="/t/hidden/child"))
    assert denied.value.code() == grpc.StatusCode.PERMISSION_DENIED
    # The previous page has reported this node as denied.
    znodes.Scan(znodes_pb2.ScanRequest(path="/t", after="/t/hidden"))


@pytest.mark.slow
def test_a_subtree_too_large_for_one_transaction_is_deleted_in_batches(cluster: Cluster) -> None:
    cluster.cli("create", "--parents", "/big/deep")
    for part in range(ATOMIC_DELETE_MAX // 10_000 + 1):
        cluster.cli.run("txn", "-", stdin="".join(f"create /big/deep/{part}-{number}\n" for number in range(10_000)))
    cluster.cli.expect(1, "delete", "-r", "--limit=1000", "/big")
    cluster.cli("delete", "-r", "/big")
    cluster.cli.expect(3, "get", "/big")
