"""Tests the KEDA scaler: a service scales up from zero for waiting callers, grows with load, and scales to zero."""

import json
import os
import subprocess
import time
from collections.abc import Callable

import externalscaler_pb2 as keda
import grpc
from externalscaler_pb2_grpc import ExternalScalerStub

from quorate.v1 import registry_pb2 as registry
from quorate.v1.registry_pb2_grpc import RegistryStub

PORT = int(os.environ["QUORATE_PORT"])
TIMEOUT_S = 30
METADATA = {"service": "orders", "targetLoad": "0.5", "targetWaiting": "10"}
TRIGGER = keda.ScaledObjectRef(name="orders", namespace="shop", scalerMetadata=METADATA)


def channel(member: int) -> grpc.Channel:
    return grpc.insecure_channel(f"127.0.0.1:{PORT + 10 * member}")


SCALERS = [ExternalScalerStub(channel(member)) for member in range(3)]
SERVICES = RegistryStub(channel(0))


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, f"timed out after {TIMEOUT_S} s waiting until {what}"
        time.sleep(0.1)


def metric(name: str) -> list[float]:
    """Returns the metric's value as reported by each member."""
    request = keda.GetMetricsRequest(scaledObjectRef=TRIGGER, metricName=name)
    responses = [scaler.GetMetrics(request, wait_for_ready=True, timeout=10) for scaler in SCALERS]
    return [response.metricValues[0].metricValueFloat for response in responses]


def active() -> list[bool]:
    return [scaler.IsActive(TRIGGER, wait_for_ready=True, timeout=10).result for scaler in SCALERS]


def report_waiting(waiting: int) -> None:
    SERVICES.ReportDemand(registry.ReportDemandRequest(service="orders", caller="shop-1", waiting=waiting))


def report(load: int) -> None:
    reports = [registry.InstanceReport(instance_id=name, load=load) for name in ("a", "b")]
    SERVICES.Report(registry.ReportRequest(service="orders", reports=reports))


def register_all() -> None:
    for name in ("a", "b"):
        instance = registry.Instance(id=name, address="10.0.0.1", ports={"main": 80})
        SERVICES.Register(registry.RegisterRequest(service="orders", instance=instance))


def remove_all() -> None:
    for name in ("a", "b"):
        SERVICES.Deregister(registry.DeregisterRequest(service="orders", instance_id=name))


def trigger(**metadata: str) -> keda.ScaledObjectRef:
    return keda.ScaledObjectRef(name="jobs", scalerMetadata={"service": "jobs", **metadata})


def check_which_instances_count() -> None:
    def load_after(name: str, load: int, **fields: object) -> float:
        instance = registry.Instance(id=name, address="10.0.0.1", ports={"main": 80}, load=load, **fields)
        SERVICES.Register(registry.RegisterRequest(service="jobs", instance=instance))
        request = keda.GetMetricsRequest(scaledObjectRef=trigger(), metricName="quorate-load")
        return SCALERS[0].GetMetrics(request, timeout=10).metricValues[0].metricValueFloat

    assert load_after("a", 1000, version="v1", health=registry.HEALTH_CRITICAL) == 1, "panic mode sends it traffic"
    assert load_after("a", 1000, version="v1") == 1
    assert load_after("standby", 2000, version="v1", priority=1) == 1
    policy = ["service", "policy", "jobs", "--split", "v1=1", "--route", "header=x-tester,to=v3"]
    subprocess.run([os.environ["QUORATE"], "--endpoints", f"127.0.0.1:{PORT}", *policy], check=True, capture_output=True)
    assert load_after("excluded", 4000, version="v2") == 1
    assert load_after("routed", 8000, version="v3") == 9
    print("passed: only instances that receive traffic count")


def check_selection_and_activation() -> None:
    def is_active(**metadata: str) -> bool:
        return SCALERS[0].IsActive(trigger(**metadata), timeout=10).result

    def names(metric: str) -> list[str]:
        return [spec.metricName for spec in SCALERS[0].GetMetricSpec(trigger(metric=metric), timeout=10).metricSpecs]

    assert (names("waiting"), names("load"), len(names("typo"))) == (["quorate-waiting"], ["quorate-load"], 2)
    assert not is_active(metric="waiting"), "the load does not count for a trigger that selects the other metric"
    SERVICES.ReportDemand(registry.ReportDemandRequest(service="jobs", caller="shop-1", waiting=5))
    assert [is_active(metric="waiting", activationWaiting=threshold) for threshold in ("4", "5")] == [True, False]
    assert [is_active(metric="load", activationLoad=threshold) for threshold in ("8.5", "9")] == [True, False]
    for key, value in (("metric", "typo"), ("activationLoad", "-1")):
        error = SCALERS[0].IsActive.future(trigger(**{key: value}), timeout=10).exception()
        assert error and error.code() == grpc.StatusCode.INVALID_ARGUMENT and key in error.details(), error
    print("passed: a trigger selects a metric and its activation threshold")


def main() -> None:
    specs = SCALERS[0].GetMetricSpec(TRIGGER, wait_for_ready=True, timeout=TIMEOUT_S).metricSpecs
    assert [(spec.metricName, spec.targetSizeFloat) for spec in specs] == [
        ("quorate-load", 0.5),
        ("quorate-waiting", 10),
    ]
    until("all members serve", lambda: active() == [False] * 3)
    changes = SCALERS[1].StreamIsActive(TRIGGER, timeout=3 * TIMEOUT_S)
    assert next(changes).result is False, "the stream should start with the current state"

    report_waiting(25)
    assert active() == [True] * 3, "waiting callers should activate the service"
    assert next(changes).result is True
    assert metric("quorate-waiting") == [25] * 3
    command = [os.environ["QUORATE"], "--endpoints", f"127.0.0.1:{PORT}", "-o", "json", "service", "scale", "orders", "--dry-run"]
    assert json.loads(subprocess.check_output(command))["instances"] == 3

    register_all()
    assert metric("quorate-load") == [1] * 3, "instances without a load report should count as at the target load"
    report(900)
    until("all members report the load", lambda: metric("quorate-load") == [1.8] * 3)

    report_waiting(0)
    remove_all()
    assert active() == [True] * 3, "a busy service whose instances have all exited should stay active"
    assert metric("quorate-waiting") == [0] * 3
    register_all()
    report(0)
    until("the service is inactive", lambda: active() == [False] * 3)
    assert next(changes).result is False
    remove_all()
    assert active() == [False] * 3, "a service that was scaled to zero should stay there"

    try:
        SCALERS[0].IsActive(keda.ScaledObjectRef(name="orders"))
        raise AssertionError("a trigger without a service should be rejected")
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.INVALID_ARGUMENT and "service" in error.details(), error
    print("passed: the service scaled up from zero, grew with load and scaled back to zero")


main()
check_which_instances_count()
check_selection_and_activation()
