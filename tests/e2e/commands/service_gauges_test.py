"""The metrics count each service's instances, and miss no service that has none passing."""

import re
import subprocess
from contextlib import ExitStack
from urllib.request import urlopen

from quorate.v1 import registry_pb2, registry_pb2_grpc
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually

from .conftest import open_channel


def scrape(member: Cluster) -> tuple[dict[tuple[str, str], int], int]:
    """Returns the instances by service and health, and the number of unnamed services with none passing."""
    with urlopen(f"http://{member.addresses('http')[0]}/metrics", timeout=TIMEOUT) as response:
        text = response.read().decode()
    series = re.findall(r'^quorate_service_instances\{health="(.+)",name="(.+)"\} (\d+)', text, re.MULTILINE)
    (unnamed,) = re.findall(r"^quorate_unnamed_services_down (\d+)", text, re.MULTILINE)
    return {(name, health): int(count) for health, name, count in series}, int(unnamed)


def test_a_service_outlasts_its_last_instance_and_a_closed_one_is_not_named(member: Cluster) -> None:
    register = [*member.cli.command, "service", "register", "shop/web", "a", "--port=80"]
    with subprocess.Popen(register) as instance:
        try:
            eventually(lambda: scrape(member), ({("shop/web", "passing"): 1}, 0))
        finally:
            instance.terminate()
    eventually(lambda: member.cli.attempt("stat", "/quorate/registry/shop/web/instances/a").returncode, 3)
    assert scrape(member) == ({("shop/web", "passing"): 0}, 0)

    member.cli("service", "register", "shop/db", "a", "--port=80", "--persistent")
    member.superuser("role", "allow", "shop", "cdrwa", "/quorate/registry/shop", "--force")
    assert scrape(member) == ({}, 1)


def test_the_limit_drops_services_that_have_a_passing_instance(member: Cluster, stack: ExitStack) -> None:
    register = registry_pb2_grpc.RegistryStub(open_channel(member, stack)).Register
    instance = registry_pb2.Instance(id="a", address="192.0.2.1", ports={"main": 80})
    for first in range(0, 1010, 101):
        names = [f"s{number:04}" for number in range(first, first + 101)]
        for call in [register.future(registry_pb2.RegisterRequest(service=name, instance=instance)) for name in names]:
            call.result(TIMEOUT)
    member.cli("service", "maintenance", "s1009", "a")
    series, unnamed = scrape(member)
    assert len({name for name, _ in series}) == 1000
    assert (series["s1009", "passing"], series["s1009", "maintenance"], unnamed) == (0, 1, 0)
