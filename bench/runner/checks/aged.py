"""Sends each kind of request to a new cluster and to an aged one, and fails if it costs much more in the aged one."""

import argparse
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from statistics import median

from .. import programs
from ..client import Client, milliseconds, net_cpu_us
from ..cluster import Cluster, cores_used
from ..run import BenchmarkError, Figures, Run, medians, save_json
from ..systems import Etcd
from .users import SHORT_QUEUE, add_user, move_leader, quorate_for_users

# What the aged cluster has besides a full change log. Leaving out a part shows whether it causes a cost.
PARTS = {
    "services": 10_000,
    "ended-sessions": 5000,
    "request-table": 1,
    "queue": 1000,
    "subscribers": 400,
    "load-subscribers": 500,
}
# How many times as much a request may cost in the aged cluster, for a response of the same size.
COST_RATIO_MAX = 2
# A response counts as larger from this factor on. A smaller difference comes from pings and longer numbers.
LARGER_RESPONSE = 1.5
ROUND_SECONDS = 0.3
# Periodic work can spoil a few rounds, so a result that is not below this share of its limit gets more.
CLEAR_SHARE = 0.75
ROUNDS_MIN = 3
ROUNDS_MAX = 9
IDLE_SAMPLES = 18
# This compares a registration in the aged cluster with a lease, a put and a renewal in a new etcd.
ETCD_REQUEST = "etcd/register"


@dataclass(frozen=True)
class Comparison:
    """Has the members' CPU time for one request, less their idle cost."""

    name: str
    baseline_us: float
    aged_us: float
    ratio: float
    limit: float

    @staticmethod
    def of(name: str, baseline: Figures, aged: Figures, limit: float) -> "Comparison":
        size_ratio = aged["bytes"] / max(baseline["bytes"], 1)
        if size_ratio > LARGER_RESPONSE:
            limit *= size_ratio
        return Comparison(name, baseline["cpu_us"], aged["cpu_us"], aged["cpu_us"] / max(baseline["cpu_us"], 1), limit)

    @property
    def passes(self) -> bool:
        return self.ratio <= self.limit

    def __str__(self) -> str:
        costs = f"{self.baseline_us:8.0f} µs, aged {self.aged_us:8.0f} µs"
        return (
            f"{self.name:30} {costs}: {self.ratio:5.2f} of at most {self.limit:.1f}{'' if self.passes else ' FAILED'}"
        )


def check(run: Run, options: argparse.Namespace) -> None:
    sizes = {part: 0 if part in options.without else run.count(size) for part, size in PARTS.items()}
    # The checkpoint of the ageing would count as the cost of some request. The soak test includes checkpoints.
    system = quorate_for_users("--checkpoint-seconds=3600", "--checkpoint-log-mb=1024")
    comparisons = []
    with Cluster(system) as aged_cluster, Client(programs.go(), aged_cluster) as aged:
        names = [name for name in [*aged.call("requests")["names"], ETCD_REQUEST] if options.requests.search(name)]
        if not names:
            raise BenchmarkError(f"--requests {options.requests.pattern} matches no request")
        run.log("ageing a cluster")
        aged.call("age", sizes["services"], sizes["ended-sessions"], "true" if sizes["request-table"] else "false")
        connect(aged, max(sizes["queue"], SHORT_QUEUE))
        # Each of the subscribers needs a service of the ageing.
        aged.call("crowd", min(sizes["subscribers"], sizes["services"]), sizes["load-subscribers"])

        with Cluster(system) as new_cluster, Client(programs.go(), new_cluster) as new:
            connect(new, SHORT_QUEUE)
            pair = Pair(run, new, aged)
            comparisons += [
                pair.compare(name, COST_RATIO_MAX, "request", name) for name in names if name != ETCD_REQUEST
            ]

        if ETCD_REQUEST in names:
            with Cluster(Etcd()) as etcd_cluster, Client(programs.go(), etcd_cluster) as etcd:
                etcd.call("registrars")
                aged.call("registrars")
                comparisons.append(Pair(run, etcd, aged).compare(ETCD_REQUEST, 1, "registrations"))
    save_json(options.output, [asdict(comparison) for comparison in comparisons])
    if failed := [comparison.name for comparison in comparisons if not comparison.passes]:
        raise BenchmarkError(f"above their limit: {', '.join(failed)}")


def connect(client: Client, queue_length: int) -> None:
    # A request costs less on the leader, so the user is on a follower in both clusters.
    leader, follower, _ = client.cluster.members
    move_leader(client, leader)
    add_user(client, follower, queue_length)


class Pair:
    """Measures two clusters at the same time, so that the machine's other work affects them alike."""

    def __init__(self, run: Run, baseline: Client, aged: Client) -> None:
        self.run = run
        self.clients = [baseline, aged]
        samples = [
            cores_used([baseline.cluster, aged.cluster], run.seconds(ROUND_SECONDS)) for _ in range(IDLE_SAMPLES)
        ]
        self.idle_cores = [median(cores) for cores in zip(*samples)]

    def compare(self, name: str, limit: float, *command: str) -> Comparison:
        def cost(client: Client, idle_cores: float) -> Figures:
            figures = client.measure(*command, milliseconds(self.run.seconds(ROUND_SECONDS)))
            return {"cpu_us": net_cpu_us(figures, idle_cores), "bytes": figures.get("bytes", 0) / figures["operations"]}

        baseline_rounds = []
        aged_rounds = []
        with ThreadPoolExecutor() as threads:
            for number in range(1, ROUNDS_MAX + 1):
                baseline, aged = threads.map(cost, self.clients, self.idle_cores)
                baseline_rounds.append(baseline)
                aged_rounds.append(aged)
                comparison = Comparison.of(name, medians(baseline_rounds), medians(aged_rounds), limit)
                if number >= ROUNDS_MIN and comparison.ratio < CLEAR_SHARE * comparison.limit:
                    break
        self.run.log(str(comparison))
        return comparison
