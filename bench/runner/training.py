"""Puts a mixed load on an instrumented server, to collect the profile for profile-guided optimisation.

The load must exercise every hot path, because the compiler optimises for size wherever the profile shows no activity.
Members are never killed, because they write their profile only on a clean exit.
"""

import argparse
import http.client
import json
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager

from . import programs
from .client import Client, milliseconds
from .cluster import Cluster
from .comparison import Workload
from .measurements.throughput import WORKLOADS
from .programs import Command
from .run import BenchmarkError, Run
from .systems import HOST, VOTERS, Member, Quorate

SESSION_WORKLOADS = [
    *WORKLOADS,
    *(Workload("", "", operation, 256, ("open 8", "populate")) for operation in ("create", "get-local")),
    Workload("", "", "churn", 16, ("open 16", "populate")),
]
UNARY_WORKLOAD = Workload("", "", "unary", 64, ("open 8", "populate"))
LARGE_WRITES = 100
# With these nodes, a restart covers the writing and loading of a checkpoint.
NODES = 100_000
INSTANCES = 300
SUBSCRIBERS_PER_API = 100
CONSUL_READS = ("kv/key", "kv/key?consistent", "kv/key?index=1", "health/service/web?passing", "catalog/service/web")
# A header, and a question for the A records of web.service.consul.
DNS_QUERY = b"\0\1\1\0\0\1\0\0\0\0\0\0" + b"\3web\7service\6consul\0\0\1\0\1"


def train(run: Run, _: argparse.Namespace) -> None:
    rust = programs.rust()
    with stopping_cleanly(Quorate()) as cluster:
        run.log("training with gRPC")
        load(run, cluster, rust, [*SESSION_WORKLOADS, UNARY_WORKLOAD], seconds=3)
        run.log("training with a large tree, subscribers and a restart")
        with Client(rust, cluster) as client:
            client.call("open", 1)
            client.call("fill", run.count(NODES), 1000)
            client.call("services", 1, run.count(INSTANCES))
            for api in "xds", "registry":
                client.call("subscribers", api, run.count(SUBSCRIBERS_PER_API), 1)
            client.call("repeat", "register", 1, milliseconds(run.seconds(3)))
        cluster.stop(cluster.members[0])
        cluster.start(cluster.members[0])
        cluster.leader()

    with tempfile.TemporaryDirectory() as directory:
        run.log("training with TLS")
        # This command connects to nothing, so it needs no endpoint.
        subprocess.run(
            [*rust, "quorate", "none"],
            input=f"certificates {directory} {VOTERS}\n",
            text=True,
            check=True,
            stdout=subprocess.DEVNULL,
        )
        flags = [f"--tls-certificate={directory}/{{id}}.pem", f"--tls-key={directory}/{{id}}-key.pem"]
        flags += [f"--tls-client-ca={directory}/ca.pem", "--client-tls=required", "--peer-tls=required"]
        with stopping_cleanly(Quorate(*flags)) as cluster:
            load(run, cluster, [*rust, "--certificates", directory], SESSION_WORKLOADS, seconds=0.5)

    with stopping_cleanly(Quorate(frontends=("zookeeper", "consul", "dns"))) as cluster:
        run.log("training with ZooKeeper's protocol, Consul's API and DNS")
        load(run, cluster, rust, SESSION_WORKLOADS, seconds=1, frontend="zookeeper")
        for member in cluster.members:
            load_like_consul(member, run.count(300))


def load_like_consul(member: Member, rounds: int) -> None:
    """Does without the benchmark's Go client, because a build has no Go."""
    api = http.client.HTTPConnection(HOST, member.ports["consul"], timeout=60)
    with closing(api), socket.socket(type=socket.SOCK_DGRAM) as dns:
        dns.settimeout(api.timeout)
        for number in range(rounds):
            instance = json.dumps({"Name": "web", "ID": f"{member.id}-{number % 7}", "Address": f"192.0.2.{number % 7}"})
            writes = [("PUT", path, instance) for path in ("agent/service/register", "kv/key")]
            for method, path, body in [*writes, *(("GET", path, "") for path in CONSUL_READS * 2)]:
                api.request(method, f"/v1/{path}", body)
                response = api.getresponse()
                text = response.read()
                if response.status != http.HTTPStatus.OK:
                    raise BenchmarkError(f"{method} {path} has the status {response.status}: {text!r}")
                dns.sendto(DNS_QUERY, (HOST, member.ports["dns"]))
                dns.recv(512)


@contextmanager
def stopping_cleanly(system: Quorate) -> Iterator[Cluster]:
    with Cluster(system) as cluster:
        yield cluster
        for member in cluster.members:
            cluster.stop(member)


def load(
    run: Run, cluster: Cluster, program: Command, workloads: list[Workload], seconds: float, frontend: str | None = None
) -> None:
    duration = milliseconds(run.seconds(seconds))
    for workload in workloads:
        with Client(program, cluster, cluster.members_for(workload.role), frontend) as client:
            for command in workload.opening:
                client.call(command)
            client.call("repeat", workload.operation, workload.callers, duration)
    with Client(program, cluster, frontend=frontend) as client:
        client.call("open", 1)
        client.call("large-writes", run.count(LARGE_WRITES))
        client.call("repeat", "set", 1, duration)
