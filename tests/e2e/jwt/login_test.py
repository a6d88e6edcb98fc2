"""Which JWTs log in, where, and with which rights."""

import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from queue import SimpleQueue

import grpc
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from support.command_line import Quorate, replace
from support.polling import eventually


def http(cluster, frontend, request, headers, body=None):
    with closing(HTTPConnection(cluster.addresses(frontend)[0], timeout=60)) as connection:
        connection.request(*request.split(), body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode(), response.headers


def put_key(cluster, token):
    return http(cluster, "consul", "PUT /v1/kv/shop/key", {"X-Consul-Token": token})[:2]


def test_subjects_prefixes_and_groups_get_their_rights(issuer, cluster):
    def caller(**claims):
        return Quorate(cluster.endpoints, issuer.token(**claims))

    caller(groups=["sre"])("create", "/apps/shop/own", "--acl", "auth::cdrwa")
    caller()("create", "/apps/shop/shared", "--acl", "jwt-group:sso:ops/*:r")
    caller(aud="quorate")("get", "/apps/shop/own")
    caller(sub="shop:cart", groups=["sre"]).denial("get", "/apps/shop/own")
    caller(groups="ops/east")("get", "/apps/shop/shared")
    caller().denial("get", "/apps/shop/shared")
    caller(sub="shopping:web").denial("ls", "/apps/shop")
    cluster.superuser("role", "grant", "admin", "jwt-group:sso:sre")
    caller(sub="ann", groups=["a", "sre"])("token", "create", "ci")
    caller(sub="sre").denial("token", "create", "ci")
    assert ":* or /*" in cluster.superuser.attempt("role", "grant", "shop", "jwt:sso:shop*").stderr


def test_a_rejection_names_the_failed_check(issuer, cluster):
    other_key = ec.generate_private_key(ec.SECP256R1())
    for token, check in [
        (issuer.token(aud="vault"), "audience"),
        (issuer.token(aud=[]), "audience"),
        (issuer.token(aud=None), "claim aud"),
        (issuer.token(iss="another"), "issuer (iss)"),
        (issuer.token(iss=None), "issuer (iss)"),
        (issuer.token(ttl=-5), "expired"),
        (issuer.token(exp=None), "no expiry"),
        (issuer.token(nbf=time.time() + 600), "nbf"),
        (issuer.token(nbf="tomorrow"), "nbf"),
        (issuer.token(sub=None), "claim sub"),
        (issuer.token(sub="shop:*"), "subject"),
        (issuer.token(padding="x" * 70000), "at most 32768"),
        (jwt.encode(issuer.claims(), None, "none"), "algorithm"),
        (jwt.encode(issuer.claims(), "s" * 32, "HS256", {"kid": issuer.kid}), "algorithm"),
        (jwt.encode(issuer.claims(), other_key, "ES256", {"kid": issuer.kid}), "signature"),
    ]:
        for command in (["ls", "/apps/shop"], ["auth"]):
            message = Quorate(cluster.endpoints, token).denial(*command)
            assert check in message and token not in message
    assert "at most 32768" in put_key(cluster, issuer.token(padding="x" * 25000))[1]


def test_many_and_nested_groups_count(issuer, cluster):
    replace(issuer.file, issuer.file.read_text().replace('"groups"', '"resource_access.my.app.roles"'))
    groups = [f"team/{number:080}" for number in range(200)]
    caller = Quorate(cluster.endpoints, issuer.token(sub="ann", resource_access={"my.app": {"roles": groups}}))
    cluster.superuser("role", "grant", "shop", f"jwt-group:sso:{groups[150]}")
    eventually(lambda: caller.attempt("ls", "/apps/shop").returncode, 0)
    cluster.superuser("role", "grant", "shop", "jwt-group:sso:team/*")
    assert "at most 48" in caller.denial("ls", "/apps/shop")


def test_padded_keys_work_and_keys_for_other_uses_do_not(issuer, cluster):
    tokens = []
    for fields in ({"use": "jwt-svid"}, {"use": "x509-svid"}, {"use": "enc"}, {"key_ops": ["deriveKey"]},
                   {"key_ops": "encrypt"}):
        issuer.rotate()
        issuer.keys[-1] |= fields | {"x": issuer.keys[-1]["x"] + "="}
        tokens.append(issuer.token())
    assert [put_key(cluster, token)[0] for token in tokens] == [200, 403, 403, 403, 403]
    log = cluster.directory / "1.log"
    eventually(lambda: any("a login failed" in line and issuer.url in line for line in log.read_text().splitlines()))
    assert "quorate_logins_failed_total 4" in http(cluster, "http", "GET /metrics", {})[1]
    issuer.keys.clear()
    put_key(cluster, tokens[1])
    eventually(lambda: any("no signing key" in finding for finding in cluster.superuser.findings("issuer")))


def test_a_key_that_another_audience_already_has_is_fetched(issuer, cluster, tmp_path):
    assert put_key(cluster, issuer.token())[0] == 200
    issuer.rotate()
    unpublished = issuer.keys.pop()
    (tmp_path / "other.json").write_text(json.dumps({"keys": [unpublished]}))
    other = f'[other]\nissuer = "{issuer.url}"\naudience = "other"\nkeys_file = "{tmp_path}/other.json"\n'
    replace(issuer.file, issuer.file.read_text() + other)
    eventually(lambda: Quorate(cluster.endpoints, issuer.token(aud="other")).attempt("sync").returncode, 0)
    issuer.keys.append(unpublished)
    assert put_key(cluster, issuer.token())[0] == 200


def test_every_algorithm_works_from_a_key_set_and_from_pem(issuer, cluster, tmp_path):
    keys = dict.fromkeys(["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"], rsa.generate_private_key(65537, 2048))
    keys |= {"ES256": issuer.key, "ES384": ec.generate_private_key(ec.SECP384R1())}
    keys |= {"EdDSA": ed25519.Ed25519PrivateKey.generate(), "ES512": ec.generate_private_key(ec.SECP521R1())}
    tokens = []
    for algorithm, key in keys.items():
        issuer.rotate(algorithm, key)
        tokens += [issuer.token(), issuer.token(iss="static")]
    public = [key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo) for key in keys.values()]
    (tmp_path / "keys.pem").write_bytes(b"".join(public))
    table = f'[static]\nissuer = "static"\naudience = "quorate"\nkeys_file = "{tmp_path}/keys.pem"\n'
    replace(issuer.file, issuer.file.read_text() + table)
    cluster.superuser("role", "grant", "shop", "jwt:static:*")
    eventually(lambda: {put_key(cluster, token)[0] for token in tokens}, {200})

    issuer.rotate()
    assert put_key(cluster, issuer.token())[0] == 200
    assert "signature" in put_key(cluster, issuer.token(iss="static"))[1], "a key counts only for its own issuer"


