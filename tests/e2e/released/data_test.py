"""This build opens all that a released cluster stored. jepsen-tests/released/cluster.sh records the data."""

import json
import os
import tempfile
from pathlib import Path
from urllib.request import urlopen

import pytest

from support.cluster import Servers
from support.command_line import Quorate, run
from support.polling import TIMEOUT
from support.tools import ROOT, locked

FIXTURES = ROOT / "jepsen-tests/released"
RELEASES = sorted(path.name for path in FIXTURES.glob("[0-9]*"))
# Each member's client port. Its ports for peers, HTTP and Consul's API follow.
PORTS = {1: 25300, 2: 25310, 3: 25320}
ENDPOINTS = [f"127.0.0.1:{port}" for port in PORTS.values()]
COMMANDS = {
    "history": "config history app.timeouts",
    "policy": "service policy orders",
    "roles": "role list",
    "quotas": "quota list",
    "billing": "service show billing",
    "owners": "ring locate billing a b c",
    "users": "user list",
    "tokens": "token list",
    "routes": "service policy billing",
    "identity": "service policy ledger",
}
# These limits are not stored, but derived from the machine's memory.
DERIVED_LIMITS = ("call_bytes", "queue_bytes", "watch_bytes", "response_bytes")

anonymous = Quorate(ENDPOINTS)


@pytest.fixture(autouse=True)
def recorded_ports():
    """The data contains the members' ports, so only one run at a time can use it."""
    with locked(Path(tempfile.gettempdir(), "quorate-released-ports.lock")):
        yield


@pytest.mark.parametrize("release", RELEASES)
def test_nothing_that_a_release_stored_is_missing(release):
    members = Servers()
    data = members.directory
    run("tar", "--extract", "--file", FIXTURES / release / "cluster.tar.xz", "--directory", data)
    initial = ",".join(f"{member}=127.0.0.1:{port + 1}/127.0.0.1:{port}" for member, port in PORTS.items())
    for member, port in PORTS.items():
        command = [os.environ["QUORATED"], "serve", f"--member-id={member}", f"--data-dir={data}/{member}"]
        for offset, listener in enumerate(("client", "peer", "http", "consul")):
            command.append(f"--{listener}-listen=127.0.0.1:{port + offset}")
        members.commands.append([*command, f"--initial-cluster={initial}"])
        members.probes.append((port + 2, "/readyz"))
    recorded = json.loads((data / "expected.json").read_text())
    version = tuple(map(int, release.split(".")))

    with members:
        superuser = Quorate([f"unix:{data}/1/admin.sock"])
        superuser.run("sync")
        check_nodes(superuser, recorded)
        check_commands(superuser, recorded)
        anonymous.run("snapshot", "inspect", data / "snapshot")
        run(os.environ["QUORATED"], "restore", f"--snapshot={data}/snapshot", "--member-id=1", f"--data-dir={data}/new")
        if version >= (0, 2):
            anonymous.denial("get", "/apps/shop")
            assert read("/apps/shop", "digest:ann:secret") == "closed"
            assert "west" in anonymous.run("link", "list")
            check_backup(data / "backup")
        if version >= (0, 3):
            assert read("/apps/pay/ledger", "token:" + (data / "token").read_text().strip()) == "7"
            assert read("/apps/pay/ledger", "user:bea:a long password") == "7"
            services = [{"Service": entry["Service"]} for entry in recorded["consul"]]
            assert_contains(consul("health/service/Order_Service?passing"), services, "consul")
        if version >= (0, 4):
            assert_contains(consul("kv/app?recurse"), recorded["kv"], "kv")
        if version >= (0, 5):
            anonymous.run("import", "file", data / "subtree.json", "--path=/copy")
            assert read("/copy/er/than/most") == "ünïcode ✓"


def check_nodes(superuser, recorded):
    for path, node in recorded.items():
        if path.startswith("/"):
            found = superuser("get", path)
            assert found.get("data") == node.get("data"), path
            assert_contains(found["stat"], node["stat"], path)


def check_commands(superuser, recorded):
    for name in sorted(COMMANDS.keys() & recorded.keys()):
        expected = recorded[name]
        if isinstance(expected, dict):
            # The position of the read and the wording of advice are not stored.
            expected = {key: value for key, value in expected.items() if key not in ("zxid", "warnings", "notes")}
        if name == "quotas":
            for row in expected["quotas"]:
                if row["kind"] in DERIVED_LIMITS:
                    del row["most"]
        assert_contains(superuser(*COMMANDS[name].split()), expected, name)


def check_backup(backup):
    anonymous.run("backup", "verify", "--from", backup)
    anonymous.run("delete", "/after-the-checkpoint")
    anonymous.run("backup", "restore", "--from", backup, "--subtree=/after-the-checkpoint")
    assert read("/after-the-checkpoint") == "yes"


def assert_contains(found, expected, where):
    """Compares two documents. The one that was found may have more fields."""
    if isinstance(expected, dict):
        assert expected.keys() <= found.keys(), where
        for key, value in expected.items():
            assert_contains(found[key], value, f"{where}.{key}")
    elif isinstance(expected, list):
        assert isinstance(found, list) and len(found) == len(expected), where
        for index, value in enumerate(expected):
            assert_contains(found[index], value, f"{where}[{index}]")
    else:
        assert found == expected, where


def read(path, *credentials):
    return Quorate(ENDPOINTS, *credentials).run("get", path).rstrip("\n")


def consul(path):
    with urlopen(f"http://127.0.0.1:{PORTS[1] + 3}/v1/{path}", timeout=TIMEOUT) as response:
        return json.load(response)
