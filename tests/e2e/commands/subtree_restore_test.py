"""`backup restore --subtree` on a running cluster, with and without the right to bulk writes."""

from contextlib import ExitStack
from pathlib import Path

from quorate.v1 import bulk_pb2, bulk_pb2_grpc
from support.cluster import Cluster
from support.command_line import Quorate

from .backup_test import JOB
from .conftest import Connect, open_channel

# Everyone may read, and only an identity that no test has may write.
FOREIGN_ACL = ("sasl:kafka:cdrwa", "world:anyone:r")
ANN = "digest:ann:secret"


def test_a_restore_is_exact_and_never_lowers_a_counter(member: Cluster, stack: ExitStack, work: Path) -> None:
    def enqueue() -> str:
        return cli("create", "--sequential", "/app/queue/job-")["path"]

    cli, restore = member.cli, ("backup", "restore", "--from", work, "--subtree")
    bulk, whole_app = bulk_pb2_grpc.BulkStub(open_channel(member, stack)), bulk_pb2.BulkReadRequest(path="/app")
    cli("create", "/app", "first")
    cli("create", "/app/queue", "--container")
    cli("create", "/app/lease", "--ttl=1h", *(f"--acl={entry}" for entry in FOREIGN_ACL))
    jobs = [enqueue() for _ in range(3)]
    cli("delete", jobs[0])
    cli("create", "/zookeeper/mine")
    cli("create", "/limited")
    cli("quota", "set", "/limited", "--nodes=1")
    before = bulk.Read(whole_app)
    cli.run(*JOB, work)

    cli("delete", "-r", "/app")
    planned = cli.expect(0, "-o", "json", *restore, "/app", "--delete", "--dry-run")
    assert '"created":5' in planned
    cli.expect(3, "get", "/app")
    assert "another cluster" not in cli.expect(0, *restore, "/app", "--delete")
    assert bulk.Read(whole_app) == before

    # Changes after the backup are undone under new versions, whether or not the nodes still exist.
    for version, number, is_deleted in (1, 3, False), (3, 4, True):
        assert cli("set", "/app", "second")["stat"]["version"] == version
        job = enqueue()
        assert job == f"/app/queue/job-{number:010}"
        if is_deleted:
            cli("delete", "-r", "/app")
        cli.run(*restore, "/app", "--delete")
        assert (cli.run("get", "/app"), cli("stat", "/app")["stat"]["version"]) == ("first", version + 1)
        cli.expect(3, "get", job)
    assert enqueue() == "/app/queue/job-0000000005"

    # A restore of the root names what it leaves out of /zookeeper, and how to get the quotas back.
    cli("quota", "delete", "/limited")
    root = cli.expect(0, "-o", "json", *restore, "/", "--dry-run")
    for warning in "/zookeeper/mine", "--subtree /zookeeper/quota":
        assert warning in root and warning not in planned
    cli.run(*restore, "/zookeeper/quota")
    assert "quota_exceeded" in cli.attempt("-o", "json", "create", "/limited/child").stderr


def test_an_unprivileged_restore_checks_permissions_first_and_says_what_it_loses(member: Cluster, work: Path) -> None:
    cli, admin, restore = member.cli, member.superuser, ("backup", "restore", "--from", work, "--subtree")
    for path in "/acl/closed/child", "/open/job-0000000007", "/role/a", "/role/b":
        cli("create", "--parents", path)
    cli("acl", "set", "/acl/closed", *FOREIGN_ACL)
    cli.run(*JOB, work)
    admin("delete", "-r", "/acl")
    admin("delete", "-r", "/open")
    admin("set", "/role/a", "changed")
    admin("set", "/role/b", "changed")
    admin("role", "grant", "admin", "digest:root:secret")
    admin("role", "grant", "viewer", "world:anyone")
    admin("role", "allow", "viewer", "r", "/role/b")

    assert "/acl/closed/child: " in cli.denial(*restore, "/acl")
    assert "/role/b: " in cli.denial(*restore, "/role")
    cli.expect(3, "get", "/acl")
    assert cli.run("get", "/role/a") == "changed"
    assert "sequence counters" in cli.expect(4, *restore, "/open")
    assert "role admin" in cli.expect(0, *restore, "/open", "--force")
    cli("get", "/open/job-0000000007")


def test_a_copy_needs_a_confirmation_only_for_a_queue_with_a_gap(member: Cluster) -> None:
    cli = member.cli
    member.superuser("role", "grant", "admin", "digest:root:secret")
    first, _ = (cli("create", "--parents", "--sequential", "/queue/job-")["path"] for _ in range(2))
    cli("create", "/queue/report-1800000000")
    cli.run("cp", "/queue", "/whole")
    cli("delete", first)
    cli("delete", "/queue/report-1800000000")
    assert "/gap" in cli.expect(4, "cp", "/queue", "/gap")
    member.superuser.run("cp", "/queue", "/gap")


def test_an_entry_without_an_acl_is_not_opened_below_an_unreadable_node(member: Cluster, work: Path) -> None:
    member.superuser("role", "grant", "admin", "digest:root:secret")
    member.cli("create", "/inbox", "--acl=world:anyone:c")
    (work / "file").write_text('{"nodes": [{"path": "", "value": "secret"}]}')
    assert "`acl`" in member.cli.denial("import", "file", work / "file", "--path=/inbox/new")
    member.cli.run("import", "file", work / "file", "--path=/open")


