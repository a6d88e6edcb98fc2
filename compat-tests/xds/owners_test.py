"""Checks on random services that Envoy, grpcio and the Rust SDK send each key to the owner that `ring locate` names.

A client may differ only if a command has reported it, and only as reported. Each seed is one service, which then
changes. SEED is the first seed, and SERVICES their number.
"""

import bisect
import collections
import contextlib
import json
import os
import random
import subprocess
import time
from collections.abc import Callable
from concurrent import futures
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import grpc
from callers import CALL_TIMEOUT, METHOD, WORK, Caller, envoy, quorate, through
from ports import free_port
from xxhash import xxh64_intdigest

from quorate.v1 import registry_pb2, registry_pb2_grpc

ENDPOINT = f"127.0.0.1:{os.environ['QUORATE_PORT']}"
SEED = int(os.environ.get("SEED", "1"))
SERVICES = int(os.environ.get("SERVICES", "4"))
KEYS = 60
CHANGES = 3
SAMPLE = [xxh64_intdigest(b"sample-%d" % number) for number in range(5000)]
cli = partial(quorate, ENDPOINT)
totals: collections.Counter[str] = collections.Counter()


@dataclass(frozen=True)
class Instance:
    host: str
    port: int
    weight: int


class Ring:
    """A ring with the points that `ring show` reports."""

    def __init__(self, service: str) -> None:
        self.points = sorted(
            (xxh64_intdigest(f"{member['endpoint']}_{number}".encode()), member["id"])
            for member in json.loads(cli("ring", "show", service, "-o", "json"))["members"]
            for number in range(member["points"])
        )

    def owner(self, position: int, skipped: frozenset[str] = frozenset()) -> str | None:
        start, count = bisect.bisect(self.points, (position, "")), len(self.points)
        walk = (self.points[(start + step) % count][1] for step in range(count))
        return next((name for name in walk if name not in skipped), None)


