"""Exposes the Python SDK through the protocol in ../README.md.

The client must continue in its next session by itself. The driver only repeats a wait for a lock that has failed, and
opens a watch again after a denial or a full quota.
"""

import logging
import os
import re
import sys
import threading
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TypeVar

import quorate

T = TypeVar("T")
Holding = quorate.Lock | quorate.Membership | quorate.Lease | quorate.Delivery
POLL_INTERVAL = 0.05
ENDS_A_WATCH = (quorate.AuthFailedError, quorate.NoAuthError, quorate.QuotaExceededError)

log = logging.getLogger("application")
logging.basicConfig(level=logging.WARNING)
endpoints, instance_id, ttl_ms, *token_file = sys.argv[1:]
auth = f"@{token_file[0]}" if token_file else None
client = quorate.connect(endpoints, auth=auth, session_timeout=int(ttl_ms) / 1000)
services: dict[str, quorate.Service] = {}
registrations: dict[str, quorate.Registration] = {}
shard_sets: dict[str, quorate.Shards] = {}
caches: dict[str, quorate.TreeCache] = {}
holders: dict[str, tuple[threading.Thread, threading.Event]] = {}
kept: dict[str, quorate.KeptNode] = {}
tokens: dict[str, int] = {}
# The argument of the latest command `callbacks`.
mode = "return"


def say(*words: object) -> None:
    # A single write keeps the lines of different threads apart.
    os.write(sys.stdout.fileno(), (" ".join(map(str, words)) + "\n").encode())


def now() -> int:
    return time.time_ns() // 1000


