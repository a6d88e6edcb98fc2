"""A sharded HTTP service of counters, and its client.

    python sharded_counter.py serve ID
    python sharded_counter.py increment KEY...

An instance caches its counters and stores each new value without comparing it with the old one. That is correct only
because no other instance can write them. SIGTERM or Ctrl-C hands its shards over.
"""

import re
import signal
import sys
import threading
import time
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote

import quorate

SERVICE, ROOT, SHARDS = "http-counter", "/http-counters", 64
LINGER = 1
"""How many seconds a stopping instance keeps rejecting callers that have not seen the hand-over."""
TIMEOUT = 30


class Counters:
    def __init__(self, client: quorate.Client, shards: quorate.Shards) -> None:
        self.client, self.shards = client, shards
        self.mutexes = [threading.Lock() for _ in range(shards.count)]
        # A cached value is valid only under the lease that wrote it.
        self.caches: dict[quorate.Lease, dict[str, int]] = {}

    def handle_events(self) -> None:
        for event in self.shards:
            if event.kind != "acquired":
                with self.mutexes[event.shard]:  # waits for the request in flight
                    event.lease.release()
                    self.caches.pop(event.lease, None)

    def increment(self, key: str) -> int | None:
        """Return the new value, or None, without any effect, if this instance does not hold the key."""
        with self.mutexes[quorate.shard_of(key, SHARDS)], suppress(quorate.GuardFailedError):
            if lease := self.shards.lease_for(key):
                cache, path = self.caches.setdefault(lease, {}), f"{ROOT}/{key}"
                # If this write fails, the next request reads what was stored.
                value = 1 + (cache.pop(key, 0) or self.load(path))
                self.client.transaction().guard_lease(lease).set(path, b"%d" % value).commit()
                cache[key] = value
                return value
        return None

    def load(self, path: str) -> int:
        self.client.ensure_path(path)
        return int(self.client.get(path).data or 0)


class Server(ThreadingHTTPServer):
    daemon_threads = False  # so that closing waits for the last responses
    request_queue_size = 128
    counters: Counters


class Handler(BaseHTTPRequestHandler):
    server: Server
    timeout = TIMEOUT

    def do_POST(self) -> None:
        counters, key = self.server.counters, self.path[1:]
        try:
            if not re.fullmatch(r"[A-Za-z0-9-]+", key):
                self.respond(HTTPStatus.BAD_REQUEST, "a key consists of letters, digits and hyphens")
            elif (value := counters.increment(key)) is None:
                self.respond(HTTPStatus.MISDIRECTED_REQUEST, "", **counters.shards.rejection(key))
            else:
                self.respond(HTTPStatus.OK, str(value))
        except quorate.Error as error:
            self.respond(HTTPStatus.INTERNAL_SERVER_ERROR, str(error))

    def respond(self, status: HTTPStatus, body: str, **headers: str) -> None:
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())


def serve(client: quorate.Client, id: str) -> None:
    """Run an instance until a signal arrives or its registration ends."""
    with (
        Server(("127.0.0.1", 0), Handler) as server,
        client.register(SERVICE, id, "127.0.0.1", server.server_port, generation=time.time_ns()) as me,
        me.shards(SHARDS) as shards,
    ):
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: shards.leave())
        server.counters = Counters(client, shards)
        threading.Thread(target=server.serve_forever).start()
        try:
            print("serving on port", server.server_port, flush=True)
            server.counters.handle_events()
            time.sleep(LINGER)
        finally:
            server.shutdown()


def increment(service: quorate.Service, key: str) -> int:
    """Increment a counter at the holder of its shard. Only attempts that had no effect are repeated."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with (
            suppress(ConnectionRefusedError, quorate.UnavailableError),
            service.pick(key) as holder,
            closing(HTTPConnection(holder.endpoint, timeout=TIMEOUT)) as connection,
        ):
            connection.request("POST", f"/{quote(key)}")
            response = connection.getresponse()
            body = response.read().decode()
            if response.status == HTTPStatus.OK:
                return int(body)
            if response.status != HTTPStatus.MISDIRECTED_REQUEST:
                raise HTTPException(body)
        time.sleep(0.02)
    raise TimeoutError(f"no instance has accepted {key}")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", id]:
            serve(quorate.connect(), id)
        case ["increment", *keys]:
            with quorate.connect() as client, client.follow(SERVICE) as service:
                for key in keys:
                    print(key, increment(service, key))
        case _:
            sys.exit("expected `serve ID` or `increment KEY...`")
