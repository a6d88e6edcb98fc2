"""Takes access away from running clients. server/tests/members/revocation.rs does so for each gRPC stream."""

import base64
import http.client
import itertools
import json
import ssl
import subprocess
from contextlib import closing

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError

from support.cluster import Cluster
from support.dns_query import NOERROR, REFUSED, dns_code
from support.polling import eventually
from support.ports import free_port

from .fixture import TIMEOUT, Fixture, client_files

# For each user: how it loses access, the reason that commands give, and the status of HTTP requests.
REVOCATIONS = {
    "role": ("for role in shop operator; do quorate role revoke $role user:role; done", "permission denied", 403),
    "password": ("echo password-2 | quorate user passwd password", "authentication failed", 403),
    "certificate": ("quorate tls revoke --dir clients clients/certificate.pem", "has been revoked", None),
}
# A file may be renewed just after its credential has ended, or before.
RENEWALS = [
    "echo password-2 | quorate user passwd ann; echo user:ann:password-2 >secret",
    "quorate token create ci >secret; quorate user remove ann",
]
# Each long-running command, and what it prints once it runs.
COMMANDS = {
    "watch": ("watch /apps/shop/node --since 0", "created"),
    "recursive": ("watch -r /apps --since 0", "created"),
    "config": ("config watch shop.theme", "shop.theme"),
    "service": ("service watch shop/db", "5432"),
    "register": ("service register shop/web USER --address 127.0.0.1 --port 80 --ttl 40s", "shop/web"),
    "holder": ("lock /apps/shop/lock-USER --session-timeout 40s -- sh -c 'echo held; exec sleep 600'", "held"),
    "leader": ("elect /apps/shop/lead-USER --session-timeout 40s -- sh -c 'echo held; exec sleep 600'", "held"),
    "standby": ("lock /apps/shop/queue --session-timeout 40s -- true", ""),
    "candidate": ("elect /apps/shop/queue --session-timeout 40s -- true", ""),
    "backup": ("backup run --to backup-USER", "snapshot"),
    "import": ("import zookeeper --from SOURCE --path /apps/shop/copy --follow --force", ""),
}
ROUTES = [("console", "/api/node?path=/apps/shop"), ("consul", "/v1/agent/service/register?ns=shop")]
PROMETHEUS = ("http", "/v1/prometheus/targets?namespace=shop&service=db")


