"""Compares three Quorate members with three Consul servers under the same load, one cluster after the other.

    QUORATED=target/release/quorated CONSUL=path/to/consul PYTHONPATH=compat-tests python3 compat-tests/consul/load.py

Registers the instances, opens the blocking queries, and then changes one instance's health at a time. Consul's servers
also act as the agents. The client shares the machine with the servers, so give it enough cores.
"""

import argparse
import asyncio
import json
import os
import resource
import tempfile
import time

from fixtures import TIMEOUT, Consul, Quorate
from programs import status


class Connection:
    """A persistent HTTP/1.1 connection that costs the client little CPU time."""

    def __init__(self, api):
        self.port, self.streams = api.port, None

    async def call(self, method, path, body=""):
        """Returns the response's X-Consul-Index, or 0."""
        self.streams = self.streams or await asyncio.open_connection("127.0.0.1", self.port)
        reader, writer = self.streams
        writer.write(f"{method} /v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().lower().strip().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines)
        if "content-length" in headers:
            await reader.readexactly(int(headers["content-length"]))
        else:
            while len(await reader.readexactly(int(await reader.readline(), 16) + 2)) > 2:
                pass
        assert first.split()[1] == "200", (path, first)
        return int(headers.get("x-consul-index", 0))

    def close(self):
        if self.streams:
            self.streams[1].close()


def cpu_seconds(cluster):
    ticks = sum(int(field) for process in cluster.processes for field in status(process.pid)[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


def resident_mib(cluster):
    return sum(int(status(process.pid)[21]) for process in cluster.processes) * resource.getpagesize() / 2**20


async def register(cluster, sizes):
    """Returns registrations per second. Instance N belongs to service N % services, and to server N % 3."""

    async def client(api, numbers):
        connection = Connection(api)
        for number in numbers:
            check = {"TTL": "1h", "Status": "passing"}
            body = {"Name": f"s{number % sizes.services}", "ID": f"i{number}", "Port": 1 + number % 60000, "Check": check}
            await connection.call("PUT", "agent/service/register", json.dumps(body))
        connection.close()

    shares, started = [iter(range(server, sizes.instances, 3)) for server in range(3)], time.monotonic()
    await asyncio.gather(*(client(cluster.apis[number % 3], shares[number % 3]) for number in range(sizes.clients)))
    return sizes.instances / (time.monotonic() - started)


async def change(cluster, sizes):
    """Returns the servers' CPU milliseconds per change, including the responses to all queries that it wakes."""
    responses = [asyncio.Queue() for _ in range(sizes.services)]

    async def watch(number):
        connection, service, index = Connection(cluster.apis[number % 3]), number % sizes.services, 0
        try:
            while True:
                earlier, index = index, await connection.call("GET", f"health/service/s{service}?passing&index={index}&wait=10m")
                if index != earlier:
                    responses[service].put_nowait(index)
        finally:
            connection.close()

    async def all_responses(service):
        for _ in range(service, sizes.queries, sizes.services):
            await asyncio.wait_for(responses[service].get(), TIMEOUT)

    watchers = [asyncio.create_task(watch(number)) for number in range(sizes.queries)]
    for service in range(sizes.services):
        await all_responses(service)
    writers, before = [Connection(api) for api in cluster.apis], cpu_seconds(cluster)
    for number in range(sizes.changes):
        await writers[number % 3].call("PUT", f"agent/check/fail/service:i{number}")
        await all_responses(number % sizes.services)
    used = cpu_seconds(cluster) - before
    for watcher in watchers:
        watcher.cancel()
    for writer in writers:
        writer.close()
    return 1000 * used / sizes.changes


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in {"instances": 10_000, "services": 100, "queries": 1000, "changes": 300, "clients": 48}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"default: {default}")
    parser.add_argument("--only", choices=["Quorate", "Consul"], help="measure only this cluster")
    sizes = parser.parse_args()
    if sizes.changes > sizes.instances or sizes.clients < 3:
        parser.error("--changes must be at most --instances, and --clients at least 3")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(f"{'':8}{'registrations/s':>18}{'CPU ms/change':>16}{'resident MiB':>15}")
    with tempfile.TemporaryDirectory() as os.environ["WORK"]:
        for kind in (kind for kind in (Quorate, Consul) if sizes.only in (None, kind.__name__)):
            with kind(3) as cluster:
                rate, cost = asyncio.run(register(cluster, sizes)), asyncio.run(change(cluster, sizes))
                print(f"{kind.__name__:8}{rate:18.0f}{cost:16.1f}{resident_mib(cluster):15.0f}", flush=True)


main()
