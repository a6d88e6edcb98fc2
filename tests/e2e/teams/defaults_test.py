"""What a cluster keeps closed although nobody has configured that."""

import json
import os
import signal
import stat
import subprocess
from contextlib import ExitStack
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from support.cluster import Cluster
from support.command_line import QUORATE, Quorate, attempt, expect
from support.polling import eventually

USAGE, CONFLICT = 2, 4
SECRET = "hunter2-hunter2"
OWNER = f"--auth=digest:owner:{SECRET}"


class Unconfigured(Cluster):
    is_open = False


@pytest.fixture
def member(stack: ExitStack) -> Cluster:
    return stack.enter_context(Unconfigured(1, frontends=["consul"]))


def create_team(member: Cluster, name: str) -> tuple[Quorate, str]:
    token = member.superuser.run("token", "create", name).strip()
    member.superuser.run("team", "create", name, f"token:{name}")
    return Quorate(member.endpoints, f"token:{token}"), token


def register(member: Cluster, token: str, check: dict[str, object]) -> int:
    """Registers pay/ledger through Consul's API, and returns the status."""
    service = {"Name": "ledger", "Port": member.ports["http"][0], "Check": {"Interval": "10s", **check}}
    url = f"http://{member.addresses('consul')[0]}/v1/agent/service/register?ns=pay"
    try:
        with urlopen(Request(url, json.dumps(service).encode(), {"X-Consul-Token": token}, method="PUT")) as response:
            return int(response.status)
    except HTTPError as error:
        return error.code


def test_a_stranger_gets_the_status_and_no_other_administration(member: Cluster, work: Path) -> None:
    assert member.endpoints[0] in member.cli.run("cluster", "status")
    save = ["snapshot", "save", work / "snapshot"]
    assert "admin.sock role grant operator" in member.cli.denial(*save)
    for command in "cluster check", "xds clients", "quota set /a --nodes=1", "role grant admin ip:127.0.0.1":
        assert "admin.sock" in member.cli.denial(*command.split())
    member.superuser.run("role", "grant", "operator", "ip:127.0.0.1")
    member.cli.run(*save)


def test_a_peer_port_on_a_network_needs_a_choice(work: Path) -> None:
    check = [os.environ["QUORATED"], "check", "--member-id=1", f"--data-dir={work}"]
    on_network = ["--peer-listen=192.0.2.1:7401", "--client-listen=192.0.2.1:7400"]
    rejected = attempt(*check, *on_network)
    assert rejected.returncode != 0
    assert "quorate tls create-ca" in rejected.stdout + rejected.stderr
    expect(0, *check, *on_network, "--peer-tls=off")
    expect(0, *check)


def test_only_the_members_user_can_read_its_files(member: Cluster) -> None:
    data = member.directory / "1"

    def exposed() -> list[Path]:
        return [path for path in [data, *data.rglob("*")] if stat.S_IMODE(path.stat().st_mode) & 0o077]

    member.cli.run("create", "/secret", SECRET)
    member.kill(0, signal.SIGTERM)
    assert exposed() == []
    for path in [data, *data.rglob("*")]:
        path.chmod(0o755 if path.is_dir() else 0o644)
    member.restart(0)
    assert member.cli.run("get", "/secret") == SECRET
    member.kill(0, signal.SIGTERM)
    assert exposed() == []


def test_a_new_user_does_not_inherit_the_roles_of_a_removed_one(member: Cluster) -> None:
    admin = member.superuser
    for name in "ann", "bob":
        admin.run("user", "add", name, stdin=SECRET)
        admin.run("role", "grant", "operator", f"user:{name}")
    admin.run("user", "remove", "bob")
    admin.run("user", "add", "bob", stdin=SECRET)
    Quorate(member.endpoints, f"user:bob:{SECRET}").denial("session", "list")
    Quorate(member.endpoints, f"user:ann:{SECRET}").run("session", "list")


