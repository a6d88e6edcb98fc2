"""The fault proxy: a TCP proxy on loopback that stands for the network between clients and their servers.

As a script, it forwards one port until it is killed.
"""

import argparse
import asyncio
import itertools
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Literal, Self, get_args

Direction = Literal["request", "response"]
# Called for each direction of each connection. The function that it returns sees that direction's bytes.
Tap = Callable[[Direction], Callable[[bytes], object]]

# A direction with this many chunks in transit stops reading, so that its sender waits.
CHUNKS_MAX = 1024
TLS_HANDSHAKE = b"\x16"


class Proxy:
    """A context manager that forwards to the servers at `ports`, which are named by their indexes.

    - `endpoints` has an address for each server.
    - `balanced` leads to each server in turn, whether it runs or not.
    - `address`, on `port`, leads to the first server that accepts the connection.

    While `pinned` is set, all of them lead to that server. The servers see connections from the address `source`.
    """

    def __init__(
        self,
        ports: Sequence[int],
        pinned: int | None = None,
        *,
        port: int = 0,
        source: str | None = None,
        tap: Tap | None = None,
    ) -> None:
        self.ports = ports
        self.pinned = pinned
        self.round_trip = 0.0
        # The bytes per second that all connections share.
        self.rate: int | None = None
        # A connection closes after this many bytes of responses.
        self.cut_after: int | None = None
        # Nothing passes to or from these servers, not even the end of a connection.
        self.black_holes: set[int] = set()
        # The number of connections so far, and the most that were open at once.
        self.accepted = 0
        self.open_max = 0
        # Whether a client has started a connection with anything but TLS.
        self.saw_plaintext = False

        self._listeners = [socket.create_server(("127.0.0.1", each)) for each in [port, 0] + [0] * len(ports)]
        self.port = self._listeners[0].getsockname()[1]
        addresses = (f"127.0.0.1:{listener.getsockname()[1]}" for listener in self._listeners)
        self.address, self.balanced, *self.endpoints = addresses

        self._source = (source, 0) if source else None
        self._tap = tap
        self._clients: dict[asyncio.StreamWriter, int] = {}
        self._link_free_at = 0.0
        self._flowing = asyncio.Event()
        self._closed = asyncio.Event()
        self._listening = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self._listening.wait()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Closes the ports and all connections, unless they are closed already."""
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._closed.set)
            self._thread.join()

    def reset(self, *servers: int) -> None:
        """Aborts the connections to these servers, or to all, and ends their black holes."""

        def abort() -> None:
            selected = set(servers or range(len(self.ports)))
            for client, server in self._clients.items():
                if server in selected:
                    client.transport.abort()
            self.black_holes -= selected

        self._in_loop(abort)

    @contextmanager
    def partition(self, *servers: int) -> Iterator[None]:
        """Drops all bytes to and from these servers during the block."""
        self.black_holes.update(servers)
        yield
        # These connections have lost bytes, so they cannot continue.
        self.reset(*servers)

    def hold_back(self, seconds: float) -> None:
        """Delays all bytes, like an outage that TCP bridges. Only a tap may call it, and its bytes are the first."""
        self._flowing.clear()
        self._loop.call_later(seconds, self._flowing.set)

    @contextmanager
    def cut(self) -> Iterator[None]:
        """Aborts all connections. New ones wait for the end of the block."""
        self._in_loop(self._flowing.clear)
        self.reset()
        yield
        self._in_loop(self._flowing.set)

    def _in_loop(self, action: Callable[[], None]) -> None:
        async def run() -> None:
            action()

        asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        indexes = list(range(len(self.ports)))
        # The balancer knows of no fault, and starts with the pinned server, so that a client reaches it again.
        rotation = itertools.islice(itertools.cycle([index] for index in indexes), self.pinned, None)
        routes = [itertools.repeat(indexes), rotation, *(itertools.repeat([index]) for index in indexes)]
        acceptors = [
            await asyncio.start_server(partial(self._accept, route), sock=listener, backlog=socket.SOMAXCONN)
            for route, listener in zip(routes, self._listeners)
        ]
        self._flowing.set()
        self._listening.set()
        await self._closed.wait()
        for acceptor in acceptors:
            acceptor.close()

    async def _accept(
        self, route: Iterator[list[int]], requests: asyncio.StreamReader, client: asyncio.StreamWriter
    ) -> None:
        candidates = next(route) if self.pinned is None else [self.pinned]
        self.accepted += 1
        with closing(client), suppress(OSError, asyncio.CancelledError):
            client.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for server in candidates:
                self._clients[client] = server
                self.open_max = max(self.open_max, len(self._clients))
                with suppress(ConnectionRefusedError):
                    await self._forward(server, requests, client)
                    break
        self._clients.pop(client, None)

    async def _forward(self, server: int, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        # TCP's handshake takes one round trip.
        await asyncio.sleep(self.round_trip)
        await self._flowing.wait()
        if server in self.black_holes:
            await client.wait_closed()
            return
        responses, upstream = await asyncio.open_connection("127.0.0.1", self.ports[server], local_addr=self._source)
        with closing(upstream):
            async with asyncio.TaskGroup() as tasks:
                for direction, source, sink in zip(get_args(Direction), (requests, responses), (upstream, client)):
                    chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_MAX)
                    tasks.create_task(self._receive(direction, source, chunks))
                    tasks.create_task(self._deliver(server, chunks, sink))

    async def _receive(
        self, direction: Direction, source: asyncio.StreamReader, chunks: asyncio.Queue[tuple[float, bytes]]
    ) -> None:
        """Queues each chunk with the time at which it is due. An empty one marks the end."""
        observe = self._tap(direction) if self._tap else None
        received = 0
        with suppress(OSError):
            while data := await source.read(65536):
                if direction == "request" and received == 0 and not data.startswith(TLS_HANDSHAKE):
                    self.saw_plaintext = True
                if observe:
                    observe(data)
                await self._wait_for_bandwidth(len(data))
                await chunks.put((self._loop.time() + self.round_trip / 2, data))
                received += len(data)
                if direction == "response" and self.cut_after is not None and received >= self.cut_after:
                    break
        await chunks.put((self._loop.time() + self.round_trip / 2, b""))

    async def _wait_for_bandwidth(self, size: int) -> None:
        if self.rate:
            # Allow a short burst, to make up for sleeps that took too long.
            self._link_free_at = max(self._link_free_at, self._loop.time() - 0.1) + size / self.rate
            await asyncio.sleep(self._link_free_at - self._loop.time())

    async def _deliver(
        self, server: int, chunks: asyncio.Queue[tuple[float, bytes]], sink: asyncio.StreamWriter
    ) -> None:
        has_dropped = False
        while True:
            due, data = await chunks.get()
            if due > self._loop.time():
                await asyncio.sleep(due - self._loop.time())
            await self._flowing.wait()
            # TCP delivers nothing after a byte that is missing.
            has_dropped |= server in self.black_holes
            if not data:
                break
            if not has_dropped and not sink.is_closing():
                sink.write(data)
                with suppress(OSError):
                    await sink.drain()
        if not has_dropped:
            sink.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("listen", type=int, help="the port to listen on")
    parser.add_argument("target", type=int, help="the port to forward to")
    parser.add_argument("--rate", type=int, help="the bandwidth in bytes per second")
    parser.add_argument("--cut-after", type=int, help="close a connection after this many bytes of responses")
    arguments = parser.parse_args()
    proxy = Proxy([arguments.target], port=arguments.listen)
    proxy.rate = arguments.rate
    proxy.cut_after = arguments.cut_after
    with proxy:
        threading.Event().wait()


if __name__ == "__main__":
    main()
