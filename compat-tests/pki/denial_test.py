"""Takes access away from running clients. server/tests/members/revocation.rs does so for each gRPC stream."""

import base64
import http.client
import json
import logging
import ssl
import time
from contextlib import closing

from fixture import CLIENT, CONSOLE, CONSUL, TIMEOUT, ZOOKEEPER, Fixture, client_files
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError

logging.getLogger("kazoo").setLevel(logging.CRITICAL)
# For each user: how it loses access, the reason that commands give, and the status of HTTP requests.
REVOCATIONS = {
    "role": ("for role in shop operator; do quorate role revoke $role user:role; done", "permission denied", 403),
    "password": ("echo password-2 | quorate user passwd password", "authentication failed", 403),
    "certificate": ("quorate tls revoke --dir clients clients/certificate.pem", "has been revoked", None),
}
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
}
ROUTES = [(CONSOLE, "/api/node?path=/apps/shop"), (CONSUL, "/v1/agent/service/register?ns=shop")]


class Denial(Fixture):
    def start(self, users: str, members: int = 1) -> None:
        self.create_certificates(members, users)
        for member in range(1, members + 1):
            self.start_member(member, members, "--default-access deny --tls-client-auth want")
        self.admin(f"""quorate team create shop user:nobody
            for user in {users}; do echo password-1 | quorate user add $user; quorate role grant shop user:$user; done
            quorate create /apps/shop/node""")

    def request(self, user: str, port: int, route: str, header: str = "") -> tuple[int | None, bytes]:
        """Returns the status and body of a response. The status is `None` if the certificate is rejected."""
        context = self.context(f"clients/{user}.pem", f"clients/{user}-key.pem")
        header = header or "Basic " + base64.b64encode(f"{user}:password-1".encode()).decode()
        with closing(http.client.HTTPSConnection(self.address(port), context=context, timeout=TIMEOUT)) as connection:
            try:
                method, body = ("PUT", '{"Name": "cart", "Port": 80}') if port == CONSUL else ("GET", None)
                connection.request(method, route, body, headers={"Authorization": header})
                response = connection.getresponse()
                return response.status, response.read()
            except ssl.SSLError:
                return None, b""

    def zookeeper(self, user: str) -> KazooClient:
        own = self.directory / "clients" / user
        client = KazooClient(
            self.address(ZOOKEEPER),
            40,
            use_ssl=True,
            verify_certs=False,
            certfile=f"{own}.pem",
            keyfile=f"{own}-key.pem",
            auth_data=[("user", f"{user}:password-1")],
        )
        self.addCleanup(client.close)
        self.addCleanup(client.stop)
        client.start(TIMEOUT)
        return client

    def test_every_client_stops_with_the_reason(self) -> None:
        self.start(" ".join(REVOCATIONS), members=2)
        # One endpoint is down, which must not make a denial look like an outage.
        self.environment["QUORATE_ENDPOINTS"] += "," + self.address(CLIENT, 3)
        self.admin("quorate service register shop/db one --address 127.0.0.1 --port 5432 --persistent")
        for user, (revocation, reason, status) in REVOCATIONS.items():
            self.admin(f"""quorate role grant operator user:{user}; quorate delete -r /apps/shop/queue || true
                quorate create -p --sequential /apps/shop/queue/lock-""")
            quorate = f"quorate {client_files(user)} --auth user:{user}:password-1"
            running = {
                name: self.spawn(name, f"{quorate} {line.replace('USER', user)}")
                for name, (line, _) in COMMANDS.items()
            }
            self.until(
                "the commands",
                lambda: (
                    self.admin("quorate config put shop.theme x")
                    and all(text in self.log(name) for name, (_, text) in COMMANDS.items())
                ),
            )
            self.until("the queue", lambda: len(self.admin("quorate ls /apps/shop/queue").split()) == 3)
            zookeeper = self.zookeeper(user)
            zookeeper.create(f"/apps/shop/zookeeper-{user}", ephemeral=True)
            self.assertEqual([self.request(user, *route)[0] for route in ROUTES], [200, 200])

            self.admin(revocation)
            began = time.monotonic()
            for name, process in running.items():
                with self.subTest(user=user, command=name):
                    self.assertEqual(process.wait(TIMEOUT), 6, self.log(name))
                    self.assertIn(reason, self.log(name))
            print(f"{user}: all commands stopped within {time.monotonic() - began:.1f} s")
            with self.subTest(user=user):
                self.assertEqual([self.request(user, *route)[0] for route in ROUTES], [status, status])
            if user == "role":
                self.assertRaises(NoAuthError, zookeeper.get, "/apps/shop")
            else:
                self.until("ZooKeeper's disconnection", lambda client=zookeeper: not client.connected)
            # Only a client that can still authenticate can close its session. The others' nodes await the expiry.
            self.assertEqual(len(self.admin("quorate ls /apps/shop/queue").split()), 1 if user == "role" else 3)
            self.admin(f"quorate stat /apps/shop/zookeeper-{user}")

    def test_an_acl_ends_a_watch(self) -> None:
        self.start("ann")
        command = f"quorate {client_files('ann')} --auth user:ann:password-1 watch /apps/shop/node --since 0"
        watch = self.spawn("watch", command)
        self.until("the watch", lambda: "created" in self.log("watch"))
        self.admin("quorate acl set /apps/shop/node user:other:r")
        self.assertEqual(watch.wait(TIMEOUT), 6)
        self.assertEqual(self.attempt(command)[0], 6)

    def test_wrong_credentials_do_not_fall_back_to_the_certificate(self) -> None:
        self.start("ann")
        self.admin("quorate role grant shop x509:/CN=ann")
        token = json.loads(self.admin("quorate -o json token create ci 2>/dev/null"))["token"]
        for header, status in [("Bearer for-a-proxy", 200), (f'Bearer "{token}"', 403), ("Basic YW5uOndyb25n", 403)]:
            self.assertEqual(self.request("ann", *ROUTES[0], header)[0], status, header)
        self.sh(f"quorate {client_files('ann')} --auth digest:ann:unrelated set /apps/shop/node x")
        self.assertIn("tokens/", self.sh(f"QUORATE_AUTH=$'{token} \\r' quorate {client_files('ann')} auth"))
        self.admin("quorate user remove ann")
        self.assertEqual(self.request("ann", *ROUTES[0])[0], 403)

    def test_the_console_leads_a_team_to_its_subtree(self) -> None:
        self.start("ann")
        self.admin("quorate create /apps/other; quorate set /apps hidden")
        for route, status, text in [
            ("node?path=/", 200, '"denied":true'),
            ("children?path=/apps", 200, "shop"),
            ("search?path=/&text=node", 200, "/apps/shop/node"),
            ("services", 200, ""),
            ("locks", 200, ""),
            ("value?path=/apps", 403, ""),
            ("node?path=/apps/other", 403, ""),
        ]:
            with self.subTest(route):
                found, body = self.request("ann", CONSOLE, f"/api/{route}")
                self.assertEqual(found, status, body)
                self.assertIn(text, body.decode())
