"""Ordinary mistakes that the test of the command tree cannot derive from the help, each with its intended form."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.command_line import QUORATE, attempt

pytestmark = pytest.mark.cluster(1, "--admin-access=anyone")
USAGE, NOT_FOUND, CONFLICT, DENIED = 2, 3, 4, 6
ANN = "--auth=digest:ann:secret"


def test_a_policy_that_cuts_callers_off_needs_a_confirmation(cluster: Cluster) -> None:
    cli, policy = cluster.cli, ["service", "policy", "shop"]
    for release in "v1", "v2":
        cli.run("service", "register", "shop", release, "--port=http=80", f"--release={release}", "--persistent")
    cli.run(*policy, "--split=v1=98,v2=1,v3=1")
    cli.run(*policy, "--route=header=tester,to=v3")
    for change in "--split=v3=1", "--port=admin", "--identity=spiffe://example.org/shop":
        before = cli(*policy)
        assert "--force" in cli.expect(CONFLICT, *policy, change)
        assert cli(*policy) == before
        cli.run(*policy, change, "--force")
        assert cli(*policy) != before
        cli.run(*policy, "--remove", "--force")


def test_a_first_rule_for_a_role_without_holders_needs_a_confirmation(member: Cluster) -> None:
    member.superuser.expect(CONFLICT, "role", "allow", "pay", "r", "/pay")
    member.superuser.run("role", "allow", "pay", "r", "/pay", "--force")
    # The path is closed already.
    member.superuser.run("role", "allow", "audit", "r", "/pay/books")
    assert "role disallow" in member.superuser.expect(USAGE, "delete", "/quorate/roles/pay")
    member.superuser.run("create", "/empty")
    assert "define access" in member.superuser.expect(CONFLICT, "cp", "/empty", "/quorate/roles", "--delete")


def test_a_grant_to_an_empty_password_can_be_revoked(member: Cluster) -> None:
    identity = member.cli("--auth=digest:ops:", "auth")["identities"]
    [digest] = [f"digest:{each['id']}" for each in identity if each["scheme"] == "digest"]
    member.superuser.run("role", "grant", "reader", digest)
    member.superuser.run("role", "revoke", "reader", "digest:ops:")


def test_a_copy_that_opens_a_node_or_exceeds_a_quota_needs_a_confirmation(cluster: Cluster) -> None:
    cli = cluster.cli
    cli.run("put", "/open/a", "1")
    cli.run(ANN, "create", "/closed", "--acl=auth::cdrwa")
    cli.run("quota", "set", "/small", "--nodes=1")
    for target in "/closed", "/small":
        assert target in cli.expect(CONFLICT, "cp", "/open", target, "--overwrite")
        assert cli.attempt(ANN, "get", f"{target}/a").returncode == NOT_FOUND
        [warning] = cli("cp", "/open", target, "--overwrite", "--force")["warnings"]
        assert target in warning["message"]
        assert cli.run("get", f"{target}/a") == "1"


def test_concurrent_changes_of_a_budget_are_all_kept(member: Cluster) -> None:
    member.superuser.run("team", "create", "pay")
    limits = {"nodes": 11, "sessions": 12, "watches": 13, "connections": 14}
    changes = [[*member.superuser.command, "team", "set", "pay", f"--{kind}={most}"] for kind, most in limits.items()]
    processes = [subprocess.Popen(change, stdout=subprocess.DEVNULL) for change in changes]
    assert [process.wait() for process in processes] == [0] * len(limits)
    stored = {row["kind"]: row["limit"] for row in member.superuser("team", "list")["budgets"]}
    assert limits.items() <= stored.items()


def test_a_configuration_value_changes_only_with_its_history(cluster: Cluster) -> None:
    cli, path = cluster.cli, "/quorate/config/limit"
    cli.run("config", "put", "limit", "1")
    cli.run("config", "put", "limit", "2")
    for write in ["set", path, "3"], ["put", "/quorate/config/new", "3"], ["set", path, ""]:
        assert "config put" in cli.expect(USAGE, *write)
    # A team's restore writes only the nodes that differ.
    cli.run("set", path, "1")


def test_an_incomplete_document_says_so(cluster: Cluster) -> None:
    cli = cluster.cli
    cli.run("put", "/jobs/open", "1")
    assert "incomplete" not in cli("tree", "/jobs")
    cli.run(ANN, "create", "/jobs/private", "--acl=auth::cdrwa")
    for command in ["tree", "/jobs"], ["ls", "-R", "/jobs"], ["ls", "--data", "/jobs"]:
        result = cli.attempt("--output=json", *command)
        document = json.loads(result.stdout)
        assert (result.returncode, document["incomplete"]) == (DENIED, True)
        assert "/jobs/private" in document["warnings"][0]["message"]
    assert cli.run("ls", "/jobs").split() == ["open", "private"]
    assert cli("ls", "/jobs", "--limit=1")["more"]
    cli.run(ANN, "create", "/jobs/private/child")
    assert "/jobs/private" in cli.denial("delete", "--recursive", "/jobs")


def test_a_watch_with_a_count_reports_its_commands_failure(cluster: Cluster) -> None:
    zxid = cluster.cli("put", "/watched", "1")["zxid"]
    watch = ["watch", "/watched", "--count=1"]
    cluster.cli.expect(0, *watch, f"--since={zxid - 1}", "--", "true")
    cluster.cli.expect(7, *watch, f"--since={zxid - 1}", "--", "sh", "-c", "exit 7")
    assert "latest transaction" in cluster.cli.expect(USAGE, *watch, f"--since={zxid + 10**6}")


def test_a_script_stops_at_a_mistake(cluster: Cluster) -> None:
    cluster.cli.run("put", "/tenants/a", "1")
    for mistake in "put /input -", "delete -r tenants/", "cd ''", "exit 1":
        result = cluster.cli.attempt("shell", stdin=f"{mistake}\ncreate /went-on\n")
        assert result.returncode == USAGE, result
    assert not {"went-on", "input"} & set(cluster.cli.run("ls", "/").split())
    assert cluster.cli.run("shell", stdin="ls tenants/\n") == "a\n"


def test_a_signal_ends_a_script_during_a_command(cluster: Cluster, stack: ExitStack) -> None:
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    shell = stack.enter_context(subprocess.Popen([*cluster.cli.command, "shell"], text=True, **pipes))
    stack.callback(shell.kill)
    shell.stdin.write("watch /never\n")
    shell.stdin.flush()
    assert "watching" in shell.stderr.readline()
    shell.terminate()
    assert shell.wait(60) == 130


def test_two_settings_that_name_different_clusters_are_an_error(
    cluster: Cluster, member: Cluster, work: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (work / "quorate").mkdir()
    named = {"prod": cluster, "staging": member}
    tables = (f'[clusters.{name}]\nendpoints = "{each.endpoints[0]}"\n' for name, each in named.items())
    (work / "quorate/config.toml").write_text("".join(tables))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(work))
    monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
    register = ["service", "register", "labelled", "a", "--port=80", "--persistent", "--cluster=staging"]
    assert attempt(QUORATE, *register).returncode == USAGE
    assert attempt(QUORATE, "--cluster=prod", *register).returncode == 0
    # A child inherits the pair that its parent was given.
    parent = [QUORATE, "--cluster=staging", f"--endpoints={cluster.endpoints[0]}", "lock", "/lock", "--"]
    assert attempt(*parent, QUORATE, "sync").returncode == 0
    for name, status in ("staging", USAGE), ("prod", 0):
        monkeypatch.setenv("QUORATE_CLUSTER", name)
        assert attempt(QUORATE, "sync").returncode == status


def test_a_renewal_replaces_no_other_file(work: Path) -> None:
    tls = [QUORATE, "tls"]
    for command in ["create-ca"], ["create-cert", "client", "ann"]:
        assert attempt(*tls, *command, "--dir", work).returncode == 0
    before = {path: path.read_bytes() for path in work.iterdir()}
    for key in "ca-key.pem", "ca.pem":
        assert attempt(*tls, "renew", work / "ann.pem", "--dir", work, "--key", work / key).returncode == USAGE
    assert {path: path.read_bytes() for path in work.iterdir()} == before


def test_an_unset_variable_in_a_chroot_or_a_script_deletes_nothing(cluster: Cluster) -> None:
    for tenant in "a", "b":
        cluster.cli.run("put", f"/rented/{tenant}/node", "1")

    def delete_within(chroot: str) -> int:
        return attempt(QUORATE, "--endpoints", cluster.endpoints[0] + chroot, "delete", "-r", "/node").returncode

    assert [delete_within(chroot) for chroot in ("/rented/", "/", "/rented/a")] == [USAGE, USAGE, 0]
    assert cluster.cli.attempt("shell", stdin="cd /rented/\ndelete -r .\n").returncode == USAGE
    assert cluster.cli.run("shell", stdin="cd /rented/b\nget node\nexit 0\nget node\n").strip() == "1"


def test_only_unreadable_data_makes_a_listing_of_the_root_fail(member: Cluster) -> None:
    member.superuser.run("role", "grant", "reader", "ip:10.0.0.1")
    commands = ["tree", "/"], ["history", "--recursive", "/"]
    for command in commands:
        member.cli.run(*command)
    member.cli.run(ANN, "create", "/private", "--acl=auth::cdrwa")
    for command in commands:
        member.cli.expect(DENIED, *command)


def test_a_loop_over_a_file_can_create_empty_nodes(cluster: Cluster, work: Path) -> None:
    (work / "list").write_text("/first\n/second\n")
    loop = f'while read -r path; do "$@" create "$path"; done <{work}/list'
    assert attempt("bash", "-ec", loop, "bash", *cluster.cli.command).returncode == 0
    assert cluster.cli.run("get", "/first") == ""