def test_adding_a_member_to_a_team_changes_no_rule(member: Cluster) -> None:
    pay, _ = create_team(member, "pay")
    member.superuser.run("role", "allow", "pay", "r", "/apps/pay")
    member.superuser.run("policy", "set", "--default-access=deny")
    member.superuser.run("role", "disallow", "pay", "/quorate/demand/pay")
    member.superuser.run("team", "create", "pay", "x509:CN=bob")
    pay.denial("create", "/apps/pay/a")
    pay.denial("create", "/quorate/demand/pay/a")


def test_a_place_that_is_only_in_the_budget_gets_its_rule(member: Cluster) -> None:
    pay, _ = create_team(member, "pay")
    member.superuser.run("team", "set", "pay", "--add-path=/data")
    member.superuser.run("team", "create", "pay", "--path=/data")
    pay.run("create", "/data/key", SECRET)
    member.cli.denial("get", "/data/key")


def test_du_fails_for_hidden_children_and_not_for_deleted_ones(member: Cluster) -> None:
    (pay, _), _ = create_team(member, "pay"), create_team(member, "shop")
    member.superuser.run("policy", "set", "--default-access=deny")
    assert "/apps" in pay.denial("du", "/")
    with subprocess.Popen([*pay.command, "shell"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as writer:
        writer.stdin.write(b"create /apps/pay/a\ndelete /apps/pay/a\n" * 1000)
        writer.stdin.close()
        while writer.poll() is None:
            pay.run("du", "/apps/pay")


def test_only_a_confirmation_opens_a_teams_data(member: Cluster) -> None:
    pay, _ = create_team(member, "pay")
    pay.run("create", "/apps/pay/key", SECRET)
    withdraw, copy = ["role", "disallow", "pay", "/apps/pay"], ["cp", "/apps/pay", "/copy"]
    member.superuser.expect(CONFLICT, *withdraw)
    pay.expect(CONFLICT, *copy)
    member.cli.denial("get", "/apps/pay/key")
    pay.run("cp", "/apps/pay/key", "/apps/pay/second")
    pay.run(*copy, "--force")
    member.superuser.run(*withdraw, "--force")
    assert [member.cli.run("get", f"{path}/key") for path in ("/copy", "/apps/pay")] == [SECRET] * 2


def test_a_deleted_teams_data_stays_closed(member: Cluster) -> None:
    pay, _ = create_team(member, "pay")
    pay.run("create", "/apps/pay/key", SECRET)
    member.superuser.run("team", "delete", "pay")
    for caller in pay, member.cli:
        caller.denial("get", "/apps/pay/key")
    assert member.superuser("team", "list")["budgets"] == []
    member.superuser.run("role", "grant", "admin", "ip:127.0.0.1")
    assert member.cli.run("get", "/apps/pay/key") == SECRET


def test_a_revision_is_as_private_as_its_value(member: Cluster) -> None:
    member.cli.run(OWNER, "config", "put", "db", "placeholder")
    member.cli.run(OWNER, "acl", "set", "/quorate/config/db", "auth::cdrwa")
    member.cli.run(OWNER, "config", "put", "db", SECRET)
    read = ["config", "get", "db", "--revision=2", "--raw"]
    member.cli.denial(*read)
    revision = "/quorate/config/db/0000000002"
    for command in ["get", revision], ["set", revision, "forged"], ["acl", "set", revision, "ip:127.0.0.1:r"]:
        member.cli.denial(*command)
    assert SECRET not in member.cli.attempt("history", "/quorate/config", "--recursive").stdout
    assert member.cli.run(OWNER, *read) == SECRET


def test_a_new_right_does_not_reveal_earlier_values(member: Cluster) -> None:
    (pay, _), (shop, _) = create_team(member, "pay"), create_team(member, "shop")
    pay.run("create", "/apps/pay/key", SECRET)
    pay.run("set", "/apps/pay/key", "replaced")
    member.superuser.run("role", "allow", "shop", "r", "/apps/pay")
    pay.run("set", "/apps/pay/key", "shared")
    pay.run("set", "/apps/pay/key", "current")
    assert SECRET in pay.run("history", "/apps/pay/key")
    assert "shared" in shop.run("history", "/apps/pay/key")
    assert SECRET not in shop.run("history", "/apps/pay/key")
    member.restart(0)
    assert SECRET not in shop.run("history", "/apps/pay/key")


def test_changes_of_other_roles_do_not_hide_an_open_nodes_history(member: Cluster) -> None:
    member.cli.run("create", "/open", "first")
    member.cli.run("set", "/open", "second")
    for host in range(20):
        member.superuser.run("role", "grant", "reader", f"ip:10.1.1.{host}")
    assert "first" in member.cli.run("history", "/open")


def test_callers_cannot_read_a_checks_headers(member: Cluster) -> None:
    (pay, token), (shop, _) = create_team(member, "pay"), create_team(member, "shop")
    member.superuser.run("role", "allow", "shop", "r", "service:pay/ledger")
    check = {"HTTP": f"http://{member.addresses('http')[0]}/readyz", "Header": {"Authorization": [SECRET]}}
    assert register(member, token, check) == 200
    node = pay.run("find", "/quorate/registry/pay/ledger/instances").split()[-1]
    assert SECRET in pay.run("get", node)
    for command in ["get", node], ["history", node], ["--output=json", "service", "show", "pay/ledger"]:
        assert SECRET not in shop.run(*command)
    # An import of the caller's copy would destroy the header.
    export = ["export", "file", "-", "--path=/quorate/registry/pay/ledger"]
    assert node in shop.denial(*export)
    pay.run(*export)


def test_an_admin_sees_the_health_of_a_teams_checks_but_not_their_definitions(member: Cluster) -> None:
    _, token = create_team(member, "pay")
    check = {"HTTP": f"http://{member.addresses('http')[0]}/readyz?{SECRET}"}
    assert register(member, token, check) == 200
    member.cli.denial("service", "checks", "pay/ledger")
    member.superuser.run("role", "grant", "admin", "ip:127.0.0.1")
    eventually(lambda: [row["status"] for row in member.cli("service", "checks", "pay/ledger")["checks"]] == ["passing"])
    assert SECRET not in member.cli.run("--output=json", "service", "show", "pay/ledger")


def test_a_check_changes_nothing_on_another_host(member: Cluster) -> None:
    _, token = create_team(member, "pay")
    assert register(member, token, {"HTTP": f"http://other.localhost:{member.ports['http'][0]}/", "Method": "DELETE"}) == 400
    assert register(member, token, {"HTTP": f"http://{member.addresses('http')[0]}/readyz", "Method": "POST"}) == 200


def test_an_export_of_all_keys_is_complete_or_fails(member: Cluster) -> None:
    member.cli.run("create", "--parents", "/quorate/kv/open", "1")
    member.cli.run(OWNER, "create", "/quorate/kv/private", SECRET, "--acl=auth::cdrwa")
    pytest.raises(HTTPError, urlopen, f"http://{member.addresses('consul')[0]}/v1/kv/?recurse").match("403")


def test_no_secret_appears_in_a_process_list_or_an_error(member: Cluster, work: Path) -> None:
    with subprocess.Popen([*member.cli.command, OWNER, "watch", "/"], stdout=subprocess.DEVNULL) as watch:
        try:
            arguments = Path(f"/proc/{watch.pid}/cmdline")
            eventually(lambda: "watch" in (text := arguments.read_text()) and SECRET not in text)
        finally:
            watch.kill()
    assert SECRET not in expect(USAGE, QUORATE, "user", "add", "ann", SECRET)
    settings = work / "quorate.toml"
    settings.write_text(f'member_id = "{SECRET}"\n')
    rejected = attempt(os.environ["QUORATED"], "check", "--config", settings)
    assert rejected.returncode != 0
    assert SECRET not in rejected.stdout + rejected.stderr
