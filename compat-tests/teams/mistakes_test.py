"""Mistakes of admins and clients neither open a cluster, nor expose a secret, nor leave a change half done."""

import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import Cluster
from fixtures import run, wait_for
from kazoo.exceptions import KazooException, NoAuthError
from shared import QUORATE, Host, RefusedError, Shared

POLICY = "/quorate/roles/.access/policy"


def subtree_file(names):
    nodes = [{"path": path, "value": "", "acl": ["world:anyone:cdrwa"]} for path in ["", *(f"/{n}" for n in names)]]
    return json.dumps({"format": 1, "nodes": nodes})


class Mistakes(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Shared(1, "--audit-reads=true"))
        self.admin = self.cluster.admin

    def files_with(self, text):
        files = (path for path in self.cluster.directory.rglob("*") if path.is_file())
        return [path.name for path in files if text.encode() in path.read_bytes()]

    def test_no_delete_copy_or_import_changes_access(self):
        host = self.enterContext(Host(self.admin, 2))
        self.admin.run("create", "/empty")
        before = self.cluster.root.run("export", "file", "-", "--path=/quorate/roles", "--no-counters")
        for caller in (self.admin, self.cluster.root):
            for path in ("/quorate", "/quorate/roles", "/quorate/roles/.access", POLICY):
                for options in (["--dry-run"], []):
                    with self.assertRaisesRegex(RefusedError, "access policy"):
                        caller.run("delete", "--recursive", path, *options)
            with self.assertRaisesRegex(RefusedError, "access policy"):
                caller.run("txn", "-", stdin="delete /empty\ndelete /quorate/roles/admin\n")
            with self.assertRaisesRegex(RefusedError, "access policy"):
                caller.run("set", POLICY, "")
            caller.run("cp", "/empty", "/quorate", "--delete")
            caller.run("import", "file", "-", "--path=/", "--delete", stdin=subtree_file(["empty"]))
        with self.assertRaises(KazooException):
            host.kazoo.delete("/quorate", recursive=True)
        with self.assertRaisesRegex(RefusedError, "access policy"):
            host.http("console", "DELETE", f"/api/node?path={POLICY}&version=0")
        self.assertEqual(self.cluster.root.run("export", "file", "-", "--path=/quorate/roles", "--no-counters"), before)

    def test_a_dry_run_counts_and_deletes_nothing(self):
        self.admin.run("create", "--parents", "/a/b/c")
        self.assertRegex(self.admin.run("delete", "--recursive", "--dry-run", "/a"), r"\b3 nodes")
        self.assertEqual(self.admin.attempt("delete", "--dry-run", "/a").returncode, 4)
        self.admin.run("get", "/a/b/c")
        self.cluster.team("shop")
        self.assertEqual(self.admin.attempt("delete", "--recursive", "--dry-run", "/apps").returncode, 6)

    def test_deleting_a_quota_leaves_the_budget(self):
        self.cluster.team("shop", "--sessions=2")
        before = self.admin.json("team", "list")
        self.admin.run("quota", "delete", "/quorate/demand/shop")
        self.assertEqual(self.admin.json("team", "list"), before)

    def test_a_team_from_before_budgets_keeps_its_places_and_sessions(self):
        shop = self.cluster.team("shop", "--path=/retail")
        self.admin.run("delete", "/quorate/roles/.access/teams/shop")
        self.enterContext(Host(shop, 2)).new_session()
        self.admin.run("team", "create", "shop")
        before = shop.usage()["shop", "nodes"]
        shop.run("create", "/retail/a")
        self.assertEqual(shop.usage()["shop", "nodes"], before + 1)
        self.assertIn("hidden from you", shop.attempt("du").stderr)
        self.assertEqual(len(self.admin.json("session", "close", "--team=shop")["sessions"]), 1)

    def test_overlapping_teams_and_quotas_that_match_nothing_are_rejected(self):
        self.cluster.team("shop", "--kv-prefix=service/db")
        for option in ("--path=/apps", "--path=/apps/shop", "--path=/apps/shop/a", "--kv-prefix=service"):
            with self.assertRaisesRegex(RefusedError, "belongs to team shop"):
                self.admin.run("team", "create", "pay", "token:pay", option)
        self.assertNotIn("pay", self.admin.run("role", "list"))
        with self.assertRaisesRegex(RefusedError, "cannot match"):
            self.admin.run("quota", "set", "/quorate/config/shop.*", "--nodes=5")

    def test_an_import_fits_the_budget_as_a_whole_or_changes_nothing(self):
        shop = self.cluster.team("shop", "--nodes=3000")

        def replace(prefix, count, *options):
            names = (f"{prefix}{number:04}" for number in range(count))
            shop.run("import", "file", "-", "--path=/apps/shop", "--delete", *options, stdin=subtree_file(names))

        replace("old", 2000)
        for options in (["--dry-run"], []):
            with self.assertRaisesRegex(RefusedError, "3,?000"):
                replace("new", 3500, *options)
        self.assertEqual(shop.run("ls", "/apps/shop").count("old"), 2000)
        # Both trees would not fit together.
        replace("new", 2500)

    def test_denied_values_reach_no_file(self):
        shop, pay = self.cluster.team("shop"), self.cluster.team("pay")
        host = self.enterContext(Host(shop, 2))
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
            self.assertRaises((RefusedError, NoAuthError), write)
        pay.run("set", "/apps/pay", "an-accepted-value")
        self.assertTrue(self.files_with("an-accepted-value"))
        self.assertEqual(self.files_with(value), [])

    def test_a_token_in_the_wrong_field_reaches_no_log(self):
        shop = self.cluster.team("shop")
        for credential in ("digest:{}:x", "digest:{}", "user:{}:x", "user:{}", "{}:x", "sasl:{}"):
            shop.attempt(f"--auth={credential.format(shop.token)}", "set", "/apps/shop", "1")
        shop.attempt("get", f"/{shop.token}")
        shop.run("create", "/apps/shop/last")
        wait_for(True, lambda: "audit-1.json" in self.files_with("/apps/shop/last"))
        self.assertEqual(self.files_with(shop.token), [])


