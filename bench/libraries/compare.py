"""Compares each library with its language's usual client, in alternating rounds, and prints Markdown tables."""

import argparse
import subprocess
import time
from contextlib import ExitStack
from statistics import median

import latency
from peers import Etcd, ZooKeeper
from worker import HERE, Round, Worker, idle_cpu

from support.cluster import Cluster

# Each workload is an operation and a number of concurrent callers. Gets are linearizable.
SERIAL = [("set", 1), ("lock", 1)]
WORKLOADS = {
    "go": [("set", 256), ("get", 256), *SERIAL],
    "java": [("set-async", 256), ("get-async", 256), ("set", 256), ("get", 256), *SERIAL],
    # More threads would only contend for the GIL.
    "python": [("set", 32), ("get", 32), *SERIAL],
}
OPERATIONS = {operation for workloads in WORKLOADS.values() for operation, _ in workloads}
# A sustained run is measured in slices, so that its range shows a stall.
SLICE_SECONDS = 5
# A dead client's session has ended by then on all systems.
EXPIRY_SECONDS = 13


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("languages", nargs="+", choices=WORKLOADS, help=argparse.SUPPRESS)
    parser.add_argument("--only", choices=sorted(OPERATIONS), help="measure only this operation")
    parser.add_argument("--no-age", action="store_true", help="measure a new Quorate cluster instead of an aged one")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each workload; 0 skips them")
    parser.add_argument("--seconds", type=float, default=5, help="length of a round")
    parser.add_argument("--warm-up", type=float, default=20, help="seconds of each workload beforehand, on a JVM")
    parser.add_argument("--sustained", type=int, default=2_000_000, help="Go's sets without a pause; 0 skips them")
    parser.add_argument("--idle-clients", type=int, default=1000, help="clients that hold something; 0 skips them")
    parser.add_argument("--idle-seconds", type=float, default=20, help="how long to measure them")
    parser.add_argument("--latency", action="store_true", help="instead, measure Go's single operations on all systems")
    parser.add_argument("--followers", type=int, default=1000, help="watchers and followers, for --latency")
    options = parser.parse_args()
    if options.latency:
        if "go" not in options.languages:
            parser.error("--latency needs go among LANGUAGES")
        latency.compare(options)
        return

    with ExitStack() as stack:
        zookeeper = None
        for language in options.languages:
            if language == "go":
                with Etcd() as etcd:
                    compare(language, "etcd", etcd, options)
            else:
                # Python reuses the JVMs that Java has warmed.
                zookeeper = zookeeper or stack.enter_context(ZooKeeper())
                compare(language, "zookeeper", zookeeper, options)


def compare(language: str, peer: str, servers: Etcd | ZooKeeper, options: argparse.Namespace) -> None:
    workloads = [workload for workload in WORKLOADS[language] if options.only in (None, workload[0])]
    with Cluster(3) as cluster, Worker(language, "quorate", cluster) as ours, Worker(language, peer, servers) as theirs:
        if not options.no_age:
            subprocess.run([HERE.parent / "go/run.sh", "age", cluster.endpoints[0]], check=True)
        ours.send("create")
        theirs.send("create")
        for workload in workloads:
            ours.run(*workload, options.warm_up if language == "java" else 0.3)
            theirs.run(*workload, options.warm_up if peer == "zookeeper" else 0.3)
        print(f"\n| {language} | quorate: rate, members' + client's CPU time | {peer} | ratio | other load, in cores |")
        print("|---|---|---|---|---|")
        if options.rounds:
            for operation, callers in workloads:
                alternate(ours, theirs, operation, callers, options)
        if language == "go" and options.sustained:
            sustain(ours, theirs, options.sustained)
        if options.idle_clients:
            empty = idle_cpu([ours, theirs], options.idle_seconds)
            many = options.idle_clients
            for holding in ("hold", many, 1), ("register", many, 1), ("register", max(many // 10, 1), 20):
                with Worker(language, "quorate", cluster) as our, Worker(language, peer, servers) as their:
                    idle([our, their], holding, empty, options.idle_seconds)
                time.sleep(EXPIRY_SECONDS)


def alternate(ours: Worker, theirs: Worker, operation: str, callers: int, options: argparse.Namespace) -> None:
    rounds: dict[Worker, list[Round]] = {ours: [], theirs: []}
    for _ in range(options.rounds):
        for worker, results in rounds.items():
            results.append(worker.run(operation, callers, options.seconds))
    ratios = [our.rate / their.rate for our, their in zip(*rounds.values())]
    print_row(f"{operation} × {callers}", rounds[ours], rounds[theirs], ratios)


def sustain(ours: Worker, theirs: Worker, writes: int) -> None:
    """Compares each slice of one long run with the peer's rate before and after it."""
    peer = [theirs.run("set", 256, SLICE_SECONDS)]
    slices: list[Round] = []
    while (done := sum(each.operations for each in slices)) < writes:
        slices.append(ours.run("set", 256, SLICE_SECONDS))
    peer.append(theirs.run("set", 256, SLICE_SECONDS))
    peer_rate = median(each.rate for each in peer)
    print_row(f"set × 256, {done:,} in a row", slices, peer, [each.rate / peer_rate for each in slices])


def idle(workers: list[Worker], holding: tuple[str, int, int], empty: list[float], seconds: float) -> None:
    operation, clients, count = holding
    starting = [worker.send(*holding).members_cpu for worker in workers]
    resting = [total - base for total, base in zip(idle_cpu(workers, seconds), empty)]
    for phase, (ours, theirs) in ("to start", starting), ("each second", resting):
        cells = f"{1e6 * ours / clients:,.0f} µs | {1e6 * theirs / clients:,.0f} µs | {ours / theirs:.2f}×"
        print(f"| {operation} × {count}, for each of {clients} clients, {phase} | {cells} | |", flush=True)


def print_row(name: str, ours: list[Round], theirs: list[Round], ratios: list[float]) -> None:
    both = ours + theirs
    other_cpu = sum(each.machine_cpu - each.members_cpu - each.client_cpu for each in both)
    other_cores = other_cpu / sum(each.elapsed for each in both)
    ratio = f"{median(ratios):.2f}× ({min(ratios):.2f} to {max(ratios):.2f})"
    print(f"| {name} | {summary(ours)} | {summary(theirs)} | {ratio} | {other_cores:.2f} |", flush=True)


def summary(rounds: list[Round]) -> str:
    operations = sum(each.operations for each in rounds)
    rate = operations / sum(each.elapsed for each in rounds)
    members = 1e6 * sum(each.members_cpu for each in rounds) / operations
    client = 1e6 * sum(each.client_cpu for each in rounds) / operations
    return f"{rate:,.0f}/s, {members:,.0f} + {client:,.0f} µs"


if __name__ == "__main__":
    main()
