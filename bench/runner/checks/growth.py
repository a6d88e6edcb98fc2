"""Measures costs at a count N and at 10 N. It fails if a measurement does, or if a recipe's cost more than doubles."""

import argparse
import math

from ..client import Client
from ..cluster import settle
from ..measurements import memory
from ..run import BenchmarkError, Figures, Run, describe
from ..warm_up import SETTLE_SECONDS

FACTOR = 10
LOAD_SECONDS = 5
CONTENDER_SESSIONS_MAX = 15
SUBSCRIBERS = 200

RECIPES = ["lock", "read-write-lock", "read-lock", "semaphore", "election"]
RECIPES += ["counter", "queue", "barrier", "double-barrier", "group"]
RECIPE_CONTENDERS = 100
RECIPE_GROWTH_MAX = 2


def check(run: Run, options: argparse.Namespace) -> None:
    # Each has its default N.
    resources: dict[str, tuple[memory.Resource, int]] = {
        "idle sessions": (memory.sessions, 1000),
        "idle watch streams": (memory.streams, 1000),
        "watches": (memory.watches, 100_000),
        "contenders for a lock": (contenders, 300),
        "instances of a service with subscribers": (instances, 2000),
        "children of a listed node": (children, 50_000),
        "writes of 1 MB beside a small one": (large_writes, 10),
    }
    for name, (resource, default_count) in resources.items():
        few = options.count or run.count(default_count)
        for count in few, FACTOR * few:
            run.log(f"{count} {name}: {describe(memory.in_new_cluster(run, resource, count))}")
    # Even a trial uses this many, because one session's contenders hardly compete.
    growths = memory.in_new_cluster(run, recipe_growths, RECIPE_CONTENDERS)
    if growing := [recipe for recipe, growth in growths.items() if growth > RECIPE_GROWTH_MAX]:
        raise BenchmarkError(f"the cost of these recipes has more than doubled: {', '.join(growing)}")


def contenders(run: Run, client: Client, count: int) -> Figures:
    client.call("open", min(count, CONTENDER_SESSIONS_MAX))
    return client.repeat("lock", count, run.seconds(LOAD_SECONDS))


def instances(run: Run, client: Client, count: int) -> Figures:
    client.call("open", 1)
    client.call("services", 1, count)
    subscribers = run.count(SUBSCRIBERS)
    costs = memory.added_cost(run, client, subscribers, "subscribers", "registry", subscribers, 1)
    return costs | client.repeat("register", 1, run.seconds(LOAD_SECONDS))


def children(run: Run, client: Client, count: int) -> Figures:
    client.call("open", 1)
    client.call("fill", count, count)
    settle(run.seconds(SETTLE_SECONDS))
    return client.repeat("list", 1, run.seconds(LOAD_SECONDS))


def large_writes(run: Run, client: Client, count: int) -> Figures:
    client.call("open", 1)
    client.call("populate")
    client.call("large-writes", count)
    figures = client.repeat("set", 1, run.seconds(LOAD_SECONDS))
    # The CPU time is mostly that of the large writes.
    return {name: figures[name] for name in ("p50_ms", "p99_ms")}


def recipe_growths(run: Run, client: Client, count: int) -> Figures:
    """Returns the factor by which each recipe's bytes or writes for one operation grow, whichever is larger."""
    growths = {}
    for recipe in RECIPES:
        few = client.call("recipe", recipe, count)
        many = client.call("recipe", recipe, FACTOR * count)
        growths[recipe] = max(ratio(many[cost], few[cost]) for cost in ("bytes", "writes"))
        run.log(f"{recipe}: {describe(few)} with {count} contenders; {describe(many)} with {FACTOR * count}")
    return growths


def ratio(later: float, earlier: float) -> float:
    if earlier == 0:
        return math.inf if later else 1
    return later / earlier
