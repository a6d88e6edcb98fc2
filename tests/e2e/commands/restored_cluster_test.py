"""A restore must not undo what cannot be undone, nor take one cluster's backup for another's."""

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest
from kazoo.client import KazooClient

from support.cluster import Cluster
from support.command_line import Quorate

CONFLICT = 4


@pytest.fixture
def member(stack: ExitStack) -> Cluster:
    return stack.enter_context(Cluster(1))


def back_up(member: Cluster, location: Path) -> int:
    member.cli.run("backup", "run", "--once", "--to", location)
    return int(member.cli("backup", "restore", "--from", location, "--snapshot", location.with_suffix(".zxid"))["zxid"])


def restore(member: Cluster, location: Path, *options: object) -> None:
    """Replaces the member's cluster with a restored one."""
    member.kill(0)
    data = member.directory / "1"
    shutil.rmtree(data)
    addresses = [f"--client-listen={member.endpoints[0]}", f"--peer-listen={member.peers[0]}"]
    member.cli.run("backup", "restore", "--from", location, *options, "--data-dir", data, "--", "--member-id=1", *addresses)
    member.restart(0)


@pytest.mark.parametrize("is_exact", [False, True])
def test_later_revocations_and_counters_survive(member: Cluster, work: Path, is_exact: bool) -> None:
    admin, cli = member.superuser, member.cli
    kept, leaked = (Quorate(member.endpoints, f"token:{admin.run('token', 'create', name).strip()}") for name in "ab")
    admin.run("user", "add", "ann", stdin="leaked-password")
    for holder in "x509:CN=kept", "x509:CN=revoked":
        admin.run("role", "grant", "operator", holder)
    cli.run("create", "/queue", "intact")
    point = back_up(member, work / "backup")
    admin.run("token", "revoke", "b")
    admin.run("role", "revoke", "operator", "x509:CN=revoked")
    admin.run("user", "passwd", "ann", stdin="another-password")
    version = cli("set", "/queue", "damaged")["stat"]["version"]
    numbered = cli.run("create", "--sequential", "/queue/")
    cli.run("backup", "run", "--once", "--to", work / "backup")

    restore(member, work / "backup", f"--at={point}", *["--exact"] * is_exact)
    assert kept.run("get", "/queue") == "intact"
    roles = admin.run("role", "list")
    assert "CN=kept" in roles and ("CN=revoked" in roles) == is_exact
    for revoked in leaked, Quorate(member.endpoints, "user:ann:leaked-password"):
        assert (revoked.attempt("get", "/queue").returncode == 0) == is_exact
    assert (cli.run("create", "--sequential", "/queue/") == numbered) == is_exact
    assert (cli("set", "/queue", "new")["stat"]["version"] == version) == is_exact


def test_a_lock_waits_for_its_holder_from_before_the_restore(member: Cluster, stack: ExitStack, work: Path) -> None:
    successor = stack.enter_context(Cluster(1))
    member.cli.run("put", "/quorate/sources/kubernetes", "{}")
    member.cli.run("put", "/quorate/sources/curator", '{"cluster": ["zookeeper:default:/services"]}')
    with member.cli.holding("/job", "--session-timeout=40s") as holder:
        back_up(member, work / "backup")
        member.kill(0)
        restore(successor, work / "backup")
        assert "restored" in successor.cli.expect(CONFLICT, "lock", "/job", "--wait=0s", "--", "true")
        successor.cli.expect(CONFLICT, "lock", "/job", "--wait=2s", "--", "true")
        # A syncer's writes are fenced, so it waits only if its providers do.
        successor.cli.run("lock", "/quorate/sources/kubernetes/lock", "--wait=0s", "--", "true")
        for other in "curator/lock", "kubernetes/other":
            successor.cli.expect(CONFLICT, "lock", f"/quorate/sources/{other}", "--wait=0s", "--", "true")
        with successor.cli.holding("/job", "--session-timeout=4s"):
            assert holder.poll() is not None
            successor.cli.run("lock", "/another", "--wait=0s", "--", "true")


