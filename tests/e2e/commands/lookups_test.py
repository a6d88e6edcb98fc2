"""Lookups by namespace, name and address follow the registry's changes."""

import json
from urllib.request import urlopen

import pytest

from support.command_line import run

pytestmark = pytest.mark.cluster(1, frontends=["dns"])


def register(cluster, service, instance, address):
    cluster.cli.run("service", "register", service, instance, "--address", address, "--port=grpc=80", "--persistent")


def test_targets_are_selected_by_namespace_and_name(cluster):
    for service in "a/web", "a-b/db", "a-b/web", "b/db", "c/web":
        register(cluster, service, "one", "192.0.2.1")

    def selected(query):
        with urlopen(f"http://{cluster.addresses('http')[0]}/v1/prometheus/targets?port=grpc&{query}") as response:
            labels = [target["labels"] for target in json.load(response)]
        return ["{__meta_quorate_namespace}/{__meta_quorate_service}".format(**each) for each in labels]

    assert selected("service=web") == ["a/web", "a-b/web", "c/web"]
    assert selected("namespace=a") == ["a/web"]
    assert selected("namespace=a-b&service=db") == ["a-b/db"]
    assert selected("namespace=b&service=web") == []


def test_a_reverse_lookup_follows_instances_that_share_and_change_an_address(cluster):
    def instances_at(address):
        names = run("dig", "+short", "@127.0.0.1", "-p", cluster.ports["dns"][0], "-x", address).split()
        return sorted(name.partition(".")[0] for name in names)

    register(cluster, "orders", "one", "192.0.2.7")
    assert instances_at("192.0.2.7") == ["one"]
    register(cluster, "orders", "two", "192.0.2.7")
    register(cluster, "billing", "three", "192.0.2.7")
    assert instances_at("192.0.2.7") == ["one", "three", "two"]
    register(cluster, "orders", "one", "192.0.2.8")
    cluster.cli.run("service", "deregister", "billing", "three")
    assert instances_at("192.0.2.7") == ["two"]
    assert instances_at("192.0.2.8") == ["one"]
