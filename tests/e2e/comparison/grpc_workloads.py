"""Generates gRPC calls. Each workload uses few names, so that its calls meet."""

from abc import abstractmethod
from collections.abc import Iterator
from random import Random
from typing import Any

from .grpc_client import Call, GrpcClient, marker
from .member import HOME, TEAM, TTL_MS, Member
from .workload import Outcome, Step, Workload, operator_step

SEQUENCE_STEPS = 80
LEASE_FORMS: dict[str, dict[str, Any]] = {"no path": {"path": ""}, "wrong password": {"password": bytes(16)}}
CANCELLATION = Step("cancellation", "", lambda workload: workload.client.cancel())


class GrpcWorkload(Workload):
    """Mixes new calls with retries, cancellations and the operator's steps."""

    def __init__(self, member: Member) -> None:
        super().__init__(member)
        self.client = GrpcClient(member)
        self.data_seen: set[bytes] = set()

    @abstractmethod
    def calls(self, chance: Random, data: bytes, lease: int) -> list[tuple[int, Call]]:
        """Returns candidates for the next call, with their weights. `lease` is a value for `Call.lease_of`."""

    def state(self) -> Outcome:
        return {"waiter": self.client.waiter_outcome()} | super().state()

    def steps(self, chance: Random) -> Iterator[Step]:
        retryable: list[Call] = []
        for number in range(1, SEQUENCE_STEPS + 1):
            self.data_seen.update(self.tree.values())
            action = chance.choices(["call", "retry", "delete", "budget", "cancel"], [20, 5, 4, 2, 1])[0]
            if action == "retry" and retryable:
                yield from self.call_steps(chance.choice(retryable[-3:]), ["retry"])
            elif action == "delete":
                owners = [call for call in retryable if marker(call.number) in self.tree.values()]
                yield self.deletion_step(chance)
                # A retry of any recent call would seldom meet the deletion of its own node.
                affected = [call for call in owners if marker(call.number) not in self.tree.values()]
                if affected and chance.random() < 0.5:
                    yield from self.call_steps(chance.choice(affected), ["retry"])
            elif action == "budget":
                yield self.budget_step(chance)
            elif action == "cancel" and self.client.waiter:
                yield CANCELLATION
            else:
                call = self.new_call(chance, number)
                if call.has_id and "request_id" in self.member.method(call.method).input_type.fields_by_name:
                    retryable.append(call)
                yield from self.call_steps(call, [])

    def new_call(self, chance: Random, number: int) -> Call:
        lease = chance.choice(sorted(self.client.leases)[-3:] or [0])
        weights, calls = zip(*self.calls(chance, marker(number), lease), strict=True)
        call: Call = chance.choices(calls, weights)[0]
        call.number = number
        call.caller = self.caller(chance)
        call.has_id = chance.random() < 0.8
        if call.lease_of and chance.random() < 0.3:
            call.lease_changes = chance.choice(list(LEASE_FORMS.values()))
        return call

    def call_steps(self, call: Call, situation: list[str]) -> Iterator[Step]:
        # A member removes a cancelled waiter in the background, and a replay pauses for that only between steps.
        if self.client.waiter and self.client.needs_watch(call):
            yield CANCELLATION
        situation += [form for form, changes in LEASE_FORMS.items() if changes == call.lease_changes]
        if marker(call.lease_of or call.number) in self.data_seen - set(self.tree.values()):
            situation.append("node gone")
        name = f"{call.method} ({', '.join(situation)})" if situation else call.method
        yield Step(name, call, lambda workload: workload.client.send(call))


class Nodes(GrpcWorkload):
    steps_per_round = 240

    def calls(self, chance: Random, data: bytes, lease: int) -> list[tuple[int, Call]]:
        node: dict[str, Any] = {"path": HOME + chance.choice(["/a", "/a", "/a", "/a/b", "/c", "/c", "//"])}
        versioned = node | {"version": chance.choice([None, None, 0, 1])}
        value = {"data": chance.choice([data, data, b"", None])}
        acl = {"entries": [{"permissions": chance.choice([1, 31]), "scheme": "world", "id": "anyone"}]}
        mode = {"mode": chance.randrange(7), "ttl_ms": chance.choice([0, TTL_MS])}
        operations = [{"create": node}, {"delete": versioned}, {"set_data": node | value}, {"check": versioned}]
        operations.append({"guard": {"absent": node["path"]}})
        return [
            (4, Call("Znodes.Create", node | value)),
            (4, Call("Znodes.Create", node | value | mode)),
            (2, Call("Znodes.Set", versioned | value)),
            (1, Call("Znodes.Delete", versioned | {"recursive": chance.random() < 0.5})),
            (1, Call("Znodes.SetAcl", versioned | {"acl": acl})),
            (3, Call("Znodes.Multi", {"operations": chance.choices(operations, k=chance.randrange(4))})),
            (3, Call(f"Znodes.{chance.choice(['Get', 'Exists', 'GetAcl', 'List', 'Scan'])}", node)),
            (1, Call("Znodes.Watch", node | {"kind": chance.randrange(6)})),
            (1, Call(chance.choice(["Shards.Renew", "Locks.Release"]), {}, lease)),
        ]


