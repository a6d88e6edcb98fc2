"""Tests service discovery over xDS with unmodified gRPC and Envoy clients. run.sh starts the cluster."""

import os
import random
import subprocess
import sys
import time
import urllib.request

import grpc
from callers import CALL_TIMEOUT, ENVOY, NODE, OTHER_METHOD, ZONE, Clients, Instances, Load, quorate, xds_clients
from linked import Linked
from selection import selected_tests

from quorate.v1 import registry_pb2, registry_pb2_grpc, ring_pb2, ring_pb2_grpc

PORT = int(os.environ["QUORATE_PORT"])
ENDPOINTS = ",".join(f"127.0.0.1:{PORT + 10 * member}" for member in range(3))
CALLS = int(os.environ.get("CALLS", "4000"))  # per client
CHANGES = int(os.environ.get("CHANGES", "8"))
KEYS = int(os.environ.get("KEYS", "1000"))
RANDOM_CHANGES = int(os.environ.get("RANDOM_CHANGES", "20"))
SEED = int(os.environ.get("SEED", "1"))


def test_clients_track_added_and_removed_instances(registry, callers_of):
    service = "orders"
    instances = Instances(registry, service)
    callers = callers_of(service)
    first = instances.start("a")
    for caller in callers.values():
        caller.wait_for_backends([first])
    second = instances.start("b")
    took = {name: caller.wait_for_backends([first, second]) for name, caller in callers.items()}
    print("  joined: " + ", ".join(f"{name} {1000 * seconds:.0f} ms" for name, seconds in took.items()))
    instances.remove("a")
    for caller in callers.values():
        caller.wait_for_backends([second])
    instances.stop()


def test_no_call_fails_while_instances_change(registry, callers_of):
    service = "changing"
    instances = Instances(registry, service)
    instances.start("steady")
    callers = callers_of(service)
    for caller in callers.values():
        caller.responders(1)
    with Load(callers, CALLS) as load:
        for change in range(CHANGES):
            instances.start(f"i-{change}")
            if change > 0:
                instances.remove(f"i-{change - 1}")
    print(f"  {load.check()} calls during {2 * CHANGES - 1} changes, and none failed")
    instances.stop()


def test_keys_have_one_owner(registry, callers_of):
    service = "keyed"
    instances = Instances(registry, service)
    policy = registry_pb2.Policy(balancing=registry_pb2.BALANCING_RING_HASH)
    registry.SetPolicy(registry_pb2.SetPolicyRequest(service=service, policy=policy), timeout=CALL_TIMEOUT)
    for number in range(5):
        instances.start(f"i-{number}", weight=1 + number % 3)
    callers = callers_of(service)
    rings = ring_pb2_grpc.RingStub(grpc.insecure_channel(f"127.0.0.1:{PORT}"))
    keys = [f"customer-{number}" for number in range(KEYS)]

    def owner(key):
        located = rings.Locate(ring_pb2.LocateRequest(service=service, key=key.encode()), timeout=CALL_TIMEOUT).owners[0]
        return f"{located.address}:{located.ports['main']}"

    for change in ("before", "after"):
        owners = [owner(key) for key in keys]
        for name, caller in callers.items():
            began = time.monotonic()
            while (reached := caller.responders(len(keys), keys)) != owners:
                misrouted = sum(one != other for one, other in zip(reached, owners))
                assert time.monotonic() - began < 20, f"{name}: {misrouted} keys misrouted {change} a change"
        if change == "before":
            instances.remove("i-1")
            instances.start("i-9", weight=2)
    instances.stop()


