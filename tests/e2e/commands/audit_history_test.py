"""After random writes through each frontend, and a loss of files, a node's history is complete or names its gap."""

import json
import random
from collections import defaultdict
from contextlib import suppress
from urllib.request import Request, urlopen

import grpc
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually

KEYS = ["app/a", "app/db/b", "apple"]
NODES = ["/tree", "/tree/a", "/tree/a/b"]


class Writers:
    def __init__(self, cluster, chance):
        self.cluster, self.chance = cluster, chance

    def consul(self, method, path, body=b"{}"):
        with urlopen(Request(f"http://{self.cluster.addresses('consul')[0]}/v1/{path}", body, method=method)) as response:
            return json.load(response)

    def keys(self):
        for key in self.chance.sample(KEYS, 2):
            self.consul("PUT", f"kv/{key}")
        self.consul("DELETE", "kv/" + self.chance.choice([*KEYS, "app/?recurse", "app?recurse"]))

    def locked_key(self):
        options = {"Behavior": self.chance.choice(["release", "delete"]), "LockDelay": "1ms", "TTL": "1m"}
        session = self.consul("PUT", "session/create", json.dumps(options).encode())["ID"]
        self.consul("PUT", f"kv/{self.chance.choice(KEYS)}?acquire={session}")
        self.consul("PUT", f"session/destroy/{session}")

    def nodes(self):
        self.cluster.cli.attempt("create", "-p", self.chance.choice(NODES))
        self.cluster.cli.attempt("delete", "-r", self.chance.choice(NODES))

    def session(self):
        client = KazooClient(self.cluster.addresses("zookeeper")[0])
        client.start(TIMEOUT)
        with suppress(KazooException):
            client.create(self.chance.choice(NODES), ephemeral=True, sequence=self.chance.random() < 0.5, makepath=True)
        with client.transaction() as transaction:
            transaction.create("/brief")
            transaction.set_data("/brief", b"x")
            transaction.delete("/brief")
        client.stop()
        client.close()


@pytest.mark.parametrize("seed", range(3))
def test_each_change_is_listed_or_a_gap_is_named(stack, work, seed):
    chance, log = random.Random(seed), work / "audit.log"
    cluster = stack.enter_context(Cluster(1, f"--audit-log={log}", frontends=["consul", "zookeeper"]))
    cluster.cli("cluster", "upgrade")
    nodes = znodes_pb2_grpc.ZnodesStub(stack.enter_context(grpc.insecure_channel(cluster.endpoints[0])))
    responses = nodes.Watch(znodes_pb2.WatchRequest(path="/", kind="WATCH_KIND_RECURSIVE"), timeout=4 * TIMEOUT)
    next(responses)
    writers = Writers(cluster, chance)
    files = [work / "audit.log.2", work / "audit.log.1", log]
    for file in files:
        for write in chance.sample([writers.keys, writers.locked_key, writers.nodes, writers.session] * 2, 8):
            write()
        cluster.cli("create", f"/{file.name}")
        eventually(lambda file=file: cluster.cli("audit", f"/{file.name}")["changes"])
        log.rename(file)

    history = defaultdict(set)
    for event in (response.event for response in responses if response.HasField("event")):
        if event.path == f"/{log.name}":
            break
        history[event.path].add(event.position.zxid)
    history.pop("/zookeeper/config", None)
    for path, zxids in history.items():
        found = cluster.cli("audit", path, "--limit=1000")
        assert zxids <= {change["zxid"] for change in found["changes"]} and not found["gaps"], path
    assert "create, set, delete" in cluster.cli.run("audit", "/brief")

    lines = files[seed].read_text().splitlines(keepends=True)
    files[seed].write_text("".join(lines[: chance.randrange(len(lines))]))
    assert cluster.cli("audit", "/brief")["gaps"]
    files[seed].unlink()
    assert cluster.cli("audit", "/brief")["gaps"]