def spawn(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def wait_while(blocking_mode: str) -> None:
    while mode == blocking_mode:
        time.sleep(POLL_INTERVAL)


def kind_of(error: quorate.Error) -> str:
    return "_".join(re.findall("[A-Z][a-z]*", type(error).__name__)[:-1]).upper() or "OTHER"


def retry(call: Callable[[], T]) -> T:
    """Repeats a call. Unlike an open object, a new call may be rejected during a fault."""
    while True:
        try:
            return call()
        except (quorate.ClosedError, quorate.WatchGapError):
            raise
        except quorate.Error as error:
            log.warning("a call failed: %r", error)
            time.sleep(1)


def reopening(watch: Callable[[], Iterable[T]]) -> Iterator[T]:
    while True:
        try:
            yield from retry(watch)
            return
        except ENDS_A_WATCH as error:
            log.warning("the watch ended: %r", error)
            time.sleep(1)


def mirror(path: str, cache: quorate.TreeCache) -> None:
    while True:
        try:
            cache.next()
            say("mirrored", path, *(node.data.decode().strip() for node in cache.snapshot().values()))
            wait_while("block")
        except quorate.NoAuthError as error:
            # This is how the cache reports a denial. It stays open.
            log.warning("the cache is denied: %r", error)
            time.sleep(1)


def watch_node(path: str, since: int | tuple[int, int]) -> None:
    def resume() -> Iterable[quorate.Event]:
        return client.watch(path, since=since)

    try:
        for event in reopening(resume):
            since = event.position
            say("changed", path, event.stat.version)
            wait_while("block")
    except quorate.WatchGapError:
        say("gap", path)


def show(values: Iterable[bytes]) -> None:
    for value in values:
        say("saw", value.decode())
        wait_while("block")


def track(name: str, holding: Holding, stop: threading.Event) -> None:
    """Prints when a holding begins, and the last time at which it was valid."""
    valid_at = now()
    token = tokens[name] = holding.attempt if isinstance(holding, quorate.Delivery) else holding.token
    say("began", name, token, valid_at)
    is_stopped = False
    while not is_stopped:
        is_stopped = stop.wait(POLL_INTERVAL)
        # The clock comes first, so that a pause between the two cannot extend the holding.
        checked_at = now()
        if not holding.held:
            break
        valid_at = checked_at
    say("ended", name, token, valid_at)


def start_holder(name: str, work: Callable[..., None], *arguments: object) -> None:
    stop = threading.Event()
    holders[name] = spawn(work, name, *arguments, stop), stop


def stop_holder(name: str) -> None:
    thread, stop = holders[name]
    stop.set()
    thread.join()


def hold(path: str, acquire: Callable[[], quorate.Lock | quorate.Membership], stop: threading.Event) -> None:
    try:
        with retry(acquire) as holding:
            track(path, holding, stop)
    except quorate.LockLostError as error:
        log.warning("the holding ended: %r", error)


def run_job(path: str, leadership: quorate.Leadership) -> None:
    track(path, leadership, threading.Event())
    wait_while("hang")


def receive(path: str, done: str, stop: threading.Event) -> None:
    with client.queue(path).receive() as job:
        data = job.data.decode()
        track(f"{path}/{data}", job, stop)
        if stop.is_set():
            client.transaction().ack(job).create(f"{done}/{data}-{job.attempt}").commit()


def revise(config: quorate.Config) -> None:
    config.put(b"a", revision=0)
    config.put(b"b", revision=1)
    config.rollback(1)
    values = [revision.data.decode() for revision in config.history()]
    config.delete()
    say("saw", ",".join(values))


def serve(service: str, shards: quorate.Shards) -> None:
    with registrations[service], shards:
        for event in shards:
            wait_while("block")
            if event.kind == "acquired":
                start_holder(f"{service}/{event.shard}", track, event.lease)
            elif event.kind == "revoked":
                stop_holder(f"{service}/{event.shard}")
                event.lease.release()


def attempt(call: Callable[[str], object], path: str) -> str:
    """Returns OK, or the kind of the call's error."""
    try:
        call(path)
    except quorate.Error as error:
        return kind_of(error)
    return "OK"


def write(path: str) -> None:
    result = attempt(client.create, path)
    read = "" if result == "OK" else attempt(client.get, path)
    say("wrote", path, result, {"OK": "present", "NO_NODE": "absent"}.get(read, "unread"))


def run(words: list[str]) -> str:
    global mode
    match words:
        case ["set", path, data]:
            return str(client.set(path, data.encode()).version)
        case ["fenced", name, path, data]:
            client.transaction().guard_lock(name, tokens[name]).set(path, data.encode()).commit()
        case ["watch", path]:
            spawn(watch_node, path, client.get(path).zxid)
        case ["cache", path]:
            caches[path] = client.tree_cache(path, survive_expiry=True)
        case ["mirror", path]:
            caches[path] = client.tree_cache(path, survive_expiry=True)
            spawn(mirror, path, caches[path])
        case ["cached", path]:
            nodes = caches[path].snapshot().items()
            checksums = [f"{name}:{node.stat.version}:{zlib.crc32(node.data)}" for name, node in nodes]
            return " ".join(["stale" if caches[path].stale else "current", *checksums])
        case ["stale", path]:
            return str(caches[path].stale).lower()
        case ["connected", _]:
            return str(client.state == "connected").lower()
        case ["report", service, health]:
            registrations[service].update(health="passing" if health == "passing" else "critical")
        case ["observe", path]:
            spawn(show, (each.value if each else b"nobody" for each in reopening(partial(client.watch_leader, path))))
        case ["members", path]:
            lists = reopening(lambda: client.group(path).watch())
            spawn(show, (member.data for members in lists for member in members))
        case ["config", name]:
            revisions = reopening(lambda: client.config(name).watch())
            spawn(show, (revision.data for revision in revisions if revision))
        case ["instances", service]:
            spawn(show, (instance.id.encode() for instances in client.follow(service) for instance in instances))
        case ["owner", service, key]:
            if service not in services:
                services[service] = client.follow(service)
            owner = services[service].locate(key)
            return owner.id if owner else ""
        case ["lock", path]:
            start_holder(path, hold, partial(client.lock, path))
        case ["lock", path, "read"]:
            start_holder(path, hold, partial(client.read_lock, path))
        case ["lock", path, permits]:
            start_holder(path, hold, partial(client.semaphore, path, int(permits)))
        case ["put", path, data]:
            client.queue(path).put(data.encode())
        case ["receive", path, done]:
            start_holder(path, receive, done)
        case ["revise", name]:
            spawn(revise, client.config(name))
        case ["unlock", path]:
            stop_holder(path)
        case ["queue", path]:
            stop = threading.Event()
            stop.set()
            spawn(hold, path, partial(client.lock, path), stop)
        case ["join", path]:
            start_holder(path, hold, lambda: client.group(path).join(instance_id.encode()))
        case ["lead", path]:
            spawn(client.lead, path, partial(run_job, path))
        case ["keep", path]:
            kept[path] = client.keep_ephemeral(path)
        case ["write", path, _]:
            spawn(write, path)
        case ["register", service, count]:
            registrations[service] = client.register(service, instance_id, "127.0.0.1", 1)
            if int(count):
                shard_sets[service] = registrations[service].shards(int(count))
                spawn(serve, service, shard_sets[service])
        case ["leave", service]:
            shard_sets.pop(service).leave()
        case ["callbacks", name]:
            mode = name
        case ["close", _]:
            client.close()
        case _:
            sys.exit(f"unknown command: {words}")
    return ""


say("ok")
for command in sys.stdin:
    try:
        say("ok", run(command.split()))
    except quorate.Error as failure:
        say("error", kind_of(failure), repr(failure))
