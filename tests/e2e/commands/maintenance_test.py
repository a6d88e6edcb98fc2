"""Maintenance also keeps out an instance whose registration has just ended."""

import subprocess

import pytest

from support.polling import eventually

pytestmark = pytest.mark.cluster(1)


def test_an_expired_instance_returns_in_maintenance(cluster, stack):
    def instances():
        shown = cluster.cli("service", "show", "web")["instances"]
        return [(instance["id"], instance["status"], instance.get("maintenance_reason")) for instance in shown]

    def register():
        command = [*cluster.cli.command, "service", "register", "web", "a", "--port=80", "--ttl=4s"]
        process = stack.enter_context(subprocess.Popen(command))
        stack.callback(process.kill)
        return process

    def status(*arguments):
        return subprocess.run([*cluster.cli.command, "service", *arguments], check=False).returncode

    def text(*arguments):
        return subprocess.check_output([*cluster.cli.command, "service", *arguments], text=True)

    def absent(*options):
        return cluster.cli("service", "show", "web", *options).get("absent_in_maintenance")

    first = register()
    eventually(lambda: cluster.cli("service", "list")["services"] != [])
    first.kill()
    eventually(instances, [])
    # Members delete the nodes of an empty service after a while.
    cluster.cli("delete", "--recursive", "/quorate/registry/default")

    not_found = 3
    assert status("drain", "web", "a") == not_found
    assert status("maintenance", "web", "mistyped") == status("maintenance", "mistyped", "a") == not_found
    cluster.cli("service", "maintenance", "web", "a", "--reason=unknown")
    assert "not registered" in text("resume", "web", "a")
    cluster.cli("service", "maintenance", "web", "a", "--reason=unknown")
    cluster.cli("service", "maintenance", "web", "a", "--reason=disk")
    assert absent() == [{"id": "a", "maintenance_reason": "disk"}]
    assert text("show", "web").splitlines()[-1].split() == ["a", "disk"]
    assert absent("--usable") is None
    register()
    eventually(instances, [("a", "maintenance", "disk")])
    assert absent() is None
    assert "serving again" in text("resume", "web", "a")
    assert instances()[0][1] == "passing"
