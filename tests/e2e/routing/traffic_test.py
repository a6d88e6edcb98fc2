"""Calls go to the instances that `service show --traffic` names, and changes fail none."""

import time

import pytest

from support.cluster import Cluster
from support.polling import eventually

from .instances import Service

covers = pytest.mark.covers
HEALTH = "health, draining, --panic-threshold"
NEARNESS = "priorities, zones, clusters"
UNREACHABLE = "avoids unreachable instances"


@covers(HEALTH)
def test_a_deploy_fails_no_call(service, callers):
    running = [service.add(f"old-{number}") for number in range(3)]
    callers.open()
    with callers.failing_no_call():
        for number in range(3):
            running.append(service.add(f"new-{number}"))
            old = running.pop(0)
            service.run("drain", old.name)
            callers.follow_traffic(*(each.name for each in running))
            old.stop()
            service.run("deregister", old.name)


@covers(HEALTH, "panic_permille")
def test_critical_instances_get_calls_only_in_panic_mode(service, callers):
    for name, health in {"a": "passing", "b": "critical", "c": "critical"}.items():
        service.add(name, "--check=ttl:1h")
        service.run("heartbeat", name)
        service.run("heartbeat", name, f"--health={health}")
    callers.open()
    callers.follow_traffic("a", "b", "c")
    service.policy("--panic-threshold=200")
    callers.follow_traffic("a")


@covers("--split", "split.version", "split.weight")
def test_a_canary_gets_its_share_and_fails_no_call(service, callers):
    service.policy("--split=v1=100,v2=0")
    service.add("a", "--release=v1")
    service.add("b", "--release=v1")
    callers.open()
    with callers.failing_no_call():
        canary = service.add("canary", "--release=v2")
        callers.follow_traffic("a", "b")
        assert not canary.arrivals
        service.policy("--split=v1=90,v2=10")
        callers.follow_traffic("a", "b", "canary")
        service.policy("--split=v1=0,v2=100")
        callers.follow_traffic("canary")
        service.run("drain", "canary")
        callers.follow_traffic("a", "b")


ROUTE_FIELDS = ("prefix", "headers.name", "headers.value", "split.version", "split.weight")


@covers("--route", *(f"routes.routes.{field}" for field in ROUTE_FIELDS))
def test_routes_match_paths_and_headers(service, callers):
    for release in ("v1", "v2", "v3"):
        service.add(release, f"--release={release}")
    routes = ["prefix=/other/,header=X-Team:blue,to=v3", "prefix=/other/,to=v2", "header=x-debug,to=v2=1,to=v3=4"]
    service.policy("--split=v1=1", *(f"--route={route}" for route in routes))
    callers.open()
    callers.follow_traffic("v1")
    callers.reach("v1", header="x-team:blue")
    callers.reach("v3", method="/other/Ask", header="x-team:blue")
    callers.reach("v2", method="/other/Ask", header="x-team:red")
    callers.each(lambda caller: caller.expect_shares({"v2": 0.2, "v3": 0.8}, header="x-debug:any"))
    service.run("drain", "v3")
    callers.reach("v2", method="/other/Ask", header="x-team:blue")
    service.policy("--route=")
    callers.reach("v1", method="/other/Ask")


@covers("--port", "port")
def test_calls_move_to_the_port_of_the_policy(service, callers):
    service.add("main", f"--port=admin={service.start('admin').port}")
    callers.open()
    with callers.failing_no_call():
        callers.reach("main")
        service.policy("--port=admin")
        callers.reach("admin")


@covers(NEARNESS, "zone_aware", "failover_zones", "failover_clusters")
@pytest.mark.parametrize(
    ("policy", "places"),
    [
        ("--zone-aware=false", ["--priority=0", "--priority=1", "--priority=2"]),
        ("--zone-aware=true --failover-zones=z,a", ["--zone=near", "--zone=z", "--zone=a"]),
        ("--failover-clusters=z,a", ["--cluster=", "--cluster=z", "--cluster=a"]),
    ],
    ids=["priorities", "zones", "clusters"],
)
def test_standbys_take_over_in_order(service, callers, policy, places):
    service.policy(*policy.split())
    first, second, third = (service.add(name, place) for name, place in zip(("first", "second", "third"), places))
    callers.open()
    with callers.failing_no_call():
        for active, standby in ((first, second), (second, third)):
            callers.follow_traffic(active.name)
            assert not standby.arrivals
            service.run("maintenance", active.name)
        callers.follow_traffic("third")
        service.run("resume", "first")
        callers.follow_traffic("first")


