"""`quorated check` names the source of each bad value, and changes nothing."""

import os
from pathlib import Path

import pytest

from support.command_line import expect

CHECK = (os.environ["QUORATED"], "check")
VALID = "member_id = 1\ndata_dir = 'data'\n"


@pytest.fixture(autouse=True)
def in_empty_directory(work: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(work)


def check(code: int, file: str, *flags: str) -> str:
    Path("q.toml").write_text(file)
    printed = expect(code, *CHECK, "--config=q.toml", *flags)
    assert os.listdir() == ["q.toml"]
    return printed


def test_each_bad_value_is_reported_once_with_its_source(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = check(1, "heartbeat_ms = 'x'\nclient_tls = true", "--member-id=1", "--data-dir=d")
    assert printed.count("heartbeat_ms") == printed.count("client_tls") == 1

    file = "member_id = 0\ndata_dir = 'data'\nsesion_timeout_max_ms = 1\nsuper_digest = 'super:secret'\n"
    file += "tls_certificate = 'missing.pem'\ntls_key = 'missing-key.pem'\npeer_listen = '127.0.0.1:1'"
    monkeypatch.setenv("QUORATE_ADMIN_ACCESS", "role")
    monkeypatch.setenv("QUORATE_HEARTBEAT_MS", "900")
    printed = check(1, file, "--peer-listen=7401", "--http-tls=required")
    expected = [
        "q.toml, line 1: member_id",
        "q.toml, line 3: sesion_timeout_max_ms: unknown key; the most similar one is session_timeout_max_ms",
        "q.toml, line 4: super_digest",
        "q.toml, line 5: missing.pem",
        "variable QUORATE_ADMIN_ACCESS: ",
        "variable QUORATE_HEARTBEAT_MS: ",
        "flag --peer-listen: ",
    ]
    assert all(line in printed for line in expected) and "secret" not in printed
    assert printed.count("\n  ") == len(expected)


def test_an_overridden_value_and_a_client_variable_are_no_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_TLS_KEY", "client-key.pem")
    file = "member_id = 0\ndata_dir = 'data'\naudit_log = 'audit.log'"
    assert "ignoring QUORATE_TLS_KEY" in check(0, file, "--member-id=1", "--log-json")


def test_a_list_may_be_an_array() -> None:
    check(0, VALID + "http_hosts = ['a.example']")


def test_values_that_parse_but_cannot_work_are_reported() -> None:
    file = "member_id = 1\ndata_dir = 'q.toml'\npeer_advertise = '0.0.0.0:7401'\ndisk_reserve_mb = 268435456000"
    printed = check(1, file)
    assert all(line in printed for line in ("line 2: data_dir", "line 3: peer_advertise", "disk_reserve_mb exceeds"))


@pytest.mark.parametrize(
    ("key", "value"), [("initial_admin_password_file", "missing"), ("initial_cluster", "1=a:1/a:2,2=a:1/a:3")]
)
def test_what_only_a_bootstrap_needs_is_a_warning_for_a_joining_member(key: str, value: str) -> None:
    file = f"{VALID}{key} = '{value}'"
    assert f"line 3: {key}" in check(1, file)
    assert f"warning: {key}" in check(0, file, "--join=true")


@pytest.mark.parametrize(("data_dir", "code"), [("data", 1), ("data/missing", 0)])
def test_an_unwritable_data_directory_is_an_error_and_a_missing_one_a_warning(data_dir: str, code: int) -> None:
    os.mkdir("data", 0o500)
    # Root could write there anyway.
    limits = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override"] if os.getuid() == 0 else []
    assert "cannot write to" in expect(code, *limits, *CHECK, "--member-id=1", "--data-dir", data_dir)


def test_a_zoo_cfg_with_servers_0_and_256_is_accepted_with_a_warning(work: Path) -> None:
    servers = "server.0=127.0.0.1:1:2\nserver.1=127.0.0.1:3:4\nserver.256=127.0.0.1:5:6"
    Path("zoo.cfg").write_text(f"dataDir={work}\nclientPort=2181\n{servers}")
    Path("myid").write_text("1")
    assert "warning: zoo.cfg: server.0 is ignored" in expect(0, *CHECK, "--zoo-cfg=zoo.cfg")