def test_the_console_consuls_sessions_and_xds_accept_a_jwt(issuer, cluster):
    own_page = {"Sec-Fetch-Site": "same-origin", "X-Quorate-Console": "1"}
    cookie = http(cluster, "console", "POST /api/login", own_page, f"any:{issuer.token()}")[2]["Set-Cookie"]
    assert "jwt:sso:shop:web" in http(cluster, "console", "GET /api/me", {"Cookie": cookie.split(";")[0]})[1]

    def consul(request, **claims):
        return http(cluster, "consul", request, {"X-Consul-Token": issuer.token(**claims)}, '{"TTL": "60s"}')

    session = json.loads(consul("PUT /v1/session/create")[1])["ID"]
    assert consul(f"PUT /v1/session/renew/{session}")[0] == 200
    assert consul(f"PUT /v1/session/renew/{session}", sub="shop:cart")[0] == 403

    cluster.superuser("service", "register", "shop/web", "web-1", "--port", "80", "--persistent")
    name, kind = b"web.shop", b"type.googleapis.com/envoy.config.listener.v3.Listener"
    request = b"\x1a%c%s\x22%c%s" % (len(name), name, len(kind), kind)
    with grpc.insecure_channel(cluster.endpoints[0]) as channel:
        stream = channel.stream_stream(
            "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
        )
        requests = SimpleQueue()
        requests.put(request)
        metadata = [("authorization", f"Bearer {issuer.token(ttl=5)}")]
        responses = stream(iter(requests.get, None), metadata=metadata, timeout=60)
        assert name in next(responses)
        with pytest.raises(grpc.RpcError, match="expired"):
            list(responses)
        requests.put(None)


