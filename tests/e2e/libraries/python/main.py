"""A driver for the Python SDK, with only the commands for locks, shards and caches. Only caches outlast faults."""

import os
import sys
import threading
import time
import zlib

import quorate

endpoints, instance_id = sys.argv[1:3]
client = quorate.connect(endpoints)
locks: dict[str, quorate.Lock] = {}
services: dict[str, quorate.Shards] = {}
caches: dict[str, quorate.TreeCache] = {}


def say(line: str) -> None:
    # A single write keeps the lines of different threads apart.
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def report(event: str, name: str, token: int) -> None:
    say(f"{event} {name} {token} {time.time_ns() // 1000}")


def acquire(path: str) -> None:
    locks[path] = client.lock(path)
    report("began", path, locks[path].token)


def serve(service: str, count: int) -> None:
    with client.register(service, instance_id, "127.0.0.1", 1) as me, me.shards(count) as shards:
        services[service] = shards
        for event in shards:
            report("began" if event.kind == "acquired" else "ended", f"{service}/{event.shard}", event.lease.token)
            if event.kind == "revoked":
                event.lease.release()


say("ok")
for command in sys.stdin:
    match command.split():
        case ["lock", path]:
            threading.Thread(target=acquire, args=(path,), daemon=True).start()
        case ["unlock", path]:
            report("ended", path, locks[path].token)
            locks.pop(path).release()
        case ["register", service, count]:
            threading.Thread(target=serve, args=(service, int(count)), daemon=True).start()
        case ["leave", service]:
            services.pop(service).leave()
        case ["cache", path]:
            caches[path] = client.tree_cache(path, survive_expiry=True)
        case ["cached", path]:
            nodes = caches[path].snapshot().items()
            words = [f"{name}:{node.stat.version}:{zlib.crc32(node.data)}" for name, node in nodes]
            say(" ".join(["ok", "stale" if caches[path].stale else "current", *words]))
            continue
        case _:
            sys.exit(f"unknown command: {command}")
    say("ok")
