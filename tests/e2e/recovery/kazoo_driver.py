"""Exposes one kazoo client through the protocol in ../libraries/README.md. It keeps all its old tokens."""

import sys
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

hosts, _, ttl_ms, token_file = sys.argv[1:]
client = KazooClient(hosts, timeout=int(ttl_ms) / 1000, connection_retry={"max_tries": -1, "max_delay": 1})
client.start()
client.add_auth("token", Path(token_file).read_text())

print("ok", flush=True)
for command in sys.stdin:
    try:
        match command.split():
            case ["auth", token]:
                client.add_auth("token", token)
            case ["ephemeral", path]:
                client.create(path, ephemeral=True)
            case _:
                sys.exit(f"unknown command: {command}")
        print("ok", flush=True)
    except KazooException as error:
        print("error", repr(error), flush=True)
