"""A member that denies access by default, and the two callers of a procedure: its admin and a team."""

import http.client
import re
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Self

from kazoo.client import KazooClient

from support.command_line import QUORATE, attempt
from support.polling import TIMEOUT
from third_party.consul.fixtures import Api, Quorate

PASSWORD = "ann:secret"


@dataclass
class Caller:
    """Runs commands as the admin, or as the team, which has rights only below /apps and /quorate/kv/db."""

    site: "Site"
    name: str

    def command(self, *arguments: object) -> list[str]:
        endpoint = self.site.admin_socket if self.name == "admin" else self.site.endpoints[0]
        credentials = [f"--auth=digest:{PASSWORD}", f"--auth=token:{self.site.token}"] if self.name == "team" else []
        return [QUORATE, "--endpoints", endpoint, *credentials, *map(str, arguments)]

    def run(self, *arguments: object, codes: tuple[int, ...] = (0,)) -> subprocess.CompletedProcess[str]:
        result = attempt(*self.command(*arguments))
        assert result.returncode in codes, (self.name, arguments, result.returncode, result.stdout, result.stderr)
        return result

    def console(self, method: str, query: str, body: bytes | None = None) -> bytes:
        token = self.site.admin_token if self.name == "admin" else self.site.token
        headers = {"Sec-Fetch-Site": "same-origin", "X-Quorate-Console": "1", "Authorization": f"Bearer {token}"}
        with closing(http.client.HTTPConnection("127.0.0.1", self.site.ports["console"][0], TIMEOUT)) as connection:
            connection.request(method, f"/api/subtree?{query}", body, headers)
            response = connection.getresponse()
            text = response.read()
            assert response.status == 200, (self.name, query, text)
            return text


class Site(Quorate):
    def __init__(self) -> None:
        super().__init__(1, "--default-access=deny", "--console-writes=true", frontends=["zookeeper", "console"])
        self.probes = [(port, "/readyz") for port in self.ports["http"]]
        self.admin, self.team = Caller(self, "admin"), Caller(self, "team")
        self.token = self.admin_token = ""
        self.zookeeper = self.addresses("zookeeper")[0]

    def __enter__(self) -> Self:
        super().__enter__()
        self.token, self.admin_token = (
            re.search(r"qt_[\w-]+", self.admin.run("token", "create", name).stdout)[0] for name in ("db", "root")
        )
        self.admin.run("role", "grant", "admin", "token:root")
        for identity in ("token:db", "token:root", f"digest:{PASSWORD}"):
            self.admin.run("role", "grant", "db", identity)
        for path in ("/apps", "/quorate/kv/db"):
            self.admin.run("role", "allow", "db", "cdrwa", path)
        self.admin.run("create", "/apps")
        return self

    @property
    def consul(self) -> Api:
        return self.apis[0].with_header("X-Consul-Token", self.token)

    @contextmanager
    def kazoo(self) -> Iterator[KazooClient]:
        client = KazooClient(self.zookeeper, timeout=30, auth_data=[("digest", PASSWORD)])
        client.start(TIMEOUT)
        try:
            yield client
        finally:
            client.stop()
            client.close()
