"""Registers many instances through the Go library, and fails if one is lost when the leader is killed."""

import argparse
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from .. import programs
from ..client import Client
from ..cluster import Cluster, cores_used
from ..run import BenchmarkError, Figures, Run, describe, save_json
from ..systems import VOTERS, Quorate

SERVICES = 1000
REPLACEMENTS_PER_SECOND = 20
# The length of each phase: without clients, with idle ones, and in a deploy.
PHASE_SECONDS = 18
# A busy member delays a service's updates for up to a second.
QUIET_SECONDS = 1.5


def check(run: Run, options: argparse.Namespace) -> None:
    least = max(SERVICES, options.clients)
    if options.instances < least:
        raise BenchmarkError(f"--instances must be at least {least}, so that each service and client has one")
    fleet = Fleet(options.instances, options.clients, subscriptions=3, observers=options.observers)
    with fleet.empty_cluster() as client:
        costs = fleet.register(run, client)
        failover = fleet.kill_leader(run, client)
    run.log(f"  {describe(failover)}")
    save_json(options.output, costs | failover)


@dataclass(frozen=True)
class Fleet:
    instances: int
    clients: int
    # The number of services that each client subscribes to.
    subscriptions: int
    # If there are observers, they serve all clients.
    observers: int = 0

    @contextmanager
    def empty_cluster(self) -> Iterator[Client]:
        """Starts a cluster with the observers and a full change log, and the program that will hold the fleet."""
        with Cluster(Quorate()) as cluster, Client(programs.go(), cluster) as client:
            for _ in range(self.observers):
                observer = cluster.add()
                cluster.start(observer)
                client.call("add-observer", observer.id, observer.address("peer"), observer.address())
            cluster.leader()
            client.call("age", 0, 0, "false")
            yield client

    def register(self, run: Run, client: Client) -> Figures:
        """Registers the fleet, and returns its cost at rest and in a deploy."""
        cluster = client.cluster
        seconds = run.seconds(PHASE_SECONDS)
        (empty_cores,) = cores_used([cluster], seconds)
        empty_mib = sum(cluster.memory_mib("RssAnon"))
        first_term = client.call("status", cluster.leader().address())["term"]

        run.log(f"  registering {run.count(self.instances):,} instances")
        endpoints = ",".join(member.address() for member in cluster.members[VOTERS:] or cluster.members)
        sizes = [run.count(count) for count in (self.clients, self.instances, SERVICES)]
        client.call("fleet", endpoints, *sizes, self.subscriptions)
        time.sleep(QUIET_SECONDS)
        (idle_cores,) = cores_used([cluster], seconds)
        added_mib = sum(cluster.memory_mib("RssAnon")) - empty_mib

        replacements = min(round(REPLACEMENTS_PER_SECOND * seconds), run.count(self.instances))
        deploy = client.measure("fleet-deploy", replacements, REPLACEMENTS_PER_SECOND)
        costs: Figures = {
            "empty_cores": empty_cores,
            "idle_cores": idle_cores,
            "added_mib": added_mib,
            "deploy_cores": deploy["members_cpu"] / deploy["seconds"],
            "registration_p99_ms": deploy["p99_ms"],
            "elections": client.call("status", cluster.leader().address())["term"] - first_term,
        }
        run.log(f"  {describe(costs)}")
        # The library hides an expiry by registering again.
        if expired := sum(member.metrics()["quorate_sessions_expired_total"] for member in cluster.members):
            raise BenchmarkError(f"{expired:.0f} sessions have expired although no member has failed")
        return costs

    def kill_leader(self, run: Run, client: Client) -> Figures:
        """Fails unless every instance keeps its session."""
        cluster = client.cluster
        client.call("note-sessions")
        process = cluster.kill(cluster.leader())
        killed = time.monotonic()
        client.call("await-write", cluster.live_members()[0].address())
        outage = time.monotonic() - killed
        process.wait()
        unconfirmed = client.call("outlast")["unconfirmed"]
        kept = client.call("count-kept")["kept"]
        if kept != run.count(self.instances):
            raise BenchmarkError(f"only {kept} of {run.count(self.instances)} registrations have lasted")
        return {"outage_seconds": outage, "kept": kept, "unconfirmed_for_a_while": unconfirmed}
