"""Starts a cluster whose members can be killed one by one."""

import os
import subprocess
import time

import grpc
from callers import WORK
from ports import free_port

from quorate.v1 import registry_pb2


class Members:
    """A three-member cluster with one process per member."""

    def __init__(self, name):
        self.name = name
        ports = [[free_port() for _ in range(3)] for _ in range(3)]
        self.endpoints = [f"127.0.0.1:{client}" for client, _, _ in ports]
        initial_members = ",".join(
            f"{index + 1}=127.0.0.1:{peer}/127.0.0.1:{client}" for index, (client, peer, _) in enumerate(ports)
        )
        self.commands = [
            [os.environ["QUORATED"], "serve", "--member-id", str(index + 1), "--initial-cluster", initial_members]
            + ["--data-dir", os.path.join(WORK, f"{self.name}-{index + 1}"), "--disk-reserve-mb", "16"]
            + ["--client-listen", f"127.0.0.1:{client}", "--peer-listen", f"127.0.0.1:{peer}"]
            + ["--http-listen", f"127.0.0.1:{http}"]
            for index, (client, peer, http) in enumerate(ports)
        ]
        self.processes = [None] * 3
        for index in range(3):
            self.start(index)

    def start(self, index):
        with open(os.path.join(WORK, f"{self.name}-{index + 1}.log"), "a", encoding="utf-8") as log:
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
