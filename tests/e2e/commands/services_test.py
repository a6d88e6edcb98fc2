"""The commands that register an instance, set a policy, and explain who gets traffic."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from quorate.v1 import registry_pb2, registry_pb2_grpc
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually

from .conftest import open_channel

pytestmark = pytest.mark.cluster(1)


def test_a_restarted_instance_waits_for_its_old_registration_to_expire(cluster: Cluster, stack: ExitStack) -> None:
    def addresses() -> list[str]:
        found = registry.Discover(registry_pb2.DiscoverRequest(service="restarted"))
        return [entry.address for entry in found.instances]

    registry = registry_pb2_grpc.RegistryStub(open_channel(cluster, stack))
    register = [*cluster.cli.command, "service", "register", "restarted", "a", "--port=80", "--ttl=4s"]
    for address in "192.0.2.1", "192.0.2.2":
        with subprocess.Popen([*register, "--address", address]) as process:
            try:
                eventually(addresses, [address])
            finally:
                process.kill()


def test_concurrent_changes_of_a_policy_all_apply(cluster: Cluster) -> None:
    policy = ("service", "policy", "orders")
    fields = {
        "--eject-after": "ejected_after_failures",
        "--ejected-max": "ejected_permille_max",
        "--panic-threshold": "panic_permille",
    }
    for value in range(101, 121):
        # In every other round, the changes race to create the policy.
        if value % 2 == 0:
            cluster.cli(*policy, "--remove")
        with ThreadPoolExecutor(len(fields)) as pool:
            changes = [pool.submit(cluster.cli, *policy, option, value) for option in fields]
        assert not any(change.exception() for change in changes)
        shown = cluster.cli(*policy)
        assert [shown[field] for field in fields.values()] == [value] * 3


def test_a_change_of_policy_prints_only_its_own_notes_for_connected_clients(cluster: Cluster) -> None:
    def policy(*options: str) -> str:
        return cluster.cli.expect(0, "service", "policy", "noted", *options)

    printed = policy("--balancing=ring-hash")
    assert "--key-failover" in printed and "gRPC's xDS clients" not in printed
    assert len(printed.splitlines()) == 2
    assert policy("--panic-threshold=400") == "the policy of noted is set\n"
    assert "gRPC's xDS clients" in policy("--panic-threshold=300", "--all-notes")
    assert "not applied by linkerd clients: --balancing" in policy()


def test_an_instance_without_traffic_names_the_step_that_excludes_it(cluster: Cluster) -> None:
    cli, register = cluster.cli, ("service", "register", "shop/web", "--persistent")
    cli(*register, "a", "--port=1", "--release=v1")
    cli(*register, "b", "--port=2", "--release=v1")
    cli(*register, "c", "--port=3", "--release=v1", "--priority=1")
    cli(*register, "d", "--port=4", "--release=v2")
    cli("service", "maintenance", "shop/web", "b")
    cli("service", "policy", "shop/web", "--split=v1=100")
    show = ("service", "show", "shop/web", "--traffic")
    assert [row.get("excluded_by") for row in cli(*show)["instances"]] == [None, "health", "nearness", "split"]
    assert "no traffic (split)" in cli.run(*show)
    assert "shop/web" in cli.attempt("service", "show", "web").stderr


def test_a_registered_command_drains_before_it_is_stopped(cluster: Cluster, stack: ExitStack) -> None:
    def statuses() -> list[str]:
        return [instance["status"] for instance in cluster.cli("service", "show", "drained")["instances"]]

    script = "trap 'exit 7' TERM; echo ready; while :; do sleep 0.1; done"
    register = ["service", "register", "drained", "a", "--port=80", "--drain=1h", "--", "sh", "-c", script]
    process = stack.enter_context(subprocess.Popen([*cluster.cli.command, *register], stdout=subprocess.PIPE))
    stack.callback(process.kill)
    assert process.stdout.readline() == b"ready\n"
    eventually(statuses, ["passing"])
    process.terminate()
    eventually(statuses, ["draining"])
    assert process.poll() is None
    process.terminate()
    assert process.wait(TIMEOUT) == 7
    eventually(statuses, [])


def test_a_registration_with_a_forbidden_check_is_rejected(stack: ExitStack) -> None:
    cluster = stack.enter_context(Cluster(1, "--check-targets=127.0.0.1/32"))
    register = ["service", "register", "web", "a", "--check=tcp", f"--port={cluster.ports['client'][0]}"]
    cluster.cli.expect(2, *register, "--address=127.0.0.2")
    allowed = stack.enter_context(subprocess.Popen([*cluster.cli.command, *register], stdout=subprocess.PIPE))
    stack.callback(allowed.kill)
    assert b"registered" in allowed.stdout.readline()
