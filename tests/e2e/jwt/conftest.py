"""An OIDC issuer on loopback, and a member that trusts it."""

import json
import os
import ssl
import subprocess
import threading
import time
import uuid
from http.server import ThreadingHTTPServer

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from support.cluster import Cluster
from support.web_server import QuietHandler


class Issuer(ThreadingHTTPServer):
    """Like Kubernetes, it has its own CA, and shows its keys only to callers with a token."""

    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), Handler)
        for arguments in (["create-ca"], ["create-cert", "member", "1", "--host", "127.0.0.1"]):
            subprocess.run(
                [os.environ["QUORATE"], "tls", *arguments, "--dir", directory], check=True, capture_output=True
            )
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "member-1.pem", directory / "member-1-key.pem")
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"https://127.0.0.1:{self.server_port}"
        self.keys, self.fetches, self.issued, self.is_down = [], [], [], False
        self.rotate()
        (directory / "fetch.token").write_text("for-fetching\n")
        self.file = directory / "issuers.toml"
        self.file.write_text(
            f'[sso]\nissuer = "{self.url}"\naudience = "quorate"\ngroups_claim = "groups"\n'
            f'ca_file = "{directory}/ca.pem"\ntoken_file = "{directory}/fetch.token"\n'
        )

    def rotate(self, algorithm="ES256", key=None):
        """Publishes another key, and signs with it from now on."""
        self.algorithm, self.key, self.kid = algorithm, key or ec.generate_private_key(ec.SECP256R1()), uuid.uuid4().hex
        public = jwt.get_algorithm_by_name(algorithm).to_jwk(self.key.public_key(), as_dict=True)
        self.keys.append(public | {"kid": self.kid, "alg": algorithm})

    def claims(self, ttl=600, **changes):
        usual = {"iss": self.url, "aud": ["quorate"], "sub": "shop:web", "iat": time.time(), "exp": time.time() + ttl}
        return {name: value for name, value in (usual | changes).items() if value is not None}

    def token(self, **changes):
        self.issued.append(jwt.encode(self.claims(**changes), self.key, self.algorithm, {"kid": self.kid}))
        return self.issued[-1]


class Handler(QuietHandler):
    def do_GET(self):
        issuer = self.server
        if issuer.is_down or self.headers["Authorization"] != "Bearer for-fetching":
            self.send_error(503 if issuer.is_down else 401)
            return
        if self.path == "/keys":
            issuer.fetches.append(time.monotonic())
        documents = {
            "/.well-known/openid-configuration": {"issuer": issuer.url, "jwks_uri": f"{issuer.url}/keys"},
            "/keys": {"keys": [{"kty": "unknown"}, *issuer.keys]},
        }
        body = json.dumps(documents[self.path]).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


@pytest.fixture
def issuer(tmp_path):
    with Issuer(tmp_path) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def cluster(issuer, tmp_path, monkeypatch):
    monkeypatch.setenv("RUST_LOG", "debug")
    options = [f"--jwt-issuers-file={issuer.file}", "--default-access=deny", f"--audit-log={tmp_path}/audit.log"]
    with Cluster(1, *options, frontends=["zookeeper", "consul", "console"]) as members:
        members.superuser("team", "create", "shop", "jwt:sso:shop:*")
        yield members
    files = [tmp_path / "audit.log", *(path for path in members.directory.rglob("*") if path.is_file())]
    written = b"".join(path.read_bytes().rstrip(b"\0") for path in files)
    assert not any(token.split(".")[2].encode() in written for token in issuer.issued), "a log or the data has a token"
