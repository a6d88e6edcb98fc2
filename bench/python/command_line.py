"""The benchmark's client that starts $QUORATE or $ETCDCTL for each call. ../runner/client.py describes its commands."""

import os
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from callers import PATHS, VALUE, repeat


def main() -> None:
    system, endpoints = sys.argv[1:]
    program, create, write = ("QUORATE", "create", "set") if system == "quorate" else ("ETCDCTL", "put", "put")
    value = VALUE.decode()

    def run(*arguments: str) -> None:
        subprocess.run([os.environ[program], "--endpoints", endpoints, *arguments], stdout=subprocess.PIPE, check=True)

    operations: dict[str, Callable[[str], None]] = {
        "set": lambda path: run(write, f"{path}-cli", value),
        "get": lambda path: run("get", f"{path}-cli"),
    }
    with ThreadPoolExecutor(len(PATHS)) as threads:
        for line in sys.stdin:
            match line.split():
                case ["populate"]:
                    for path in PATHS:
                        run(create, f"{path}-cli", value)
                    print("{}", flush=True)
                case ["value", size]:
                    value = "x" * int(size)
                    print("{}", flush=True)
                case ["repeat", name, callers, milliseconds]:
                    repeat(threads, operations[name], PATHS[: int(callers)], int(milliseconds))
                case _:
                    sys.exit(f"unknown command: {line}")


if __name__ == "__main__":
    main()
