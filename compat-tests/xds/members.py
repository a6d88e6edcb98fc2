"""Waits until a channel reaches a member that serves."""

import time

import grpc

from quorate.v1 import registry_pb2


def wait_until_ready(registry):
    deadline = time.monotonic() + 60
    while True:
        try:
            registry.ListServices(registry_pb2.ListServicesRequest(), timeout=2)
            return
        except grpc.RpcError:
            assert time.monotonic() < deadline, "the cluster did not become ready within 60 s"
            time.sleep(0.1)
