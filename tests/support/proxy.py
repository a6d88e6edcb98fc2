"""A TCP proxy on loopback that stands for the network between one client and the members."""

import asyncio
import itertools
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Self


class Proxy:
    """A context manager that offers an address for each member, and one `balanced` address for all.

    Members are named by their indexes. Until `pinned` is cleared, all addresses lead to that member.
    """

    def __init__(self, ports: Sequence[int], pinned: int) -> None:
        self.ports = ports
        self.pinned: int | None = pinned
        self.round_trip = 0.0
        # Nothing passes to or from these members, not even the end of a connection.
        self.black_holes: set[int] = set()
        # The balancer knows of no fault, and starts with the pinned member, so that a client reaches it again.
        self.rotation = itertools.islice(itertools.cycle(range(len(ports))), pinned, None)
        self.clients: dict[asyncio.StreamWriter, int] = {}
        self.listening = threading.Event()
        self.closed = asyncio.Event()
        self.thread = threading.Thread(target=lambda: asyncio.run(self._serve()))

    def __enter__(self) -> Self:
        self.thread.start()
        self.listening.wait()
        return self

    def __exit__(self, *_: object) -> None:
        self.loop.call_soon_threadsafe(self.closed.set)
        self.thread.join()

    def reset(self, *members: int) -> None:
        """Aborts the connections to these members, or to all, and ends their black holes."""

        async def abort() -> None:
            selected = set(members or range(len(self.ports)))
            for client, member in self.clients.items():
                if member in selected:
                    client.transport.abort()
            self.black_holes -= selected

        asyncio.run_coroutine_threadsafe(abort(), self.loop).result()

    @contextmanager
    def partition(self, *members: int) -> Iterator[None]:
        self.black_holes.update(members)
        yield
        # These connections have lost bytes, so they cannot continue.
        self.reset(*members)

    async def _serve(self) -> None:
        self.loop = asyncio.get_running_loop()
        routes = [self.rotation, *map(itertools.repeat, range(len(self.ports)))]
        servers = [await asyncio.start_server(partial(self._connect, route), "127.0.0.1") for route in routes]
        self.balanced, *self.endpoints = (f"127.0.0.1:{server.sockets[0].getsockname()[1]}" for server in servers)
        self.listening.set()
        await self.closed.wait()
        for server in servers:
            server.close()

    async def _connect(
        self, route: Iterator[int], requests: asyncio.StreamReader, client: asyncio.StreamWriter
    ) -> None:
        member = next(route) if self.pinned is None else self.pinned
        self.clients[client] = member
        with closing(client), suppress(OSError, asyncio.CancelledError):
            # TCP's handshake takes one round trip.
            await asyncio.sleep(self.round_trip)
            if member not in self.black_holes:
                responses, server = await asyncio.open_connection("127.0.0.1", self.ports[member])
                with closing(server):
                    await asyncio.gather(self._copy(member, requests, server), self._copy(member, responses, client))
            await self.closed.wait()

    async def _copy(self, member: int, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        has_dropped = False

        def deliver(data: bytes) -> None:
            nonlocal has_dropped
            # TCP delivers nothing after a byte that is missing.
            has_dropped |= member in self.black_holes
            if has_dropped or sink.is_closing():
                return
            if data:
                sink.write(data)
            else:
                sink.close()

        with suppress(OSError):
            while data := await source.read(65536):
                self.loop.call_later(self.round_trip / 2, deliver, data)
        self.loop.call_later(self.round_trip / 2, deliver, b"")