def test_a_traffic_split_follows_its_weights(registry, callers_of):
    service = "split"
    instances = Instances(registry, service)
    new = instances.start("new", version="2")
    instances.start("old", version="1")
    parts = [registry_pb2.TrafficSplit(version="1", weight=90), registry_pb2.TrafficSplit(version="2", weight=10)]
    policy = registry_pb2.Policy(split=parts)
    registry.SetPolicy(registry_pb2.SetPolicyRequest(service=service, policy=policy), timeout=CALL_TIMEOUT)
    callers = callers_of(service)
    for name, caller in callers.items():
        caller.responders(10)
        time.sleep(0.2)
        share = caller.responders(CALLS).count(new) / CALLS
        # Allow five standard deviations of the binomial distribution.
        assert abs(share - 0.1) < 5 * (0.09 / CALLS) ** 0.5, f"{name}: {share:.3f} instead of 0.1"
    instances.stop()


def test_failover_order_is_zone_then_cluster_then_linked_cluster(registry, callers_of):
    service = "everywhere"
    policy = registry_pb2.SetPolicyRequest(service=service, policy=registry_pb2.Policy(zone_aware=True))
    registry.SetPolicy(policy, timeout=CALL_TIMEOUT)
    own = Instances(registry, service)
    with Linked(f"127.0.0.1:{PORT}", service) as remote:
        others = Instances(remote, service)
        linked = others.start("there")
        far = own.start("far", locality=registry_pb2.Locality(zone="far"))
        near = own.start("near", locality=registry_pb2.Locality(zone=ZONE))
        callers = callers_of(service)
        for expected, leaving in ((near, "near"), (far, "far"), (linked, None)):
            for caller in callers.values():
                caller.wait_for_backends([expected])
            if leaving:
                own.remove(leaving)
        back = own.start("back")
        for caller in callers.values():
            caller.wait_for_backends([back])
        others.stop()
    own.stop()


def test_routes_select_releases_by_path_and_header(registry, callers_of):
    service = "routed"
    instances = Instances(registry, service)
    one, two, three = (instances.start(f"i-{number}", version=f"v{number}") for number in (1, 2, 3))
    routes = ["prefix=/tests.Other/,header=x-team:blue,to=v3", "prefix=/tests.Other/,to=v2", "header=x-debug,to=v2,to=v3"]
    quorate(ENDPOINTS, "service", "policy", service, "--split", "v1=1", *(f"--route={route}" for route in routes))
    callers = callers_of(service).values()
    for caller in callers:
        caller.wait_for_backends([one])
        caller.calling(headers={"x-team": "blue"}).wait_for_backends([one])
        caller.calling(OTHER_METHOD, {"x-team": "blue"}).wait_for_backends([three])
        caller.calling(OTHER_METHOD, {"x-team": "red"}).wait_for_backends([two])
        caller.calling(headers={"x-debug": "1"}).wait_for_backends([two, three])
    instances.remove("i-3")
    for caller in callers:
        caller.calling(OTHER_METHOD, {"x-team": "blue"}).wait_for_backends([two])
    quorate(ENDPOINTS, "service", "policy", service, "--route=")
    for caller in callers:
        caller.calling(OTHER_METHOD).wait_for_backends([one])
    instances.stop()


def test_services_are_reached_by_host_name_and_by_the_name_quorate(registry, callers_of):
    for namespace, service, target in [("shop", "rpc", "rpc.shop"), ("default", "quorate", "quorate")]:
        instances = Instances(registry, service, namespace)
        address = instances.start("a")
        for name in (target, f"{service}.{namespace}.svc.quorate.internal:80"):
            for caller in callers_of(name).values():
                caller.wait_for_backends([address])
        instances.stop()


