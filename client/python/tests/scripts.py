"""Commands and scripts for the tests."""

import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.command_line import QUORATE, run
from support.polling import TIMEOUT

ROOT = Path(__file__).parents[3]


def cli(line: str) -> str:
    return run(QUORATE, *line.split())


def examples(page: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", (ROOT / "docs/develop" / page).read_text(), re.DOTALL)


@contextmanager
def script(code: str) -> Iterator[subprocess.Popen[str]]:
    """Run code in another interpreter. After the block its input ends, and it must exit without any error."""
    code = "import asyncio, os, signal, sys, threading, time, quorate\n" + textwrap.dedent(code)
    command, pipe = [sys.executable, "-uW", "ignore::DeprecationWarning", "-c", code], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield process
            assert (process.communicate(timeout=TIMEOUT)[1], process.returncode) == ("", 0)
        finally:
            process.kill()


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout and process.stderr
    text: str = process.stdout.readline()
    assert text, process.stderr.read()
    return text.strip()