class Workloads(unittest.TestCase):
    def test_auth_does_not_admit_workloads_with_the_same_subject(self):
        tls = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        run(QUORATE, "tls", "create-ca", "--dir", tls)
        run(QUORATE, "tls", "create-cert", "--dir", tls, "member", "1", "--host", "127.0.0.1")
        files = [f"--tls-certificate={tls}/member-1.pem", f"--tls-key={tls}/member-1-key.pem", f"--tls-client-ca={tls}/ca.pem"]
        cluster = self.enterContext(Cluster(1, "--client-tls=required", *files))

        def workload(name, subject):
            request = f"openssl req -x509 -newkey ed25519 -nodes -CA ca.pem -CAkey ca-key.pem -subj {subject}"
            request += f" -keyout {name}.key -out {name}.pem -addext basicConstraints=CA:FALSE"
            request += f" -addext subjectAltName=critical,URI:spiffe://example.org/{name}"
            subprocess.run(request.split(), cwd=tls, check=True, capture_output=True)
            command = f"--endpoints {cluster.endpoints[0]} --tls-ca ca.pem --tls-cert {name}.pem --tls-key {name}.key "
            return lambda line: subprocess.run(
                [QUORATE, *(command + line).split()], cwd=tls, check=False, capture_output=True, text=True
            )

        for node, subject in (("/empty", "/"), ("/shared", "/O=SPIRE")):
            cart, ledger = workload("cart", subject), workload("ledger", subject)
            cart("cluster upgrade").check_returncode()
            cart(f"create {node} secret --acl auth::cdrwa").check_returncode()
            self.assertEqual((cart(f"get {node}").stdout, ledger(f"get {node}").returncode), ("secret", 6))
        self.assertNotIn("tell clients apart", cart("cluster check").stdout)
        # Release 0.5.0 stored this for `auth`.
        cart("create /old --acl x509:O=SPIRE:cdrwa --acl spiffe:spiffe://example.org/cart:cdrwa").check_returncode()
        self.assertRegex(cart("cluster check").stdout, "tell clients apart.* /old")
