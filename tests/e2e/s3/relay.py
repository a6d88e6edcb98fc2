"""A TCP proxy that simulates a slow and unreliable network. A test can kill it to simulate an outage."""

import argparse
import asyncio
import time
from functools import partial


class Link:
    """A bandwidth limit that all connections share."""

    def __init__(self, rate: int | None) -> None:
        self.rate = rate
        self.free_at = 0.0

    async def transmit(self, size: int) -> None:
        if self.rate:
            # Allow a short burst, to make up for sleeps that took too long.
            self.free_at = max(self.free_at, time.monotonic() - 0.1) + size / self.rate
            await asyncio.sleep(max(0, self.free_at - time.monotonic()))


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, link: Link, limit: int | None) -> None:
    copied = 0
    while (limit is None or copied < limit) and (data := await reader.read(65536)):
        await link.transmit(len(data))
        writer.write(data)
        await writer.drain()
        copied += len(data)
    writer.close()


async def relay(
    arguments: argparse.Namespace, link: Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", arguments.target)
    directions = copy(reader, far_writer, link, None), copy(far_reader, writer, link, arguments.cut_after)
    await asyncio.gather(*directions, return_exceptions=True)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("listen", type=int, help="the port to listen on")
    parser.add_argument("target", type=int, help="the port to forward to")
    parser.add_argument("--rate", type=int, help="the bandwidth in bytes per second")
    parser.add_argument("--cut-after", type=int, help="close a connection after this many bytes of responses")
    arguments = parser.parse_args()
    server = await asyncio.start_server(partial(relay, arguments, Link(arguments.rate)), "127.0.0.1", arguments.listen)
    await server.serve_forever()


asyncio.run(main())
