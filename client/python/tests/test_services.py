"""Registration, and picking an instance."""

import asyncio
import os
import subprocess
from collections import Counter
from contextlib import suppress

import pytest
from scripts import cli

import quorate
from quorate import Client
from support.polling import TIMEOUT, eventually


def shares(service: quorate.Service, failing: str = "", error: type[BaseException] = ConnectionError) -> Counter[str]:
    picked: Counter[str] = Counter()
    for _ in range(400):
        with suppress(error), service.pick() as instance:
            picked[instance.id] += 1
            if instance.id == failing:
                raise error
    return picked


def test_a_follower_sees_an_instance_come_change_and_go(client: Client, name: str) -> None:
    with client.follow(name) as service:
        assert (service.next(TIMEOUT), service.locate("key")) == ([], None)
        pytest.raises(quorate.UnavailableError, shares, service)
        with client.register(name, "a", "::1", 80, zone="z", tags=["t"], metadata={"k": "v"}) as registration:
            (seen,) = next(filter(None, service))
            assert (seen.endpoint, seen.zone, seen.tags, seen.metadata) == ("[::1]:80", "z", ["t"], {"k": "v"})
            registration.update(weight=3, health="warning")
            eventually(lambda: [(each.weight, each.status) for each in service.instances] == [(3, "warning")])
            registration.drain(600)
            eventually(lambda: service.instances[0].status == "draining")
        eventually(lambda: not service.instances)


def test_a_closed_service_does_not_keep_its_session_open(client: Client, name: str) -> None:
    other = quorate.connect()
    other.create(f"/{name}/alive", ephemeral=True)
    service = other.follow(name)
    service._native.close()  # as closing the client does, which leaves the iterator open
    del other
    eventually(lambda: not client.exists("/alive"))


def test_picks_follow_the_policy_and_avoid_a_failing_instance(client: Client, name: str) -> None:
    client.register(name, "a", "127.0.0.1", 1)
    client.register(name, "b", "127.0.0.1", 2, weight=3)
    cli(f"service policy {name} --balancing weighted-round-robin")
    with client.follow(name) as service:
        assert 95 <= shares(service)["a"] <= 105
        assert shares(service, failing="b")["b"] <= 10
    with client.follow(name) as service:
        assert shares(service, "b", asyncio.CancelledError)["b"] <= 10
    cli(f"service policy {name} --balancing ring-hash")
    with client.follow(name) as service:
        for key in map(str, range(100)):
            with service.pick(key) as instance:
                assert instance == service.locate(key) != service.replicas(key, 2)[1]


def test_a_port_out_of_range_is_named(client: Client, name: str) -> None:
    with pytest.raises(quorate.BadArgumentsError, match="port must be between 0 and 65535"):
        client.register(name, "a", "127.0.0.1", 99999)


def test_a_registered_command_reports_a_denial_and_outlasts_it(name: str) -> None:
    command = [os.environ["QUORATE"], "service", "register", name, "a", "--port=1", "--drain=1ms", "--", "sleep", "600"]
    with quorate.connect() as root, subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            instances = f"/quorate/registry/default/{name}/instances"
            eventually(lambda: root.exists(f"{instances}/a"))
            root.set_acl(f"{instances}/a", [quorate.Acl("world", "anyone", "a")])
            assert process.stderr and any(f"{instances}/a" in line for line in process.stderr)
            root.set_acl(f"{instances}/a", [quorate.Acl("world", "anyone", "cdrwa")])
            assert any("reconnected" in line for line in process.stderr)
            assert process.poll() is None
            process.terminate()
            # `sleep` shares the pipe, so this also waits for its end.
            process.communicate(timeout=TIMEOUT)
        finally:
            process.kill()


def test_checks_decide_a_registration_s_status(client: Client, name: str) -> None:
    port = int(os.environ["QUORATE_ENDPOINTS"].rsplit(":", 1)[1])
    checks = [quorate.Check("grpc", interval=1, rise=1), quorate.Check("ttl", interval=600)]
    me = client.register(name, "a", "127.0.0.1", port, checks=checks, no_panic=True)
    with me, client.follow(name) as service:
        assert service.locate("key") is None
        me.report()
        eventually(lambda: service.locate("key"))
        me.report("critical", "the disk is full")
        eventually(lambda: service.locate("key") is None)
        pytest.raises(quorate.BadArgumentsError, me.report, check="grpc")
    pytest.raises(quorate.BadArgumentsError, client.register, name, "b", "127.0.0.1", 1, checks=checks * 2)