class TestDenial(Fixture):
    def start(self, users: str, members: int = 1) -> None:
        self.start_cluster(members, users, "--default-access=deny", "--tls-client-auth=want", "--http-tls=both")
        self.admin(f"""quorate team create shop user:nobody
            for user in {users}; do echo password-1 | quorate user add $user; quorate role grant shop user:$user; done
            quorate create /apps/shop/node""")

    def request(self, user: str, port: str, route: str, header: str = "") -> tuple[int | None, bytes]:
        """Returns the status and body of a response. The status is `None` if the certificate is rejected."""
        context = self.context(f"clients/{user}.pem", f"clients/{user}-key.pem")
        header = header or "Basic " + base64.b64encode(f"{user}:password-1".encode()).decode()
        address = self.cluster.addresses(port)[0]
        with closing(http.client.HTTPSConnection(address, context=context, timeout=TIMEOUT)) as connection:
            try:
                method, body = ("PUT", '{"Name": "cart", "Port": 80}') if port == "consul" else ("GET", None)
                connection.request(method, route, body, headers={"Authorization": header})
                response = connection.getresponse()
                return response.status, response.read()
            except ssl.SSLError:
                return None, b""

    def zookeeper(self, user: str) -> KazooClient:
        own = self.directory / "clients" / user
        client = KazooClient(
            f"127.0.0.1:{self.zookeeper_port}",
            40,
            use_ssl=True,
            verify_certs=False,
            certfile=f"{own}.pem",
            keyfile=f"{own}-key.pem",
            auth_data=[("user", f"{user}:password-1")],
        )
        self.stack.callback(client.close)
        self.stack.callback(client.stop)
        client.start(TIMEOUT)
        return client

    def start_sources(self) -> None:
        """Creates the service that the commands watch, and the tree that they import."""
        self.admin("quorate service register shop/db one --address 127.0.0.1 --port 5432 --persistent")
        self.source = self.stack.enter_context(Cluster(1, frontends=["zookeeper"]))
        self.sh(f"quorate --endpoints {self.source.endpoints[0]} create -p /apps/shop/copy")

    def change_source(self, value: str) -> None:
        self.sh(f"quorate --endpoints {self.source.endpoints[0]} set /apps/shop/copy {value}")

    def await_import(self, value: str) -> None:
        self.change_source(value)
        eventually(lambda: value in self.admin("quorate get /apps/shop/copy || true"))

    def run_commands(self, user: str, credential: str) -> dict[str, subprocess.Popen]:
        self.admin(f"""quorate role grant operator user:{user}; quorate delete -r /apps/shop/queue || true
            quorate create -p --sequential /apps/shop/queue/lock-""")
        quorate, source = f"quorate {client_files(user)} --auth {credential}", self.source.addresses("zookeeper")[0]
        running = {
            name: self.spawn(name, f"{quorate} {line.replace('USER', user).replace('SOURCE', source)}")
            for name, (line, _) in COMMANDS.items()
        }

        def have_started():
            self.admin("quorate config put shop.theme x")
            return all(text in self.log(name) for name, (_, text) in COMMANDS.items())

        eventually(have_started)
        eventually(lambda: len(self.admin("quorate ls /apps/shop/queue").split()) == 3)
        self.await_import(f"for-{user}")
        return running

    def expect_denial(self, running: dict[str, subprocess.Popen], reason: str, may_recover: bool) -> None:
        """Checks that all commands give the reason. If access may return, only the holders of locks exit."""
        changes = itertools.count()

        # An import needs its rights only when it has something to write. One change is not enough, because an open
        # session keeps a revoked credential for up to a second.
        def import_is_denied():
            self.change_source(f"change-{next(changes)}")
            return reason in self.log("import")

        eventually(import_is_denied)
        for name, process in running.items():
            with self.subtests.test(reason, command=name):
                if may_recover and name not in ("holder", "leader"):
                    eventually(lambda name=name: reason in self.log(name))
                    assert process.poll() is None, self.log(name)
                    process.terminate()
                    process.wait(TIMEOUT)
                else:
                    assert process.wait(TIMEOUT) == 6, self.log(name)
                    assert reason in self.log(name)

    def test_every_client_reports_the_reason(self) -> None:
        self.start(" ".join(REVOCATIONS), members=2)
        self.start_sources()
        # One endpoint is down, which must not make a denial look like an outage.
        self.environment["QUORATE_ENDPOINTS"] += f",127.0.0.1:{free_port()}"
        # DNS and Prometheus take no credentials, so they can lose only a role.
        for verb, codes in [("grant", (NOERROR, 200)), ("revoke", (REFUSED, 403))]:
            self.admin(f"quorate role {verb} shop world:anyone")
            with self.subtests.test(verb):
                found = dns_code(self.cluster.ports["dns"][0], "db.shop"), self.request("role", *PROMETHEUS)[0]
                assert found == codes
        for user, (revocation, reason, status) in REVOCATIONS.items():
            running = self.run_commands(user, f"user:{user}:password-1")
            zookeeper = self.zookeeper(user)
            zookeeper.create(f"/apps/shop/zookeeper-{user}", ephemeral=True)
            assert [self.request(user, *route)[0] for route in ROUTES] == [200, 200]

            self.admin(revocation)
            self.expect_denial(running, reason, may_recover=user == "role")
            with self.subtests.test(user=user):
                assert [self.request(user, *route)[0] for route in ROUTES] == [status, status]
            if user == "role":
                pytest.raises(NoAuthError, zookeeper.get, "/apps/shop")
            else:
                eventually(lambda client=zookeeper: not client.connected)
            # Only a client that can still authenticate can close its session. The others' nodes await the expiry.
            assert len(self.admin("quorate ls /apps/shop/queue").split()) == (1 if user == "role" else 3)
            self.admin(f"quorate stat /apps/shop/zookeeper-{user}")

    def test_every_command_continues_with_a_renewed_credential(self) -> None:
        self.start("ann")
        self.start_sources()
        self.admin("echo user:ann:password-1 >secret; for role in shop operator; do quorate role grant $role token:ci; done")
        running = self.run_commands("ann", "@secret")
        nodes = """for node in queue lock-ann lead-ann; do quorate ls /apps/shop/$node; done
            quorate service show shop/web -o json | grep -o '"instances".*'"""
        before = self.admin(nodes)
        for count, renewal in enumerate(RENEWALS, 1):
            self.admin(renewal)
            for name in ("watch", "recursive", "config", "service", "backup", "register"):
                eventually(lambda name=name, count=count: self.log(name).count("reconnected") >= count)
            self.await_import(f"renewal-{count}")
        assert [name for name, process in running.items() if process.poll() is not None] == []
        assert self.admin(nodes) == before
        self.admin("quorate token revoke ci")
        self.expect_denial(running, "authentication failed: expired: the token is invalid", may_recover=True)

    def test_an_acl_suspends_a_watch(self) -> None:
        self.start("ann")
        command = f"quorate {client_files('ann')} --auth user:ann:password-1 watch /apps/shop/node --since 0"
        watch = self.spawn("watch", command)
        eventually(lambda: "created" in self.log("watch"))
        self.admin("quorate acl set /apps/shop/node user:other:r")
        eventually(lambda: "permission denied" in self.log("watch"))
        assert self.attempt(command)[0] == 6
        assert watch.poll() is None

    def test_wrong_credentials_do_not_fall_back_to_the_certificate(self) -> None:
        self.start("ann")
        self.admin("quorate role grant shop x509:CN=ann")
        token = json.loads(self.admin("quorate -o json token create ci 2>/dev/null"))["token"]
        for header, status in [("Bearer for-a-proxy", 200), (f'Bearer "{token}"', 403), ("Basic YW5uOndyb25n", 403)]:
            assert self.request("ann", *ROUTES[0], header)[0] == status, header
        self.sh(f"quorate {client_files('ann')} --auth digest:ann:unrelated set /apps/shop/node x")
        assert "tokens/" in self.sh(f"QUORATE_AUTH=$'{token} \\r' quorate {client_files('ann')} auth")
        self.admin("quorate user remove ann")
        # Nothing names the user now, so the header is any digest's, and only the certificate has rights.
        assert self.request("ann", *ROUTES[0])[0] == 200
        self.admin("quorate role grant shop user:ann")
        assert self.request("ann", *ROUTES[0])[0] == 403

    def test_a_rule_for_one_service_allows_its_first_registration(self) -> None:
        self.start("ann")
        self.admin("quorate role allow shop cdrw service:pay/billing")
        status, body = self.request("ann", "consul", "/v1/agent/service/register?ns=pay")
        assert status == 403, body
        self.admin("quorate role allow shop cdrw service:pay/cart")
        status, body = self.request("ann", "consul", "/v1/agent/service/register?ns=pay")
        assert status == 200, body

    def test_the_console_leads_a_team_to_its_subtree(self) -> None:
        self.start("ann")
        self.admin("quorate create /apps/other; quorate set /apps hidden")
        for route, status, text in [
            ("node?path=/", 200, '"denied":true'),
            ("children?path=/apps", 200, "shop"),
            ("search?path=/&text=node", 200, "/apps/shop/node"),
            ("sizes?path=/apps", 200, '"name":"shop"'),
            ("services", 200, ""),
            ("locks", 200, ""),
            ("value?path=/apps", 403, ""),
            ("node?path=/apps/other", 403, ""),
        ]:
            with self.subtests.test(route):
                found, body = self.request("ann", "console", f"/api/{route}")
                assert found == status, body
                assert text in body.decode()