def test_a_subtree_comes_only_from_this_cluster_or_its_ancestor(member: Cluster, stack: ExitStack, work: Path) -> None:
    other = stack.enter_context(Cluster(1))
    member.cli.run("create", "/app", "staging")
    other.cli.run("create", "/app", "production")
    back_up(member, work / "backup")
    subtree = ["backup", "restore", "--from", work / "backup", "--subtree=/app"]
    assert "another cluster" in other.cli.expect(CONFLICT, *subtree)
    assert other.cli.run("get", "/app") == "production"
    other.cli.run(*subtree, "--force")
    assert other.cli.run("get", "/app") == "staging"
    restore(member, work / "backup")
    assert "another cluster" not in member.cli.expect(0, *subtree)


def test_a_value_that_was_copied_without_its_version_can_be_changed(member: Cluster, work: Path) -> None:
    for value in "abc":
        member.cli.run("config", "put", "old", value)
    member.cli.run("export", "file", work / "tree", "--path=/quorate/config/old", "--no-counters")
    member.cli.run("import", "file", work / "tree", "--path=/quorate/config/new")
    for value in "xy":
        member.cli.run("config", "put", "new", value)
        assert member.cli.run("config", "get", "new", "--raw") == value


def test_an_entry_without_a_value_keeps_the_nodes_data(member: Cluster, work: Path) -> None:
    member.cli.run("put", "/app/a", "kept")
    member.cli.run("put", "/app/b", "emptied")
    (work / "tree").write_text('{"format": 1, "nodes": [{"path": "/a"}, {"path": "/b", "value": ""}, {"path": "/c"}]}')
    member.cli.run("import", "file", work / "tree", "--path=/app")
    assert [member.cli.run("get", f"/app/{name}") for name in "abc"] == ["kept", "", ""]


def test_a_single_run_replaces_a_truncated_snapshot(member: Cluster, work: Path) -> None:
    member.cli.run("create", "/app", "value")
    zxid = back_up(member, work / "backup")
    for _ in range(2):
        member.cli.run("backup", "run", "--once", "--to", work / "backup")
    [snapshot] = (work / "backup").glob("*.qsnap")
    snapshot.write_bytes(snapshot.read_bytes()[:-1])
    member.cli.run("backup", "run", "--once", "--to", work / "backup")
    assert member.cli("backup", "restore", "--from", work / "backup", "--snapshot", work / "again")["zxid"] >= zxid


def test_an_earlier_point_copes_with_deleted_nodes_and_reused_names(member: Cluster, work: Path) -> None:
    admin, cli = member.superuser, member.cli
    admin.run("user", "add", "ann", stdin="the-first-password")
    cli.run("create", "/queue")
    cli.run("config", "put", "db", "intact")
    point = back_up(member, work / "backup")
    numbered = cli.run("create", "--sequential", "/queue/")
    cli.run("delete", "-r", "/queue")
    cli.run("config", "put", "db", "damaged")
    admin.run("user", "remove", "ann")
    admin.run("user", "add", "ann", stdin="another-password")
    cli.run("backup", "run", "--once", "--to", work / "backup")

    restore(member, work / "backup", f"--at={point}")
    assert cli.run("create", "--sequential", "/queue/") > numbered
    assert cli.run("config", "get", "db", "--raw", f"--revision={cli('config', 'get', 'db')['revision']}") == "intact"
    for password in "the-first-password", "another-password":
        Quorate(member.endpoints, f"user:ann:{password}").denial("get", "/queue")


def test_a_zookeeper_client_stays_connected_while_its_ephemeral_node_waits(stack: ExitStack, work: Path) -> None:
    member = stack.enter_context(Cluster(1, frontends=["zookeeper"]))
    back_up(member, work / "backup")
    restore(member, work / "backup")
    client, states = KazooClient(member.addresses("zookeeper")[0], timeout=6), []
    client.add_listener(states.append)
    client.start()
    stack.callback(client.stop)
    assert client.create("/leader", ephemeral=True) == "/leader"
    assert states == ["CONNECTED"]
