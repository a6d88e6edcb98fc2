"""Each algorithm spreads calls as documented, and all libraries agree on the owners of keys."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from quorate.v1 import registry_pb2, registry_pb2_grpc
from support.polling import TIMEOUT

from .caller import BATCH, TOLERANCE, Caller

covers = pytest.mark.covers
BY_COST = "least-request, peak-ewma, least-load"
RING = "ring-hash and its options"


def add_weighted(service):
    return [service.add(name, f"--weight={weight}") for name, weight in {"a": 1, "b": 3, "c": 6}.items()]


@covers("round-robin, also weighted", "BALANCING_ROUND_ROBIN", "BALANCING_WEIGHTED_ROUND_ROBIN")
@pytest.mark.parametrize("balancing", ["round-robin", "weighted-round-robin"])
def test_round_robin_matches_the_traffic(service, callers, balancing):
    service.add("light", "--weight=1")
    service.add("heavy", "--weight=99")
    service.policy(f"--balancing={balancing}")
    callers.open()
    callers.follow_traffic("light", "heavy")


@covers("random, also weighted", "BALANCING_RANDOM", "BALANCING_WEIGHTED_RANDOM")
@pytest.mark.parametrize("balancing", ["random", "weighted-random"])
def test_random_picks_match_the_traffic(service, callers, balancing):
    add_weighted(service)
    service.policy(f"--balancing={balancing}")
    callers.open()
    callers.follow_traffic("a", "b", "c")


@covers(BY_COST, "BALANCING_LEAST_REQUEST")
def test_least_request_avoids_an_instance_that_holds_calls(service, callers):
    free, stuck = service.add("free"), service.add("stuck")
    service.policy("--balancing=least-request")
    callers.open()
    callers.reach("free", "stuck")
    free.arrivals.clear()
    stuck.arrivals.clear()
    stuck.responsive.clear()
    with ThreadPoolExecutor() as thread:
        calls = thread.submit(callers.each, lambda caller: caller.count(200, concurrency=16))
        try:
            # Round robin would have all 16 callers stuck after 32 calls.
            callers.expect(lambda caller: free.arrivals[caller.language] + stuck.arrivals[caller.language], 200)
        finally:
            stuck.responsive.set()
        calls.result()


@covers(BY_COST)
def test_least_request_follows_the_weights_while_all_are_idle(service, callers):
    add_weighted(service)
    service.policy("--balancing=least-request")
    callers.open()
    shares = service.traffic()
    callers.each(lambda caller: caller.expect_shares(shares, concurrency=1))


@covers(BY_COST, "BALANCING_PEAK_EWMA")
def test_peak_ewma_avoids_a_slow_instance(service, callers):
    service.add("fast")
    slow = service.add("slow")
    slow.delay = 0.5
    service.policy("--balancing=peak-ewma")
    callers.open()
    callers.expect(lambda caller: "slow" in caller.count(8), True)
    callers.expect(lambda caller: caller.count(30, concurrency=1), {"fast": 30})


@covers(BY_COST, "BALANCING_LEAST_LOAD")
def test_least_load_follows_the_reports(stack, cluster, service, callers):
    registry = registry_pb2_grpc.RegistryStub(stack.enter_context(grpc.insecure_channel(cluster.endpoints[0])))
    service.add("a")
    service.add("b")
    service.policy("--balancing=least-load")
    callers.open()
    for idle, busy in ("ab", "ba"):
        reports = [{"instance_id": idle, "load": 100}, {"instance_id": busy, "load": 900}]
        registry.Report(registry_pb2.ReportRequest(service=service.name, reports=reports), timeout=TIMEOUT)
        callers.expect(lambda caller, idle=idle: caller.count(200)[idle] > 120, True)
        shares = {idle: 0.76, busy: 0.24}
        callers.each(lambda caller, shares=shares: caller.expect_shares(shares))


@covers(RING, "BALANCING_RING_HASH")
def test_keys_reach_their_owners_while_instances_join_and_leave(service, callers):
    add_weighted(service)
    service.policy("--balancing=ring-hash")
    callers.open()
    before = callers.follow_ring()
    service.add("new", "--weight=3")
    assert {owner for _, owner in callers.follow_ring().items() - before.items()} == {"new"}
    service.run("drain", "new")
    assert callers.follow_ring() == before


@covers(RING, "ring_points_min", "ring_points_max", "keys.points_per_weight")
@pytest.mark.parametrize("option", ["--ring-points=5000:100000", "--ring-points=0:40", "--points-per-weight=7"])
def test_keys_follow_the_size_of_the_ring(service, callers, option):
    add_weighted(service)
    service.policy("--balancing=ring-hash", "--points-per-weight=auto")
    callers.open()
    before = callers.follow_ring()
    service.policy(option)
    assert callers.follow_ring() != before


@covers(RING, "keys.RING_KEY_ADDRESS", "keys.RING_KEY_ID")
@pytest.mark.parametrize("ring_key", ["address", "id"])
def test_only_a_ring_of_ids_keeps_keys_at_a_new_address(service, callers, ring_key):
    old, *_ = add_weighted(service)
    service.policy("--balancing=ring-hash", f"--ring-key={ring_key}")
    callers.open()
    before = callers.follow_ring()
    service.add(old.name, "--generation=1")
    old.stop()
    assert (callers.follow_ring() == before) == (ring_key == "id")


@covers("maglev", "BALANCING_MAGLEV")
def test_maglev_gives_a_key_one_owner_in_all_libraries(service, callers):
    add_weighted(service)
    service.policy("--balancing=maglev")
    callers.open()
    keys = [f"key-{number}" for number in range(6000)]
    batches = [keys[start : start + BATCH] for start in range(0, len(keys), BATCH)]
    first, *rest = callers.each(lambda caller: dict(pair for batch in batches for pair in caller.call(batch)))
    assert [len(owners.items() - first.items()) for owners in rest] == [0] * len(rest)
    shares = {name: count / len(keys) for name, count in Counter(first.values()).items()}
    assert shares == pytest.approx(service.traffic(), abs=TOLERANCE)


@covers("--split")
@pytest.mark.parametrize("balancing", ["ring-hash", "maglev"])
def test_a_key_has_one_owner_under_a_split_and_zones(service, callers, balancing):
    for name, release in {"a": "v1", "b": "v1", "c": "v2", "d": "v2"}.items():
        service.add(name, f"--release={release}", "--zone=near")
    service.add("far", "--release=v1", "--zone=far")
    service.policy(f"--balancing={balancing}", "--split=v1=60,v2=40", "--zone-aware=true")
    callers.open()
    first, *rest = callers.each(Caller.owners) + callers.each(Caller.owners)
    assert set(first.values()) == set(service.traffic())
    assert [len(owners.items() - first.items()) for owners in rest] == [0] * len(rest)


@covers("--key-failover", "keys.failover")
def test_keys_leave_a_failing_owner_only_with_key_failover(service, callers):
    _, failing, _ = add_weighted(service)
    service.policy("--balancing=ring-hash", "--eject-for=5m")
    callers.open()
    owners = callers.follow_ring()
    failing.fails = True
    expected = {key: "UNAVAILABLE" if owner == failing.name else owner for key, owner in owners.items()}
    assert all(found == expected for found in callers.each(Caller.owners))

    # Each key must go where it would if its owner had left the ring.
    service.run("maintenance", failing.name)
    successors = service.owners()
    service.run("resume", failing.name)
    service.policy("--key-failover=true")
    callers.open()
    # Concurrent calls would also spill over from a busy owner.
    callers.expect(lambda caller: len(caller.owners(concurrency=1).items() - successors.items()), 0)
