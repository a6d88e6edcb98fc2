"""A member with a team, and the issuer of its clients' tokens."""

import subprocess
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from support.cluster import Cluster
from support.command_line import Quorate, replace
from support.polling import eventually

ISSUER = "https://sso.example"
# The subjects that the faults hit, and their roles.
ROLES = {"application": "shop", "job": "admin"}


class Deployment:
    """Renews a token's file for each of ROLES, except while a caller holds `renewal`."""

    def __init__(self, stack: ExitStack, directory: Path, token_ttl: int) -> None:
        self.directory = directory
        self.token_ttl = token_ttl
        self.renewal = threading.Lock()
        self.clients: list[subprocess.Popen[str]] = []
        self.key = ec.generate_private_key(ec.SECP256R1())
        keys = directory / "keys.pem"
        keys.write_bytes(self.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
        issuers = directory / "issuers.toml"
        issuers.write_text(f'[sso]\nissuer = "{ISSUER}"\naudience = "quorate"\nkeys_file = "{keys}"\n')
        options = ["--default-access=deny", f"--jwt-issuers-file={issuers}"]
        self.cluster = stack.enter_context(Cluster(1, *options, frontends=["zookeeper"]))
        self.admin = self.cluster.superuser
        self.admin.run("team", "create", "shop", "jwt:sso:application")
        self.admin.run("role", "grant", "admin", "jwt:sso:job")
        self.admin.run("role", "allow", "admin", "cdrwa", "/quorate/registry/shop")

        # No fault hits the peers of the clients under test.
        self.admin.run("role", "grant", "admin", "jwt:sso:peer")
        self.admin.run("role", "grant", "shop", "jwt:sso:peer")
        self.token_file("peer").write_text(self.token("peer", 3600))

        self._renew()
        self._closed = threading.Event()
        stack.callback(self._closed.set)
        threading.Thread(target=self._keep_renewing, daemon=True).start()

    def token(self, subject: str, ttl: int) -> str:
        claims = {"iss": ISSUER, "aud": "quorate", "sub": subject, "iat": time.time(), "exp": time.time() + ttl}
        return jwt.encode(claims, self.key, "ES256")

    def token_file(self, subject: str) -> Path:
        return self.directory / f"{subject}.token"

    def wait_for_expiry(self, token: str) -> None:
        caller = Quorate(self.cluster.endpoints, token)
        eventually(lambda: caller.attempt("auth").returncode, 6, interval=1)

    def _renew(self) -> None:
        with self.renewal:
            for subject in ROLES:
                replace(self.token_file(subject), self.token(subject, self.token_ttl))

    def _keep_renewing(self) -> None:
        while not self._closed.wait(self.token_ttl / 5):
            self._renew()