def test_no_copy_widens_an_acl_without_a_confirmation(member: Cluster, other: Cluster, work: Path) -> None:
    admin = member.superuser
    for cluster in member, other:
        cluster.cli("create", "/app")
    admin.run(*JOB, work)
    for caller, copy in (
        (admin, ("backup", "restore", "--from", work, "--subtree=/app")),
        (admin, ("import", "zookeeper", "--from", *other.addresses("zookeeper"), "--path=/app")),
        (other.cli, ("export", "zookeeper", "--to", *member.addresses("zookeeper"), "--path=/app", "--zookeeper-auth", ANN)),
    ):
        Quorate(member.endpoints, ANN)("acl", "set", "/app", "auth::cdrwa")
        assert "grants permissions" in caller.expect(0, *copy, "--dry-run")
        caller.expect(4, *copy)
        member.cli.denial("get", "/app")
        caller.run(*copy, "--force")
        member.cli("get", "/app")


def test_restoring_the_root_leaves_revoked_access_revoked(member: Cluster, work: Path) -> None:
    admin, restore = member.superuser, ("backup", "restore", "--from", work, "--subtree")
    admin("role", "grant", "operator", "x509:CN=revoked")
    admin("create", "/app", "before")
    admin.run(*JOB, work)
    admin("role", "revoke", "operator", "x509:CN=revoked")
    admin("role", "grant", "reader", "x509:CN=granted")
    admin("set", "/app", "after")
    assert "left as they are" in admin.expect(0, *restore, "/", "--delete")
    assert admin.run("get", "/app") == "before"
    roles = admin.run("role", "list")
    assert "CN=granted" in roles and "CN=revoked" not in roles
    admin.run(*restore, "/quorate/roles")
    assert "CN=revoked" in admin.run("role", "list")


def test_a_restore_into_another_cluster_names_both(member: Cluster, other: Cluster, work: Path) -> None:
    member.cli("create", "/app")
    member.cli.run(*JOB, work)
    origin, target = (cluster.cli("cluster", "status")["cluster_id"] for cluster in (member, other))
    for options in ["--dry-run"], ["--force"]:
        printed = other.cli.expect(0, "backup", "restore", "--from", work, "--subtree=/app", *options)
        assert f"is of {origin}, but the endpoints belong to {target}" in printed
    other.cli("get", "/app")


def test_a_copy_fails_if_it_would_skip_its_own_path(member: Cluster, connect: Connect, work: Path) -> None:
    (frontend,) = member.addresses("zookeeper")
    connect(member).create("/held", ephemeral=True)
    member.cli("create", "/zookeeper/mine")
    member.cli.run(*JOB, work)
    for copy in (
        ("backup", "restore", "--from", work, "--subtree"),
        ("import", "zookeeper", "--from", frontend, "--path"),
        ("export", "zookeeper", "--to", frontend, "--path"),
    ):
        for path, code in ("/held", 2), ("/zookeeper", 2), ("/zookeeper/mine", 2), ("/mistyped", 3):
            result = member.cli.attempt("-o", "json", *copy, path)
            assert (result.returncode, result.stdout) == (code, ""), result


def test_a_team_copies_its_subtree_without_reading_the_ancestors(member: Cluster, other: Cluster, work: Path) -> None:
    home, away = Quorate(member.endpoints, ANN), Quorate(other.endpoints, ANN)
    (frontend,), (remote,) = member.addresses("zookeeper"), other.addresses("zookeeper")
    subtree, settings = ("--path=/apps/shop", "--zookeeper-auth", ANN), "/apps/shop/settings"
    member.superuser("policy", "set", "--default-access=deny")
    member.superuser("team", "create", "shop", ANN)
    member.superuser("create", settings, "one")
    member.superuser.run(*JOB, work)
    home.denial("get", "/apps")

    other.cli("create", "/apps")
    assert "roles protect" in home.expect(4, "export", "zookeeper", "--to", remote, *subtree)
    for caller, outwards in (
        (home, ("export", "zookeeper", "--to", remote, *subtree, "--force")),
        (away, ("import", "zookeeper", "--from", frontend, *subtree, "--force")),
    ):
        other.cli("delete", "-r", "/apps")
        assert "created empty" in caller.expect(0, *outwards)
        assert away.run("get", settings) == "one"
    for caller, inwards in (
        (home, ("backup", "restore", "--from", work, "--subtree=/apps/shop")),
        (home, ("import", "zookeeper", "--from", remote, *subtree, "--force")),
        (away, ("export", "zookeeper", "--to", frontend, *subtree)),
    ):
        for damage in ("set", settings, "two"), ("delete", "-r", "/apps/shop"):
            member.superuser(*damage)
            caller.run(*inwards)
            assert home.run("get", settings) == "one", (damage, inwards)

    script = """
        create -p /apps/shop/a/b
        create -pe /apps/shop/c/d
        tree /apps/shop
        ls -R /apps/shop
        lock /apps/shop/lock -- true
        delete -r /apps/shop/a
    """
    home.run("shell", stdin=script)
