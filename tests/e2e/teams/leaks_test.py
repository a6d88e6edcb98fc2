"""A team that leaks is refused, another team keeps working, and the admin sees who it is."""

import json
import re
import signal

import grpc
from kazoo.exceptions import KazooException

from quorate.v1 import elections_pb2, locks_pb2, registry_pb2, ring_pb2, znodes_pb2
from quorate.v1.elections_pb2_grpc import ElectionsStub
from quorate.v1.locks_pb2_grpc import LocksStub
from quorate.v1.registry_pb2_grpc import RegistryStub
from quorate.v1.ring_pb2_grpc import RingStub
from quorate.v1.znodes_pb2_grpc import ZnodesStub
from support.polling import eventually

from .shared import Host, RefusedError, Shared

VALUE = "x" * 1000
# For each resource, the team's limit and the range of steps that succeed.
LIMITS = {
    "nodes": ("40", range(5, 40)),
    "bytes": ("20000", range(5, 20)),
    "sessions": ("6", [6]),
    "watches": ("12", [12]),
    "connections": ("6", [6]),
    "ring_bytes": ("64KiB", [16]),
    "writes": ("2", range(2, 200)),
    # A team's share of `client_memory_mb` needs no limit in its budget.
    "call_bytes": (None, range(500, 1100)),
}


def path(host, number):
    return f"/apps/{host.team}/n{number}"


def create(host, node, data=""):
    ZnodesStub(host.channel).Create(znodes_pb2.CreateRequest(path=node, data=data.encode(), credentials=host.credentials))


def service(host, number):
    return {"namespace": host.team, "service": f"s{number}", "credentials": host.credentials}


def register(host, number):
    instance = {"id": "a", "address": "127.0.0.1", "ports": {"http": 1}}
    request = registry_pb2.RegisterRequest(instance=instance, ttl_ms=60_000, **service(host, number))
    RegistryStub(host.channel).Register(request)


def report_demand(host, number):
    RegistryStub(host.channel).ReportDemand(registry_pb2.ReportDemandRequest(caller="a", waiting=1, **service(host, number)))


def acquire(host, number):
    request = locks_pb2.AcquireRequest(path=path(host, number), ttl_ms=60_000, credentials=host.credentials)
    LocksStub(host.channel).Acquire(request)


def campaign(host, number):
    request = elections_pb2.CampaignRequest(path=path(host, number), ttl_ms=60_000, credentials=host.credentials)
    ElectionsStub(host.channel).Campaign(request)


def watch(host, number):
    # Every client may read the second path, and no quota covers it.
    node = path(host, number) if number % 3 else "/zookeeper/config"
    request = znodes_pb2.WatchRequest(path=node, kind="WATCH_KIND_PERSISTENT", credentials=host.credentials)
    host.first_of(ZnodesStub(host.channel).Watch(request))


def watch_service(host, number):
    host.first_of(RegistryStub(host.channel).WatchService(registry_pb2.WatchServiceRequest(**service(host, number))))


def connect(host, number):
    ZnodesStub(host.new_channel()).Exists(znodes_pb2.ExistsRequest(path=path(host, number), credentials=host.credentials))


def locate(host, number):
    register(host, number)
    RingStub(host.channel).Locate(ring_pb2.LocateRequest(key=b"key", **service(host, number)))


def put_key(host, number, value=""):
    host.http("consul", "PUT", f"/v1/kv/{host.team}/{number}", value)


def consul_session(host, _):
    host.http("consul", "PUT", "/v1/session/create", '{"TTL": "1h"}')


def consul_service(host, number):
    host.http("consul", "PUT", f"/v1/agent/service/register?ns={host.team}", json.dumps({"Name": f"s{number}"}))


def set_configuration(host, number, value="1"):
    host.user.run("config", "set", f"{host.team}.v{number}", value)


def in_turn(*steps):
    return lambda host, number: steps[number % len(steps)](host, number)


