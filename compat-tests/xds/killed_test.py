"""Kills the member that serves xDS while clients are under load. No call may fail, no client may reconnect to a backend,
and the clients must receive updates again after the member restarts.
"""

import os
import subprocess
import sys
import time

import grpc
from callers import WORK, Clients, Instances, Load
from ports import free_port

from quorate.v1 import registry_pb2, registry_pb2_grpc

CALLS = int(os.environ.get("CALLS", "4000"))


class Members:
    """A three-member cluster with one process per member."""

    def __init__(self):
        ports = [[free_port() for _ in range(3)] for _ in range(3)]
        self.endpoints = [f"127.0.0.1:{client}" for client, _, _ in ports]
        initial_members = ",".join(
            f"{index + 1}=127.0.0.1:{peer}/127.0.0.1:{client}" for index, (client, peer, _) in enumerate(ports)
        )
        self.commands = [
            [os.environ["QUORATED"], "serve", "--member-id", str(index + 1), "--initial-cluster", initial_members]
            + ["--data-dir", os.path.join(WORK, f"member-{index + 1}"), "--disk-reserve-mb", "16"]
            + ["--client-listen", f"127.0.0.1:{client}", "--peer-listen", f"127.0.0.1:{peer}"]
            + ["--http-listen", f"127.0.0.1:{http}"]
            for index, (client, peer, http) in enumerate(ports)
        ]
        self.processes = [None] * 3
        for index in range(3):
            self.start(index)

    def start(self, index):
        with open(os.path.join(WORK, f"member-{index + 1}.log"), "a", encoding="utf-8") as log:
            self.processes[index] = subprocess.Popen(self.commands[index], stdout=log, stderr=log)

    def kill(self, index):
        self.processes[index].kill()
        self.processes[index].wait()


def wait_until_ready(registry):
    deadline = time.monotonic() + 60
    while True:
        try:
            registry.ListServices(registry_pb2.ListServicesRequest(), timeout=2)
            return
        except grpc.RpcError:
            assert time.monotonic() < deadline, "the cluster did not become ready within 60 s"
            time.sleep(0.1)


def main():
    members = Members()
    registries = [registry_pb2_grpc.RegistryStub(grpc.insecure_channel(endpoint)) for endpoint in members.endpoints]
    for registry in registries:
        wait_until_ready(registry)
    # The clients know only the first member, so they cannot fail over.
    clients = Clients(members.endpoints[0])
    try:
        instances = Instances(registries[1], "steady")
        expected = [instances.start(name) for name in ("a", "b", "c")]
        callers = clients.of("steady")
        for caller in callers.values():
            caller.wait_for_backends(expected)
        before = set(instances.connections)
        with Load(callers, CALLS) as load:
            time.sleep(1)
            members.kill(0)
            time.sleep(5)
        print(f"  {load.check()} calls while a member was killed, and none failed")
        assert instances.connections == before, instances.connections - before
        members.start(0)
        expected.append(instances.start("d"))
        took = {name: caller.wait_for_backends(expected) for name, caller in callers.items()}
        print("  updates after the restart: " + ", ".join(f"{name} {seconds:.1f} s" for name, seconds in took.items()))
        print("passed: killing the xDS member does not affect calls")
    finally:
        clients.stop()
        for process in members.processes:
            process.kill()
    sys.stdout.flush()
    os._exit(0)  # do not wait for gRPC's background threads


main()
