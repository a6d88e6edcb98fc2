"""This build opens all that a released cluster stored. jepsen-tests/released/cluster.sh records the data."""

import json
import os
from urllib.request import urlopen

import pytest

from support.command_line import Quorate, run
from support.polling import TIMEOUT, eventually

from .recorded import ENDPOINTS, PORTS, RELEASES, recorded_cluster

# Members serve only from this cluster version. They go no further by themselves, so that a rollback stays possible.
MINIMUM_VERSION = 8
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


@pytest.mark.parametrize("release", RELEASES)
def test_a_quorum_raises_the_cluster_version_and_an_absent_member_follows(release):
    with recorded_cluster(release, count=2) as members:
        assert members.status()["rules_version"] == MINIMUM_VERSION
        members.superuser.run("create", "/while-one-is-down", "written")
        members.add_member()
        members.start(2)
        members.wait_until_ready()
        assert_equal_at_the_minimum_version(members)
        returned = Quorate([f"unix:{members.directory}/3/admin.sock"])
        assert returned("get", "/while-one-is-down")["data"] == "written"
        check_nodes(returned, json.loads((members.directory / "expected.json").read_text()))


@pytest.mark.parametrize("release", RELEASES)
def test_nothing_that_a_release_stored_is_missing(release):
    version = tuple(map(int, release.split(".")))
    with recorded_cluster(release) as members:
        data, superuser = members.directory, members.superuser
        recorded = json.loads((data / "expected.json").read_text())
        assert_equal_at_the_minimum_version(members)
        superuser.run("sync")
        check_nodes(superuser, recorded)
        check_commands(superuser, recorded)
        anonymous.run("snapshot", "inspect", data / "snapshot")
        run(os.environ["QUORATED"], "restore", f"--snapshot={data}/snapshot", "--member-id=1", f"--data-dir={data}/new")
        if version >= (0, 2):
            anonymous.denial("get", "/apps/shop")
            assert read("/apps/shop", "digest:ann:secret") == "closed"
            assert "west" in superuser.run("link", "list")
            check_backup(superuser, data / "backup")
        if version >= (0, 3):
            assert read("/apps/pay/ledger", "token:" + (data / "token").read_text().strip()) == "7"
            assert read("/apps/pay/ledger", "user:bea:a long password") == "7"
            services = [{"Service": entry["Service"]} for entry in recorded["consul"]]
            assert_contains(consul("health/service/Order_Service?passing"), services, "consul")
        if version >= (0, 4):
            assert_contains(consul("kv/app?recurse"), recorded["kv"], "kv")
        if version >= (0, 5):
            # The file has a queue, whose counter only an admin can restore.
            anonymous.run("import", "file", data / "subtree.json", "--path=/copy", "--force")
            assert read("/copy/er/than/most") == "ünïcode ✓"


def assert_equal_at_the_minimum_version(members):
    def at_one_index():
        status = members.status()
        return status if len({member.get("applied_index") for member in status["members"]}) == 1 else None

    status = eventually(at_one_index)
    assert status["rules_version"] == MINIMUM_VERSION
    assert [member["digest"] for member in status["members"]] == [status["members"][0]["digest"]] * 3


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


def check_backup(superuser, backup):
    anonymous.run("backup", "verify", "--from", backup)
    anonymous.run("delete", "/after-the-checkpoint")
    superuser.run("backup", "restore", "--from", backup, "--subtree=/after-the-checkpoint")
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