class Locks(GrpcWorkload):
    steps_per_round = 600

    def state(self) -> Outcome:
        # A contender that came and went within one call still changes the names of later ones.
        return super().state() | {"child_versions": self.member.child_versions()}

    def calls(self, chance: Random, data: bytes, lease: int) -> list[tuple[int, Call]]:
        lock: dict[str, Any] = {"path": HOME + chance.choices(["/a", "/b/c", "/a/"], [14, 5, 1])[0]}
        contender = lock | {"ttl_ms": TTL_MS}
        wait = chance.choice([{}, {}, {"wait_ms": 0}])
        has_queue_only = "queue_only" in self.member.method("Locks.Acquire").input_type.fields_by_name
        return [
            (4, Call("Locks.Acquire", contender | wait | {"data": data})),
            (int(has_queue_only), Call("Locks.Acquire", contender | {"data": data, "queue_only": True})),
            (4, Call("Elections.Campaign", contender | wait | {"value": data})),
            (3, Call("Elections.Proclaim", {"value": marker(lease)}, lease)),
            (3, Call("Locks.Extend", {}, lease)),
            (2, Call(chance.choice(["Locks.Release", "Elections.Resign"]), {}, lease)),
            (2, Call(chance.choice(["Locks.Enqueue", "Locks.Dequeue"]), lock, lease)),
            (1, Call("Shards.Renew", {}, lease)),
            (2, Call(chance.choice(["Elections.Leader", "Elections.Observe", "Locks.Observe"]), lock)),
        ]


class Registry(GrpcWorkload):
    steps_per_round = 320

    def steps(self, chance: Random) -> Iterator[Step]:
        # Otherwise the leader fixes the ring's points, at some time after the first shard is claimed.
        policy = {"balancing": "BALANCING_RING_HASH", "keys": {"points_per_weight": 64}}
        call = Call("Registry.SetPolicy", {"namespace": TEAM, "service": "web", "policy": policy})
        yield from self.call_steps(call, [])
        yield from super().steps(chance)

    def deletion_step(self, chance: Random) -> Step:
        return operator_step("service deregister", f"{TEAM}/web", chance.choice("abc"))

    def calls(self, chance: Random, data: bytes, lease: int) -> list[tuple[int, Call]]:
        service: dict[str, Any] = {"namespace": TEAM, "service": chance.choices(["web", "not valid"], [30, 1])[0]}
        name = chance.choice("abc")
        named = service | {"instance_id": name}
        instance = {
            "id": name,
            "address": "127.0.0.1",
            "ports": {"main": ord(name)},
            "generation": chance.randrange(2),
            "priority": chance.choice([0, 0, 1]),
            "health": chance.choice([0, 0, 1, 2]),
        }
        registration = service | {"instance": instance}
        return [
            (6, Call("Registry.Register", registration | {"ttl_ms": chance.choice([0, TTL_MS, TTL_MS, TTL_MS])})),
            (2, Call(chance.choice(["Registry.Register", "Registry.Keep"]), registration, lease)),
            (2, Call(chance.choice(["Registry.Heartbeat", "Locks.Extend"]), {}, lease)),
            (2, Call("Registry.Deregister", chance.choice([named, {}]), chance.choice([lease, None]))),
            (2, Call("Registry.SetMode", named | {"mode": chance.randrange(3)})),
            (1, Call("Registry.SetPolicy", service | {"policy": {"balancing": chance.randrange(9)}})),
            (4, Call("Registry.Discover", service | {"filter": {"usable_only": chance.random() < 0.5}})),
            (2, Call(chance.choice(["Registry.WatchService", "Registry.GetPolicy", "Shards.Watch"]), service)),
            (1, Call("Registry.ListServices", {"namespace": TEAM})),
            (6, Call("Shards.Renew", {"shard_count": chance.choice([0, 4, 4, 4, 4, 5])}, lease)),
            (1, Call("Locks.Enqueue", {"path": f"{HOME}/lock"}, lease)),
        ]
