"""Calls Consul's API with the generators that compare Quorate with Consul, but as several callers on two hosts."""

from collections.abc import Callable, Iterator
from operator import methodcaller
from random import Random
from typing import Any

from third_party.consul import differential_test as discovery
from third_party.consul import kv_differential_test as kv
from third_party.consul.fixtures import Api

from .member import TEAM, Member
from .workload import Outcome, Step, Workload, operator_step


class Consul(Workload):
    steps_per_round = 500

    def __init__(self, member: Member) -> None:
        super().__init__(member)
        self.port = member.cluster.ports["consul"][0]
        self.store = kv.Side([self.port])
        self.last_result: object = None

    def steps(self, chance: Random) -> Iterator[Step]:
        discovery.chance.seed(chance.random())
        kv.chance.seed(chance.random())
        kv.sessions.clear()
        kv.modified.clear()
        for _ in range(250):
            action = chance.choices(["kv", "write", "read", "delete", "budget"], [25, 10, 12, 1, 1])[0]
            caller = self.caller(chance)
            host = chance.choice(["127.0.0.1", "127.0.0.1", "127.0.0.2"])
            if action == "kv":
                method, path, body = kv.random_call()
                run = methodcaller("call_store", caller, method, path, body)
                yield Step(f"{method} {path.split('/')[0]} ({caller})", (path, body), run)
                kv.remember(path, self.last_result)
            elif action == "write":
                path, body = discovery.random_write()
                run = methodcaller("call_registry", caller, host, "PUT", path, body, None)
                yield Step(f"PUT {'/'.join(path.split('/')[:3])} ({caller})", (host, path, body), run)
            elif action == "read":
                path, select = chance.choice(discovery.random_reads())
                run = methodcaller("call_registry", caller, host, "GET", path, None, select)
                yield Step(f"GET {'/'.join(path.split('/')[:2])} ({caller})", (host, path), run)
            elif action == "delete":
                yield operator_step("delete", "--recursive", chance.choice(["/quorate/kv/a/b", "/quorate/kv/b"]))
            else:
                yield self.budget_step(chance)

    def call_store(self, caller: str, method: str, path: str, body: str) -> Outcome:
        self.store.headers = {"X-Consul-Token": self.member.tokens[caller]}
        (status, self.last_result), rise = self.store.call(method, path, body)
        return {"status": status, "result": self.last_result, "index_fell": rise < 0}

    def call_registry(
        self, caller: str, host: str, method: str, path: str, body: object, select: Callable[[Any], object] | None
    ) -> Outcome:
        api = Api(self.port, host, {"X-Consul-Token": self.member.tokens[caller]})
        response = api.call(method, f"{path}{'&' if '?' in path else '?'}ns={TEAM}", body)
        result = select(response.json()) if select and response.status == 200 else None
        return {"status": response.status, "result": result}
