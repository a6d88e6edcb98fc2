"""Timeouts, limits, retries and ejection."""

import time

import pytest

from support.polling import eventually

covers = pytest.mark.covers
EJECTION = "--eject-after and its options"


@covers("--request-timeout", "timeout_ms")
def test_a_slow_call_times_out(service, callers, others):
    service.add("slow").delay = 2
    service.policy("--request-timeout=200ms")
    others.open()
    others.expect(lambda caller: caller.count(1), {"slow": 1})
    callers.open()
    callers.expect(lambda caller: caller.count(1), {"DEADLINE_EXCEEDED": 1})
    service.policy("--request-timeout=0s")
    callers.expect(lambda caller: caller.count(1), {"slow": 1})


@covers("--rate-limit", "rate_limit.per_second", "rate_limit.burst")
def test_the_rate_limit_admits_a_burst_and_then_refills(service, callers):
    instance = service.add("a")
    service.policy("--rate-limit=1:20")
    callers.open()

    def check(caller):
        since = time.monotonic()
        results = caller.count(200)
        assert set(results) == {"a", "RESOURCE_EXHAUSTED"}
        assert 20 <= instance.arrivals[caller.language] <= 20 + time.monotonic() - since
        eventually(lambda: caller.count(1), {"a": 1})

    callers.each(check)


@covers("--circuit-breaker", "circuit_breaker.requests", "circuit_breaker.pending")
def test_the_circuit_breaker_limits_running_and_waiting_calls(service, callers, others):
    instance = service.add("a")
    service.policy("--circuit-breaker=2:3")
    instance.delay = 1
    callers.open()
    callers.expect(lambda caller: caller.count(9, concurrency=9), {"a": 5, "RESOURCE_EXHAUSTED": 4})
    others.open()
    others.expect(lambda caller: caller.count(9, concurrency=9), {"a": 2, "UNAVAILABLE": 7})


def retries(caller, instance, calls):
    before = instance.arrivals[caller.language]
    assert caller.count(calls, concurrency=1) == {"UNAVAILABLE": calls}
    return instance.arrivals[caller.language] - before - calls


@covers("--retries", "retry_budget.attempts_max")
def test_only_idempotent_calls_are_repeated(service, callers, others):
    instance = service.add("a")
    instance.fails = True

    def check(group, expected, *options):
        group.open(*options)
        assert group.each(lambda caller: retries(caller, instance, 3)) == [expected] * len(group.members)

    check(callers, 0)
    service.policy("--retries=1000:100:4")
    check(callers, 0)
    check(callers, 9, "idempotent")
    check(others, 0, "idempotent")


@covers("--retries", "retry_budget.permille", "retry_budget.per_second_min")
@pytest.mark.parametrize(("permille", "per_second"), [(200, 0), (0, 1)])
def test_retries_stay_within_their_budget(service, callers, permille, per_second):
    instance = service.add("a")
    instance.fails = True
    service.policy(f"--retries={permille}:{per_second}:3")
    callers.open("idempotent")

    def check(caller):
        since = time.monotonic()
        made = retries(caller, instance, 100)
        # A budget may save up the allowance of ten seconds.
        assert 0 < made <= 100 * permille / 1000 + per_second * (10 + time.monotonic() - since)

    callers.each(check)


def start_failing(service, callers, failing, *policy):
    instances = {name: service.add(name) for name in "abcd"}
    service.policy(*policy)
    callers.open()
    callers.reach(*instances)
    for name in failing:
        instances[name].fails = True
    return instances


@covers(EJECTION, "outlier.failures")
def test_an_instance_is_ejected_after_consecutive_failures(service, callers):
    start_failing(service, callers, "a", "--eject-after=7", "--eject-for=5m")
    failures = callers.each(lambda caller: caller.count(100, concurrency=1)["UNAVAILABLE"])
    assert failures == [7] * len(callers.members)
    callers.each(lambda caller: caller.expect_shares(dict.fromkeys("bcd", 1 / 3)))


@covers(EJECTION, "outlier.ejected_permille_max")
def test_only_a_part_of_the_instances_is_ejected(service, callers):
    start_failing(service, callers, "ab", "--ejected-max=250", "--eject-for=5m")
    callers.each(lambda caller: caller.expect_shares(dict.fromkeys(["UNAVAILABLE", "c", "d"], 1 / 3)))


@covers(EJECTION, "outlier.failures")
def test_errors_move_no_call_to_a_release_without_weight(service, callers):
    current = service.add("current", "--release=v1")
    service.add("rolled-back", "--release=v2")
    service.policy("--split=v1=100,v2=0", "--eject-for=5m")
    callers.open()
    callers.reach("current")
    for result in ("UNAVAILABLE", "current"):
        current.fails = result == "UNAVAILABLE"
        assert callers.each(lambda caller: caller.count(20, concurrency=1)) == [{result: 20}] * len(callers.members)


@covers(EJECTION, "outlier.ejection_ms")
def test_an_ejection_lasts_as_long_as_the_policy_says(service, callers):
    instances = start_failing(service, callers, "a", "--eject-for=5m", "--slow-start=0s")
    callers.reach(*"bcd")
    instances["a"].fails = False
    # Longer than the default.
    time.sleep(11)
    callers.reach(*"bcd")


@covers("--slow-start", "outlier.slow_start_ms")
@pytest.mark.parametrize(("slow_start", "weight"), [("0s", 1), ("30m", 0.1)])
def test_an_ejected_instance_returns_with_a_tenth_of_its_weight(service, callers, slow_start, weight):
    policy = ["--balancing=weighted-round-robin", "--eject-for=2s", f"--slow-start={slow_start}"]
    instances = start_failing(service, callers, "a", *policy)
    callers.reach(*"bcd")
    instances["a"].fails = False
    shares = {name: (weight if name == "a" else 1) / (3 + weight) for name in instances}
    callers.each(lambda caller: caller.expect_shares(shares))