def backend(stack: contextlib.ExitStack, pool: futures.ThreadPoolExecutor, fails: bool) -> int:
    """Starts a server that names its port in each response or error."""
    server = grpc.server(pool)
    port = server.add_insecure_port("127.0.0.1:0")

    def handle(_request: bytes, context: grpc.ServicerContext) -> bytes:
        if fails:
            context.abort(grpc.StatusCode.UNAVAILABLE, str(port))
        context.send_initial_metadata([("instance", str(port))])
        return b""

    service, method = METHOD.strip("/").split("/")
    handlers = {method: grpc.unary_unary_rpc_method_handler(handle)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
    server.start()
    stack.callback(server.stop, None)
    return port


def responses(caller: Caller, keys: list[str]) -> list[str]:
    calls = [caller.send(key, wait=False) for key in keys]
    return [call.details() if call.exception() else dict(call.initial_metadata())["instance"] for call in calls]


class World:
    """The backends and the clients."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        pool = futures.ThreadPoolExecutor(2)
        self.refusing = [free_port() for _ in range(2)]
        self.ports = [backend(stack, pool, fails=number < 8) for number in range(105)] + self.refusing
        self.registry = registry_pb2_grpc.RegistryStub(grpc.insecure_channel(ENDPOINT))
        bootstrap = Path(WORK) / "owners.json"
        bootstrap.write_text(cli("xds", "bootstrap"))
        os.environ["GRPC_XDS_BOOTSTRAP"] = str(bootstrap)
        self.proxy = stack.enter_context(envoy(ENDPOINT, "envoy-owners"))
        command, pipe = [os.environ["SDK_CALLER"], ENDPOINT, METHOD], subprocess.PIPE
        self.sdk = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))

    def call_sdk(self, service: str, keys: list[str]) -> list[str]:
        print(service, *keys, file=self.sdk.stdin, flush=True)
        return [self.sdk.stdout.readline().strip() for _ in keys]

    def register(self, service: str, instances: dict[str, Instance]) -> None:
        calls = []
        for name, one in instances.items():
            instance = registry_pb2.Instance(id=name, address=one.host, ports={"main": one.port}, weight=one.weight)
            request = registry_pb2.RegisterRequest(service=service, instance=instance)
            calls.append((one, self.registry.Register.future(request, timeout=CALL_TIMEOUT)))
        for one, call in calls:
            assert bool(call.result().warnings) == (one.host == "localhost"), (one, call.result())

    def check(self, service: str, instances: dict[str, Instance], ring: Ring, callers: dict[str, Caller]) -> None:
        keys = [f"key-{totals['keys'] + number}" for number in range(KEYS)]
        totals["keys"] += KEYS
        positions = [xxh64_intdigest(key.encode()) for key in keys]
        located = [one["owners"][0]["id"] for one in json.loads(cli("ring", "locate", service, *keys, "-o", "json"))]
        assert located == [ring.owner(position) for position in positions], f"{service}: `ring show` differs"
        causes = {one["cause"] for one in json.loads(cli("service", "show", service, "-o", "json")).get("warnings", [])}
        totals.update(causes)

        def where(is_reported: bool, condition: Callable[[Instance], bool]) -> frozenset[str]:
            return frozenset(name for name, one in instances.items() if is_reported and condition(one))

        named = where("unusable_instance" in causes, lambda one: one.host == "localhost")
        down = where("cannot connect" in cli("service", "policy", service), lambda one: one.port in self.refusing)
        grpcio = "grpcio with a higher cap" if "grpc_ring_cap" in causes else "grpcio"
        for client, call, skipped in [
            ("the SDK", partial(self.call_sdk, service), frozenset()),
            ("Envoy", partial(responses, callers["Envoy"]), named),
            (grpcio, partial(responses, callers[grpcio]), named | down),
        ]:
            owners = [instances.get(ring.owner(position, skipped)) for position in positions]
            expected = [one.port if one and one.port not in self.refusing else None for one in owners]
            deadline = time.monotonic() + 30
            while (reached := [int(text) if text.isdigit() else None for text in call(keys)]) != expected:
                strays = [pair for pair in zip(reached, expected) if pair[0] != pair[1]]
                assert time.monotonic() < deadline, f"{service}: {client} misroutes {len(strays)} keys: {strays[:5]}"
                time.sleep(0.1)


def run(world: World, seed: int) -> float:
    """Tests one service, and returns the largest share of keys that a change moved between unchanged instances."""
    choice, service = random.Random(seed), f"seed-{seed}"
    count, heaviest = choice.randint(1, choice.choice([8, 100])), choice.choice([1, 3, 10, 30])
    unused, instances = choice.sample(world.ports, len(world.ports)), {}

    def draw() -> Instance:
        is_shared = instances and choice.random() < 0.1
        port = choice.choice(list(instances.values())).port if is_shared else unused.pop()
        host = choice.choices(["127.0.0.1", "::ffff:127.0.0.1", "localhost"], [18, 1, 1])[0]
        return Instance(host, port, choice.randint(1, heaviest))

    for number in range(count):
        instances[f"i-{number}"] = draw()
    world.register(service, instances)
    # Odd seeds have the policy for default gRPC clients, with room for all changes.
    for_grpc = ["--ring-points", "0:4095", "--points-per-weight", str(4095 // (heaviest * (count + CHANGES)))]
    cli("service", "policy", service, "--balancing", "ring-hash", *(for_grpc if seed % 2 else []))
    callers = {"Envoy": through(world.proxy.port, service), "grpcio": Caller(grpc.insecure_channel(f"xds:///{service}"))}
    if not seed % 2:
        options = [("grpc.lb.ring_hash.ring_size_cap", 1 << 20)]
        callers["grpcio with a higher cap"] = Caller(grpc.insecure_channel(f"xds:///{service}", options))
    ring, worst = Ring(service), 0.0
    world.check(service, instances, ring, callers)
    for change in range(CHANGES):
        name = choice.choice([f"added-{change}", choice.choice(list(instances))])
        if name in instances and len(instances) > 1 and choice.random() < 0.5:
            del instances[name]
            cli("service", "deregister", service, name)
        else:
            known = instances.get(name)
            instances[name] = replace(known, weight=choice.randint(1, heaviest)) if known else draw()
            world.register(service, {name: instances[name]})
        before, ring = ring, Ring(service)
        pairs = [(before.owner(position), ring.owner(position)) for position in SAMPLE]
        worst = max(worst, sum(old != new and name not in (old, new) for old, new in pairs) / len(SAMPLE))
        assert worst <= 0.01, f"{service}: {worst:.1%} of the keys moved between unchanged instances"
    world.check(service, instances, ring, callers)
    for caller in callers.values():
        caller.channel.close()
    cli("service", "policy", service, "--remove")
    cli("delete", "-r", f"/quorate/registry/default/{service}")
    print(f"  seed {seed}: {count} instances, {worst:.2%} moved", flush=True)
    return worst


with contextlib.ExitStack() as resources:
    moved = max(map(partial(run, World(resources)), range(SEED, SEED + SERVICES)))
    print(f"passed: {SERVICES} services; at most {moved:.2%} of the keys moved between unchanged instances; {dict(totals)}")
