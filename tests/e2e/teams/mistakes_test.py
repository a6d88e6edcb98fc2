"""Mistakes of admins and clients neither open a cluster, nor expose a secret, nor leave a change half done."""

import json
import re
import subprocess

import pytest
from kazoo.exceptions import KazooException, NoAuthError

from support.cluster import Cluster
from support.command_line import QUORATE, run
from support.polling import eventually

from .shared import Host, RefusedError, Shared

POLICY = "/quorate/roles/.access/policy"


def subtree_file(names):
    nodes = [{"path": path, "value": "", "acl": ["world:anyone:cdrwa"]} for path in ["", *(f"/{n}" for n in names)]]
    return json.dumps({"format": 1, "nodes": nodes})


@pytest.fixture
def shared(stack):
    return stack.enter_context(Shared(1, "--audit-reads=true"))


def files_with(shared, text):
    files = (path for path in shared.directory.rglob("*") if path.is_file())
    return [path.name for path in files if text.encode() in path.read_bytes()]


def test_no_delete_copy_or_import_changes_access(shared, stack):
    host = stack.enter_context(Host(shared.admin, 2))
    shared.admin.run("create", "/empty")
    before = shared.root.run("export", "file", "-", "--path=/quorate/roles", "--no-counters")
    for caller in (shared.admin, shared.root):
        for path in ("/quorate", "/quorate/roles", "/quorate/roles/.access", POLICY):
            for options in (["--dry-run"], []):
                with pytest.raises(RefusedError, match="access policy"):
                    caller.run("delete", "--recursive", path, *options)
        with pytest.raises(RefusedError, match="access policy"):
            caller.run("txn", "-", stdin="delete /empty\ndelete /quorate/roles/admin\n")
        with pytest.raises(RefusedError, match="access policy"):
            caller.run("set", POLICY, "")
        caller.run("cp", "/empty", "/quorate", "--delete")
        caller.run("import", "file", "-", "--path=/", "--delete", stdin=subtree_file(["empty"]))
    with pytest.raises(KazooException):
        host.kazoo.delete("/quorate", recursive=True)
    with pytest.raises(RefusedError, match="access policy"):
        host.http("console", "DELETE", f"/api/node?path={POLICY}&seen=0")
    assert shared.root.run("export", "file", "-", "--path=/quorate/roles", "--no-counters") == before


def test_a_dry_run_counts_and_deletes_nothing(shared):
    shared.admin.run("create", "--parents", "/a/b/c")
    assert re.search(r"\b3 nodes", shared.admin.run("delete", "--recursive", "--dry-run", "/a"))
    assert shared.admin.attempt("delete", "--dry-run", "/a").returncode == 4
    shared.admin.run("get", "/a/b/c")
    shared.team("shop")
    assert shared.admin.attempt("delete", "--recursive", "--dry-run", "/apps").returncode == 6


def test_deleting_a_quota_leaves_the_budget(shared):
    shared.team("shop", "--sessions=2")
    before = shared.admin.json("team", "list")
    shared.admin.run("quota", "delete", "/quorate/demand/shop")
    assert shared.admin.json("team", "list") == before


def test_a_team_from_before_budgets_keeps_its_places_and_sessions(shared, stack):
    shop = shared.team("shop", "--path=/retail")
    shared.admin.run("delete", "/quorate/roles/.access/teams/shop")
    stack.enter_context(Host(shop, 2)).new_session()
    shared.admin.run("team", "create", "shop")
    before = shop.usage()["shop", "nodes"]
    shop.run("create", "/retail/a")
    assert shop.usage()["shop", "nodes"] == before + 1
    assert "hidden from you" in shop.attempt("du").stderr
    assert len(shared.admin.json("session", "close", "--team=shop")["sessions"]) == 1


def test_overlapping_teams_and_quotas_that_match_nothing_are_rejected(shared):
    shared.team("shop", "--kv-prefix=service/db")
    for option in ("--path=/apps", "--path=/apps/shop", "--path=/apps/shop/a", "--kv-prefix=service"):
        with pytest.raises(RefusedError, match="belongs to team shop"):
            shared.admin.run("team", "create", "pay", "token:pay", option)
    assert "pay" not in shared.admin.run("role", "list")
    with pytest.raises(RefusedError, match="cannot match"):
        shared.admin.run("quota", "set", "/quorate/config/shop.*", "--nodes=5")


