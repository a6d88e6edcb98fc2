"""Runs `quorate` and other commands."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

QUORATE = os.environ.get("QUORATE") or str(Path(os.environ["QUORATED"]).with_name("quorate"))


def attempt(*command: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    # Output need not be text: `openssl s_client` also prints the HTTP/2 frames that arrive before it exits.
    return subprocess.run(
        list(map(str, command)), input=stdin, capture_output=True, errors="backslashreplace", timeout=180, check=False
    )


def run(*command: object, stdin: str = "") -> str:
    """Returns the output of a command that must succeed."""
    result = attempt(*command, stdin=stdin)
    assert result.returncode == 0, result
    return result.stdout


def expect(code: int, *command: object) -> str:
    """Returns the output and the errors of a command that must exit with `code`."""
    result = attempt(*command)
    assert result.returncode == code, result
    return result.stdout + result.stderr


class Quorate:
    """The command-line tool, with the endpoints and credentials of one caller."""

    def __init__(self, endpoints, *credentials):
        self.command = [QUORATE, "--endpoints", ",".join(endpoints), *(f"--auth={each}" for each in credentials)]

    def attempt(self, *arguments, stdin=""):
        return attempt(*self.command, *arguments, stdin=stdin)

    def run(self, *arguments: object, stdin: str = "") -> str:
        return run(*self.command, *arguments, stdin=stdin)

    def expect(self, code, *arguments):
        return expect(code, *self.command, *arguments)

    def __call__(self, *arguments):
        """Returns the JSON output of a command that must succeed."""
        return json.loads(self.run("--output", "json", *arguments))

    def denial(self, *arguments):
        """Returns the message of a command that must be denied."""
        result = self.attempt(*arguments)
        assert result.returncode == 6, result
        return result.stderr

    def findings(self, cause):
        report = json.loads(self.attempt("--output", "json", "cluster", "check").stdout)
        return [finding["what"] for finding in report["findings"] if finding["cause"] == cause]

    @contextlib.contextmanager
    def holding(self, *lock):
        """Yields a `quorate lock` process that holds the lock. It exits if it loses the lock."""
        command = [*self.command, "lock", *lock, "--", "sh", "-c", "echo held; exec cat"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
            assert holder.stdout.readline() == "held\n"
            yield holder


def replace(path, text):
    """Replaces a file atomically, as a kubelet does."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)