def test_no_call_fails_during_random_changes(registry, callers_of):
    """Changes the split, the routes, the policy and the instances. Retries are off, so that they hide no failure."""
    service, choice = "random", random.Random(SEED)
    instances, registered = Instances(registry, service), {"i-0"}
    instances.start("i-0", version="v1")

    def policy(*options):
        quorate(ENDPOINTS, "service", "policy", service, *options)

    def releases():
        return choice.sample(["v1", "v2", "v3", "v4"], choice.randint(1, 3))

    def change_split():
        weights = [choice.randint(1, 9), choice.randint(0, 2), 0]
        split = ",".join(f"{release}={weight}" for release, weight in zip(releases(), weights))
        policy("--split=" + choice.choice([split, split, ""]))

    def change_routes():
        conditions = choice.sample(["prefix=/tests.Who/", "prefix=/tests.Other/", "header=quorate-key"], choice.randint(0, 2))
        policy("--route=", *(f"--route={condition},to={',to='.join(releases())}" for condition in conditions))

    def change_policy():
        balancing = choice.choice(["round-robin", "weighted-round-robin", "random", "least-request", "ring-hash", "maglev"])
        timeout, breaker = choice.choice(["0s", "30s"]), choice.choice(["none", "100:100"])
        policy("--balancing", balancing, "--request-timeout", timeout, "--circuit-breaker", breaker)

    def change_instances():
        name = f"i-{choice.randrange(4)}"
        fields = {"version": releases()[0], "weight": choice.randint(1, 3), "protocol": choice.choice(["", "grpc"])}
        if name in registered and len(registered) > 1:
            # The server keeps running, as it would while it drains.
            registry.Deregister(registry_pb2.DeregisterRequest(service=service, instance_id=name), timeout=CALL_TIMEOUT)
            registered.remove(name)
        else:
            (instances.register if name in instances.servers else instances.start)(name, **fields)
            registered.add(name)

    policy("--retries", "0:0:1")
    callers = callers_of(service)
    # Node's ring hash balancer can lose the first call to a new cluster: see docs/mesh.md.
    callers.pop("node", None)
    for caller in callers.values():
        caller.responders(1)
    with Load(callers, CALLS) as load:
        for change in range(1, RANDOM_CHANGES + 1):
            choice.choice([change_split, change_routes, change_policy, change_instances, change_instances])()
            load.wait_for_calls(CALLS * change // RANDOM_CHANGES)
    print(f"  {load.check()} calls during {RANDOM_CHANGES} random changes with seed {SEED}, and none failed")
    policy("--route=", "--split=", "--balancing", "round-robin")
    for caller in callers.values():
        caller.wait_for_backends([instances.servers[name][1] for name in registered])
    instances.stop()


def test_no_client_sent_a_nack():
    expected = {"grpcio", *(["node"] if NODE else []), *(["envoy-delta", "envoy-sotw"] if ENVOY else [])}
    clients = xds_clients(ENDPOINTS, expected)
    assert {client["node"] for client in clients} == expected, clients
    for client in clients:
        assert not client["refusals"], client
        assert client["accepted_ms"], client
    # A later ACK clears a NACK from that list, but not from the counter.
    for member in range(3):
        with urllib.request.urlopen(f"http://127.0.0.1:{PORT + 10 * member + 80}/metrics", timeout=CALL_TIMEOUT) as metrics:
            assert "quorate_xds_refusals_total 0" in metrics.read().decode().splitlines(), f"member {member + 1} received a NACK"


def main():
    registry = registry_pb2_grpc.RegistryStub(grpc.insecure_channel(f"127.0.0.1:{PORT}"))
    clients = Clients(ENDPOINTS)
    failed = []
    try:
        for name, test in selected_tests(globals()):
            arguments = [registry, clients.of][: test.__code__.co_argcount]
            began = time.monotonic()
            try:
                test(*arguments)
                print(f"passed: {name} ({time.monotonic() - began:.1f} s)", flush=True)
            except (AssertionError, OSError, grpc.RpcError, subprocess.CalledProcessError) as error:
                failed.append(name)
                print(f"FAILED: {name}: {error}", flush=True)
        if failed:
            print(quorate(ENDPOINTS, "xds", "clients"))
            for proxy in clients.envoys.values():
                print(proxy.tail())
    finally:
        try:
            clients.stop()
        except AssertionError as error:
            failed.append("clients")
            print(f"FAILED: {error}")
    sys.stdout.flush()
    os._exit(1 if failed else 0)  # do not wait for gRPC's background threads


main()