def test_an_import_fits_the_budget_as_a_whole_or_changes_nothing(shared):
    shop = shared.team("shop", "--nodes=3000")

    def replace(prefix, count, *options):
        names = (f"{prefix}{number:04}" for number in range(count))
        shop.run("import", "file", "-", "--path=/apps/shop", "--delete", *options, stdin=subtree_file(names))

    replace("old", 2000)
    for options in (["--dry-run"], []):
        with pytest.raises(RefusedError, match="3,?000"):
            replace("new", 3500, *options)
    assert shop.run("ls", "/apps/shop").count("old") == 2000
    # Both trees would not fit together.
    replace("new", 2500)


def test_denied_values_reach_no_file(shared, stack):
    shop, pay = shared.team("shop"), shared.team("pay")
    host = stack.enter_context(Host(shop, 2))
    value = "a-denied-value"
    for write in (
        lambda: shop.run("create", "/apps/pay/a", value),
        lambda: shop.run("set", "/apps/pay", value),
        lambda: shop.run("txn", "-", stdin=f"create /apps/shop/a {value}\nset /apps/pay {value}\n"),
        lambda: shop.run("create", "--ephemeral", "/apps/pay/a", value),
        lambda: host.kazoo.set("/apps/pay", value.encode()),
        lambda: host.http("consul", "PUT", "/v1/kv/pay/a", value),
        lambda: host.http("console", "POST", "/api/node?path=/apps/pay/a", value),
    ):
        pytest.raises((RefusedError, NoAuthError), write)
    pay.run("set", "/apps/pay", "an-accepted-value")
    assert files_with(shared, "an-accepted-value")
    assert files_with(shared, value) == []


def test_a_token_in_the_wrong_field_reaches_no_log(shared):
    shop = shared.team("shop")
    for credential in ("digest:{}:x", "digest:{}", "user:{}:x", "user:{}", "{}:x", "sasl:{}"):
        shop.attempt(f"--auth={credential.format(shop.token)}", "set", "/apps/shop", "1")
    shop.attempt("get", f"/{shop.token}")
    shop.run("create", "/apps/shop/last")
    eventually(lambda: "audit-1.json" in files_with(shared, "/apps/shop/last"))
    assert files_with(shared, shop.token) == []


def test_auth_does_not_admit_workloads_with_the_same_subject(stack, work):
    run(QUORATE, "tls", "create-ca", "--dir", work)
    run(QUORATE, "tls", "create-cert", "--dir", work, "member", "1", "--host", "127.0.0.1")
    files = [f"--tls-certificate={work}/member-1.pem", f"--tls-key={work}/member-1-key.pem", f"--tls-client-ca={work}/ca.pem"]
    cluster = stack.enter_context(Cluster(1, "--client-tls=required", *files))

    def workload(name, subject):
        request = f"openssl req -x509 -newkey ed25519 -nodes -CA ca.pem -CAkey ca-key.pem -subj {subject}"
        request += f" -keyout {name}.key -out {name}.pem -addext basicConstraints=CA:FALSE"
        request += f" -addext subjectAltName=critical,URI:spiffe://example.org/{name}"
        subprocess.run(request.split(), cwd=work, check=True, capture_output=True)
        command = f"--endpoints {cluster.endpoints[0]} --tls-ca ca.pem --tls-cert {name}.pem --tls-key {name}.key "
        return lambda line: subprocess.run(
            [QUORATE, *(command + line).split()], cwd=work, check=False, capture_output=True, text=True
        )

    for node, subject in (("/empty", "/"), ("/shared", "/O=SPIRE")):
        cart, ledger = workload("cart", subject), workload("ledger", subject)
        cart(f"create {node} secret --acl auth::cdrwa").check_returncode()
        assert (cart(f"get {node}").stdout, ledger(f"get {node}").returncode) == ("secret", 6)
    assert "tell clients apart" not in cart("cluster check").stdout
    # Release 0.5.0 stored this for `auth`.
    cart("create /old --acl x509:O=SPIRE:cdrwa --acl spiffe:spiffe://example.org/cart:cdrwa").check_returncode()
    assert re.search("tell clients apart.* /old", cart("cluster check").stdout)
