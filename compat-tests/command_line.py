"""Runs `quorate` against a cluster, and waits for the results that tests expect."""

import contextlib
import json
import os
import subprocess
import time


class Quorate:
    def __init__(self, endpoints, auth=None):
        self.command = [os.environ["QUORATE"], "--endpoints", ",".join(endpoints), *(["--auth", auth] if auth else [])]

    @classmethod
    def superuser(cls, cluster):
        return cls([f"unix:{cluster.directory}/1/admin.sock"])

    def attempt(self, *arguments):
        return subprocess.run([*self.command, *arguments], capture_output=True, text=True, timeout=120, check=False)

    def __call__(self, *arguments):
        """Returns the JSON output of a command that must succeed."""
        result = self.attempt("--output", "json", *arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return json.loads(result.stdout)

    def denial(self, *arguments):
        """Returns the message of a command that must be denied."""
        result = self.attempt(*arguments)
        assert result.returncode == 6, result
        return result.stderr

    def findings(self, cause):
        report = json.loads(self.attempt("--output", "json", "cluster", "check").stdout)
        return [finding["what"] for finding in report["findings"] if finding["cause"] == cause]

    @contextlib.contextmanager
    def holding(self, lock):
        """Yields a `quorate lock` process that holds the lock. It exits if it loses the lock."""
        command = [*self.command, "lock", lock, "--", "sh", "-c", "echo held; exec cat"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
            assert holder.stdout.readline() == "held\n"
            yield holder


def eventually(poll, expected=True, seconds=60):
    """Polls until the result equals `expected`."""
    deadline = time.monotonic() + seconds
    while (found := poll()) != expected and time.monotonic() < deadline:
        time.sleep(0.1)
    assert found == expected, f"expected {expected}, got {found}"


def replace(path, text):
    """Replaces a file atomically, as a kubelet does."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)