def test_unknown_keys_cause_few_fetches_and_known_ones_outlast_an_outage(issuer, cluster):
    known = issuer.token()
    issuer.rotate()
    unpublished = issuer.keys.pop()
    began = time.monotonic()
    with ThreadPoolExecutor(20) as pool:
        assert all("signature" in text for _, text in pool.map(lambda _: put_key(cluster, issuer.token()), range(40)))
    assert len([at for at in issuer.fetches if at > began]) <= (time.monotonic() - began) / 2 + 2

    issuer.is_down = True
    issuer.keys.append(unpublished)
    assert put_key(cluster, issuer.token())[0] >= 500, "the token may be valid, so its client must retry"
    assert put_key(cluster, known)[0] == 200
    cluster.kill(0)
    cluster.start(0)
    Quorate(cluster.endpoints, known)("--timeout", "30s", "ls", "/apps/shop")
    eventually(lambda: "503" in str(cluster.superuser.findings("issuer")))
    issuer.is_down = False
    eventually(lambda: put_key(cluster, issuer.token())[0], 200)
    assert not cluster.superuser.findings("issuer")


def test_keys_alone_can_identify_an_issuer_and_a_proxys_jwt_is_ignored(issuer, cluster):
    replace(issuer.file, issuer.file.read_text().replace(issuer.url, "*") + f'jwks_url = "{issuer.url}/keys"')
    eventually(lambda: {put_key(cluster, issuer.token(iss=name))[0] for name in ("old", "new")}, {200})
    foreign = jwt.encode(issuer.claims(iss="proxy", aud="proxy"), ec.generate_private_key(ec.SECP256R1()), "ES256")
    assert "signature" in put_key(cluster, foreign)[1]
    both = {"X-Consul-Token": issuer.token(), "Authorization": f"Bearer {foreign}"}
    assert http(cluster, "consul", "PUT /v1/kv/shop/key", both)[0] == 200


def test_withdrawing_a_key_or_an_issuer_ends_its_logins(issuer, cluster):
    with Quorate(cluster.endpoints, issuer.token()).holding("/apps/shop/first") as first:
        issuer.keys.clear()
        issuer.rotate()
        with Quorate(cluster.endpoints, issuer.token()).holding("/apps/shop/second") as second:
            assert first.wait(60) != 0
            replace(issuer.file, "[sso")
            eventually(lambda: "line 1" in str(cluster.superuser.findings("issuer")))
            assert second.poll() is None
            replace(issuer.file, "# No issuers.")
            assert second.wait(60) == 6


@pytest.mark.parametrize(
    ("table", "problem"),
    [
        ('issuer = "https://127.0.0.1"', "audience is required"),
        ('audience = "a"', "issuer is required"),
        ('audience = "a"\nissuer = "http://sso.invalid"', "use https"),
        ('audience = "a"\nissuer = "i"\nkeys_file = "missing"', "cannot read missing"),
        ('audiences = "a"', "line 2"),
    ],
)
def test_an_invalid_issuer_is_a_configuration_error(tmp_path, table, problem):
    (tmp_path / "issuers.toml").write_text(f"[sso]\n{table}")
    command = [os.environ["QUORATED"], "check", "--member-id=1", "--data-dir=data", "--jwt-issuers-file=issuers.toml"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode != 0 and problem in result.stderr
