"""A TCP proxy that a test can kill to simulate an outage. Usage: relay.py LISTEN_PORT TARGET_PORT"""

import asyncio
import sys
from functools import partial


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65536):
        writer.write(data)
        await writer.drain()
    writer.close()


async def relay(target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", target)
    await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer), return_exceptions=True)


async def main() -> None:
    listen, target = map(int, sys.argv[1:])
    server = await asyncio.start_server(partial(relay, target), "127.0.0.1", listen)
    await server.serve_forever()


asyncio.run(main())
