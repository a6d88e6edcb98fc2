"""TLS, credentials and the CLI's environment variables."""

from pathlib import Path

import pytest
from scripts import cli

import quorate
from support.cluster import Cluster


def test_credentials_come_from_an_argument_a_variable_or_a_file(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = quorate.connect(auth="digest:ann:secret").create(f"/{name}/a", b"1", acl=[quorate.Acl("auth", "", "r")])
    (tmp_path / "auth").write_text("digest:ann:secret\n")
    for value in ("digest:ann:secret", f"@{tmp_path}/auth"):
        monkeypatch.setenv("QUORATE_AUTH", value)
        assert quorate.connect().get(path).data == b"1"
    pytest.raises(quorate.NoAuthError, quorate.connect(auth=[]).get, path)
    pytest.raises(quorate.AuthFailedError, quorate.connect, auth="token:wrong")


def test_the_default_is_the_current_cluster_or_else_that_of_quorated_dev(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("QUORATE_ENDPOINTS")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("quorate._options.DEV_ENDPOINTS", cluster.endpoints[0])
    assert quorate.connect().member_id == 1
    (tmp_path / "quorate").mkdir()
    clusters = f"clusters.b.endpoints = {cluster.endpoints[1:2]}\nclusters.c.endpoints = {cluster.endpoints[2:]}"
    (tmp_path / "quorate/config.toml").write_text(f"current = 'b'\n{clusters}")
    assert quorate.connect().member_id == 2
    monkeypatch.setenv("QUORATE_CLUSTER", "c")
    assert quorate.connect().member_id == 3


def test_certificates_come_from_arguments_a_named_cluster_or_variables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = tmp_path / "quorate"
    cli(f"tls create-ca --dir {home}")
    cli(f"tls create-cert --dir {home} member 1 --cluster-name test --host 127.0.0.1")
    cli(f"tls create-cert --dir {home} client web")
    flags = f"--cluster-name=test --client-tls=required --tls-client-ca={home}/ca.pem"
    flags += f" --tls-certificate={home}/member-1.pem --tls-key={home}/member-1-key.pem"
    files = {"tls_ca": "ca.pem", "tls_cert": "web.pem", "tls_key": "web-key.pem"}
    ca, cert, key = (home / file for file in files.values())
    with Cluster(1, *flags.split()) as secure:
        pytest.raises(quorate.AuthFailedError, quorate.connect, secure.endpoints, tls_ca=ca)
        quorate.connect(secure.endpoints, tls_ca=ca, tls_cert=cert, tls_key=key).create("/secure")

        settings = [f"{option} = {value!r}" for option, value in {"endpoints": secure.endpoints, **files}.items()]
        (home / "config.toml").write_text("\n".join(["[clusters.prod]", *settings]))
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
        assert quorate.connect(cluster="prod").exists("/secure")
        pytest.raises(ValueError, quorate.connect, cluster="prdo").match("defined clusters: prod")

        for option, file in files.items():
            monkeypatch.setenv(f"QUORATE_{option.upper()}", str(home / file))
        assert quorate.connect(secure.endpoints, compression="zstd").exists("/secure")
