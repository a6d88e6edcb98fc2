"""`import zookeeper` and `export zookeeper`, through the frontend of another cluster or a stand-in for Keeper."""

import re
import time
from contextlib import ExitStack

from quorate.v1 import bulk_pb2, bulk_pb2_grpc, cluster_pb2, cluster_pb2_grpc
from support.cluster import Cluster

from . import keeper
from .conftest import Connect, open_channel
from .subtree_restore_test import FOREIGN_ACL


def test_a_tree_moves_from_one_cluster_to_another_and_back(member: Cluster, other: Cluster, connect: Connect) -> None:
    def sessions() -> list[str]:
        return re.findall(r"zk_global_sessions\s+\d+", source.command(b"mntr"))

    source, (frontend,) = connect(member), member.addresses("zookeeper")
    inwards, outwards = ("import", "zookeeper", "--from", frontend), ("export", "zookeeper", "--to", frontend)
    for index in range(200):
        source.create(f"/moved/{index}", f"number {index}".encode(), makepath=True)
    source.create("/zookeeper/mine")
    (before,) = sessions()
    planned_import = other.cli.expect(0, *inwards, "--dry-run")
    assert sessions() == [before], "the import closes its session"
    for planned in planned_import, member.cli.expect(0, *outwards, "--dry-run"):
        assert "/zookeeper/mine" in planned and "/zookeeper/config" not in planned

    imported = other.cli.run("-o", "json", *inwards, "--path=/moved")
    assert '"created":201' in imported and '"equal":true' in imported
    assert other.cli.run("get", "/moved/7") == "number 7"
    source.delete("/moved/7")
    exported = other.cli.run("-o", "json", *outwards, "--path=/moved")
    assert '"created":1,' in exported and '"equal":true' in exported
    assert source.get("/moved/7")[0] == b"number 7"


def test_an_import_keeps_stats_counters_acls_and_quotas(member: Cluster, other: Cluster, connect: Connect) -> None:
    def import_all() -> str:
        return other.cli.expect(0, "-o", "json", "import", "zookeeper", "--from", *member.addresses("zookeeper"))

    old = connect(member)
    old.ensure_path("/app/closed/child")
    member.cli("acl", "set", "/app/closed", *FOREIGN_ACL)
    items = [old.create("/app/queue/item-", sequence=True, makepath=True) for _ in range(5)]
    old.set("/app", b"value")
    old.delete(items[4])
    old.create("/leader", ephemeral=True)
    member.cli("quota", "set", "/app", "--nodes=9")

    first = import_all()
    assert '"equal":true' in first and "/leader" in first
    new = connect(other)
    for path in "/app", "/app/closed", "/app/closed/child", "/app/queue", items[3]:
        assert new.get_acls(path) == old.get_acls(path)

    # A node that the source has created again gets its new, lower version.
    old.set(items[0], b"x")
    import_all()
    old.delete(items[0])
    old.create(items[0], b"y")
    import_all()
    assert new.get_acls(items[0]) == old.get_acls(items[0])

    path, stat = new.create("/app/queue/item-", sequence=True, include_data=True)
    assert path == "/app/queue/item-0000000006" and stat.czxid > old.last_zxid
    assert "quota_exceeded" in other.cli.attempt("-o", "json", "create", "/app/tenth").stderr
    # The same data under a higher version is not equal.
    new.set("/app", b"value")
    again = import_all()
    assert '"equal":false' in again and '"raised":1' in again


def test_checkpoints_are_rarer_while_the_whole_tree_is_imported(stack: ExitStack) -> None:
    cluster = stack.enter_context(Cluster(1, "--checkpoint-log-mb=1", "--checkpoint-seconds=3600"))
    # This waits until the cluster has set its version, which bulk writes need.
    cluster.cli.run("migrate", "status")
    channel = open_channel(cluster, stack)
    bulk, status = bulk_pb2_grpc.BulkStub(channel), cluster_pb2_grpc.ClusterStub(channel).Status
    (node,) = bulk.Read(bulk_pb2.BulkReadRequest(path="/", limit=1)).nodes
    node.path, node.data = "/large", bytes(128 << 10)
    written = 0
    while status(cluster_pb2.StatusRequest()).checkpoint_index == 0:
        assert written < 64 << 20, "the member writes no checkpoint"
        bulk.Write(bulk_pb2.BulkWriteRequest(operations=[{"begin_import": "/"}, {"replace": node}]))
        written += len(node.data)
        # Write slowly, so that an early checkpoint would be complete well before the expected size.
        time.sleep(0.1)
    assert written >= 4 << 20


def test_a_tree_is_served_only_when_it_is_complete(member: Cluster, stack: ExitStack) -> None:
    target = stack.enter_context(Cluster(1, "--znode-bytes=1024"))
    import_all = ("import", "zookeeper", "--from", *member.addresses("zookeeper"))
    for path in "/a/large", "/z":
        member.cli("create", "--parents", path, "x" * 2000)
    rejected = target.cli.attempt(*import_all)
    assert rejected.returncode != 0 and "/a/large: the data size" in rejected.stderr and "/z: " in rejected.stderr
    target.cli.expect(3, "get", "/a")

    # An interrupted import leaves this mark.
    bulk = bulk_pb2_grpc.BulkStub(open_channel(target, stack))
    bulk.Write(bulk_pb2.BulkWriteRequest(operations=[{"begin_import": "/"}]))
    assert "the import of / is not complete" in target.cli.attempt("--timeout=1s", "get", "/a").stderr
    for path in "/a/large", "/z":
        member.cli("delete", path)
    target.cli.run(*import_all)
    target.cli("get", "/a")
    # Sessions open again, too.
    target.cli.run("lock", "/a", "--", "true")


def test_an_import_from_keeper_repeats_no_sequence_number(member: Cluster) -> None:
    def import_from(paths: list[str], cversion: int, chroot: str = "", top: str = "/") -> tuple[str, ...]:
        return "-o", "json", "import", "zookeeper", "--from", keeper.start(paths, cversion) + chroot, "--path", top

    cli = member.cli
    for paths, cversion, chroot, top, prefix in (
        (keeper.RECENT, 1000, "", "/", "/tables/blocks/"),
        (keeper.RECENT, 2000, "", "/tables", "/tables/blocks/"),
        (keeper.RECENT, 3000, "/tables", "/", "/blocks/"),
        (keeper.OLD, 4000, "", "/", "/tables/blocks/"),
    ):
        assert '"equal":false' in cli.run(*import_from(paths, cversion, chroot, top))
        assert cli("create", "--sequential", prefix)["path"] == f"{prefix}{cversion:010}"
    assert "sequence counter is unknown" in cli.attempt(*import_from(keeper.RECENT, -5)).stderr
    cli.expect(2, *import_from(keeper.RECENT, 1, top="/keeper/feature_flags"))

    # Once there is an admin, other callers import without bulk writes.
    member.superuser("delete", "-r", "/tables")
    member.superuser("role", "grant", "admin", "digest:root:secret")
    cli.run(*import_from(keeper.RECENT, 1), "--force")
    cli.expect(3, "get", "/keeper")