@covers(NEARNESS)
def test_a_weak_zone_spills_over(service, callers):
    service.policy("--zone-aware=true", "--panic-threshold=0")
    service.add("far", "--zone=far")
    for name in "abcd":
        service.add(name, "--zone=near", "--check=ttl:1h")
        service.run("heartbeat", name)
    callers.open()
    with callers.failing_no_call():
        callers.follow_traffic(*"abcd")
        for name in "bcd":
            service.run("heartbeat", name, "--health=critical")
        callers.follow_traffic("a", "far")


@covers(NEARNESS)
def test_a_linked_cluster_is_the_last_resort(stack, cluster, service, callers):
    west = stack.enter_context(Cluster(1))
    remote = Service(stack, west, service.name)
    remote.add("linked")
    remote.run("export", "--to=east")
    service.add("local")
    cluster.cli.run("link", "create", "west", "--endpoints", west.endpoints[0], "--as=east")
    eventually(lambda: "linked" in cluster.cli.run("service", "show", service.name))
    callers.open()
    with callers.failing_no_call():
        callers.follow_traffic("local")
        service.run("drain", "local")
        callers.reach("linked")


@covers(UNREACHABLE)
def test_the_loss_of_a_zone_with_quorate_in_it_fails_no_call(cluster, service, callers, others):
    service.policy("--zone-aware=true")
    near = [service.add(name, "--zone=near") for name in "ab"]
    for name in "cd":
        service.add(name, "--zone=far")
    for group in (callers, others):
        group.open()
        group.follow_traffic("a", "b")
    cluster.kill(0)
    try:
        for instance in near:
            instance.stop()
        # A call that is sent before its caller has read the end of the connection may have run, and so must fail.
        eventually(lambda: not any(instance.has_connections() for instance in near))
        with callers.failing_no_call():
            callers.each(lambda caller: caller.expect_shares({"c": 0.5, "d": 0.5}))
        # Without connections of its own, a library learns of the loss from failed calls.
        others.expect(lambda caller: caller.count(1), {"UNAVAILABLE": 1})
        others.reach("c", "d")
    finally:
        cluster.restart(0)
    for instance in near:
        instance.start()
    callers.reach("a", "b")


@covers(UNREACHABLE)
def test_an_open_channel_follows_its_service_after_an_outage_has_ended_its_session(cluster, service, callers, others):
    service.add("before")
    for group in (callers, others):
        group.open()
        group.reach("before")
    cluster.kill(0)
    # The libraries give their sessions up after 10 s.
    time.sleep(15)
    cluster.restart(0)
    service.add("after")
    for group in (callers, others):
        group.reach("before", "after")
        group.open()
        group.reach("before", "after")


@covers(UNREACHABLE)
@pytest.mark.parametrize("registry", ["unaware", "aware"])
def test_an_instance_that_returns_gets_calls(service, callers, capsys, registry):
    """Also prints how long that takes, which depends too much on the machine for an assertion."""
    service.add("stays")
    returning = service.add("returns")
    callers.open()
    callers.reach("stays", "returns")
    returning.stop()
    if registry == "aware":
        service.run("maintenance", "returns")
    callers.reach("stays")
    if registry == "unaware":
        # gRPC's default backoff would have grown beyond 10 s.
        time.sleep(20)
    returning.start()
    service.run("resume", "returns")
    since = time.monotonic()

    def wait(caller):
        eventually(lambda: "returns" in caller.count(8))
        return f"{caller.language} {time.monotonic() - since:.1f} s"

    with capsys.disabled():
        print(f"\nfirst call after a return, registry {registry}:", ", ".join(callers.each(wait)))
    callers.follow_traffic("stays", "returns")