# The resource, the protocol, and one step of the leak.
LEAKS = [
    ("nodes", "gRPC", lambda host, n: create(host, path(host, n))),
    ("nodes", "gRPC instances", register),
    ("nodes", "gRPC demand", report_demand),
    ("nodes", "ZooKeeper", lambda host, n: host.kazoo.create(path(host, n))),
    ("nodes", "Consul keys", put_key),
    ("nodes", "Consul instances", consul_service),
    ("nodes", "console", lambda host, n: host.http("console", "POST", f"/api/node?path={path(host, n)}", "")),
    ("nodes", "configuration", set_configuration),
    ("nodes", "all places", in_turn(put_key, register, acquire)),
    ("bytes", "gRPC", lambda host, n: create(host, path(host, n), VALUE)),
    ("bytes", "gRPC names", lambda host, n: create(host, path(host, n) + VALUE)),
    ("bytes", "ZooKeeper", lambda host, n: host.kazoo.create(path(host, n), VALUE.encode())),
    ("bytes", "Consul", lambda host, n: put_key(host, n, VALUE)),
    ("bytes", "configuration", lambda host, n: set_configuration(host, n, VALUE)),
    ("sessions", "gRPC", lambda host, _: host.new_session()),
    ("sessions", "gRPC locks", acquire),
    ("sessions", "gRPC elections", campaign),
    ("sessions", "gRPC instances", register),
    ("sessions", "ZooKeeper", lambda host, _: host.new_kazoo()),
    ("sessions", "Consul", consul_session),
    ("sessions", "all protocols", in_turn(consul_session, register, lambda host, _: host.new_kazoo())),
    ("watches", "gRPC", watch),
    ("watches", "ZooKeeper", lambda host, n: host.kazoo.exists(path(host, n), watch=lambda _: None)),
    ("connections", "gRPC", connect),
    ("connections", "ZooKeeper", lambda host, _: host.new_kazoo()),
    ("connections", "Consul", put_key),
    ("connections", "console", lambda host, _: host.http("console", "GET", f"/api/node?path=/apps/{host.team}")),
    ("writes", "gRPC", lambda host, n: create(host, path(host, n))),
    ("ring_bytes", "gRPC", locate),
    ("call_bytes", "gRPC", watch_service),
]


def leak(step, hosts, steps_max):
    """Returns the number of steps that succeeded, and the error that followed."""
    for number in range(steps_max + 1):
        try:
            step(hosts[number % len(hosts)], number)
        except grpc.RpcError as error:
            return number, error.details()
        except (RefusedError, KazooException) as error:
            return number, repr(error)
    raise AssertionError(f"the team is not refused after {steps_max} steps")


def test_each_leak_stops_at_its_limit_and_spares_the_other_team(stack, subtests):
    cluster = stack.enter_context(Shared(1))
    pay = cluster.team("pay")
    for row, (resource, protocol, step) in enumerate(LEAKS):
        limit, accepted = LIMITS[resource]
        with subtests.test(resource=resource, protocol=protocol):
            shop = cluster.team(f"shop{row}", *([f"--{resource.replace('_', '-')}={limit}"] if limit else []))
            with Host(shop, 2) as first, Host(shop, 3) as second, Host(pay, 2) as neighbour:
                steps, error = leak(step, [first, second], max(accepted))
                assert steps in accepted, error
                # ZooKeeper's errors have no text.
                if protocol != "ZooKeeper":
                    assert f"team {shop.name}" in error
                    assert (resource if limit else "client_memory_mb") in error
                step(neighbour, 100 + row)
                acquire(neighbour, 200 + row)
                findings = cluster.admin.attempt("cluster", "check").stdout
                assert re.search(f"team {shop.name} uses .* {resource}\n", findings)
                assert "team pay" not in findings
                # Most leaks need no session, and closing none is an error.
                closed = cluster.admin.attempt("session", "close", "--team", shop.name)
                assert closed.returncode == 0 or "no session matches" in closed.stderr


def test_an_admin_cleans_up_after_teams_have_taken_all_connections(stack):
    cluster = stack.enter_context(Shared(1, "--client-connections=64"))
    shop, pay = (stack.enter_context(Host(cluster.team(name), n)) for name, n in (("shop", 2), ("pay", 3)))
    assert leak(consul_session, [shop], 64)[0] == 48
    steps, error = leak(consul_session, [pay], 64)
    assert "client_connections" in error
    assert re.search("of 64 connections, and team shop uses the most", cluster.admin.attempt("cluster", "check").stdout)
    for selection in (["--team=shop", "--dry-run"], ["--identity=token:shop"]):
        assert len(cluster.admin.json("session", "close", *selection)["sessions"]) == 48
    usage = cluster.admin.usage()
    assert (usage["shop", "sessions"], usage["pay", "sessions"]) == (0, steps)


def test_usage_survives_a_restart_and_a_team_sees_only_its_own(stack):
    cluster = stack.enter_context(Shared(3))
    shop, pay = cluster.team("shop", "--sessions=6"), cluster.team("pay")
    host = stack.enter_context(Host(shop, 2))
    leak(consul_session, [host], 6)
    put_key(host, 0, VALUE)
    set_configuration(host, 0)

    def stored():
        return {key: used for key, used in shop.usage().items() if key[1] in ("nodes", "bytes", "sessions")}

    eventually(lambda: stored()["shop", "sessions"], 6)
    before = stored()
    assert {team for team, _ in before} == {"shop"}
    assert pay.json("session", "list")["sessions"] == []
    for index in range(3):
        cluster.kill(index, signal.SIGTERM)
        cluster.start(index)
    eventually(lambda: cluster.admin.attempt("cluster", "digest").returncode, 0)
    assert stored() == before
    assert leak(consul_session, [host], 6)[0] == 0
    cluster.admin.run("team", "set", "shop", "--sessions=8")
    cluster.root.run("sync")
    assert leak(consul_session, [host], 6)[0] == 2
