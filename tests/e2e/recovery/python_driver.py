"""Exposes the Python SDK's long-lived objects through the protocol in ../libraries/README.md, with further observers.

Registrations, shards, services and tree caches are opened once, and must recover by themselves. The other objects end
with their session, a denial or a full quota, and the driver opens them again on the same client.
"""

import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TypeVar

import quorate

T = TypeVar("T")
ENDS_A_WATCH = (quorate.SessionExpiredError, quorate.AuthFailedError, quorate.NoAuthError, quorate.QuotaExceededError)

log = logging.getLogger("application")
logging.basicConfig(level=logging.WARNING)
endpoints, instance_id, ttl_ms, token_file = sys.argv[1:]
client = quorate.connect(endpoints, auth=f"@{token_file}", session_timeout=int(ttl_ms) / 1000)
services: dict[str, quorate.Service] = {}
registrations: list[quorate.Registration] = []


def say(*words: object) -> None:
    # A single write keeps the lines of different threads apart.
    os.write(sys.stdout.fileno(), (" ".join(map(str, words)) + "\n").encode())


def now() -> int:
    return time.time_ns() // 1000


def spawn(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


def retry(call: Callable[[], T]) -> T:
    """Repeats a call in a live session. Unlike an open object, a new call may be rejected during a fault."""
    while True:
        try:
            client.ensure_session()
            return call()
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


def cached_values(cache: quorate.TreeCache) -> Iterator[bytes]:
    while True:
        try:
            cache.next()
            yield from (node.data for node in cache.snapshot().values())
        except quorate.NoAuthError as error:
            # This is how the cache reports a denial. It stays open.
            log.warning("the cache is denied: %r", error)
            time.sleep(1)


def watch_node(path: str, since: int | tuple[int, int]) -> None:
    def resume() -> Iterable[quorate.Event]:
        return client.watch(path, since=since)

    for event in reopening(resume):
        since = event.position
        say("changed", path, event.stat.version)


def show(values: Iterable[bytes]) -> None:
    for value in values:
        say("saw", value.decode())


def hold(path: str, acquire: Callable[[], quorate.Lock | quorate.Membership]) -> None:
    holding = retry(acquire)
    valid_at = checked_at = now()
    say("began", path, holding.token, valid_at)
    # The clock comes first, so that a pause between the two cannot extend the holding.
    while holding.held:
        valid_at = checked_at
        time.sleep(0.05)
        checked_at = now()
    say("ended", path, holding.token, valid_at)
    try:
        holding.check()
    except quorate.LockLostError as error:
        log.warning("the holding ended: %r", error)


def serve(service: str, shards: quorate.Shards) -> None:
    for event in shards:
        say("began" if event.kind == "acquired" else "ended", f"{service}/{event.shard}", event.lease.token, now())
        if event.kind == "revoked":
            event.lease.release()


def run(words: list[str]) -> str:
    match words:
        case ["watch", path]:
            spawn(watch_node, path, client.get(path).zxid)
        case ["cache", path]:
            cache = client.tree_cache(path, survive_expiry=True)
            spawn(show, cached_values(cache))
        case ["observe", path]:
            spawn(show, (leader.value for leader in reopening(partial(client.watch_leader, path)) if leader))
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
            spawn(hold, path, partial(client.lock, path))
        case ["join", path]:
            spawn(hold, path, lambda: client.group(path).join(instance_id.encode()))
        case ["register", service, count]:
            registrations.append(client.register(service, instance_id, "127.0.0.1", 1))
            if int(count):
                spawn(serve, service, registrations[-1].shards(int(count)))
        case _:
            sys.exit(f"unknown command: {words}")
    return ""


say("ok")
for command in sys.stdin:
    try:
        say("ok", run(command.split()))
    except quorate.Error as failure:
        say("error", repr(failure))
