"""The operator's shell. Its variables and functions are this process's environment, so they outlast each script."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from support import command_line

# The manual's commands with `sudo` are for a member's machine, and must never run on the workstation.
PROLOGUE = """sudo() { ssh "${machine:?sudo needs a machine}" "${@@Q}"; }
set -o allexport -o errexit -o pipefail
"""
# errexit ignores a failure within `a && b`.
EPILOGUE = "\ntest $? = 0\nenv -0 >../environment"
TIMEOUT = 300


def run(script: str, machine: str = "", stdin: str = "") -> str:
    """Runs commands that must succeed, and returns their output and warnings."""
    print(f"{machine}$ {script.strip()}")
    result = subprocess.run(
        ["timeout", str(TIMEOUT), "bash", "-c", PROLOGUE + script + EPILOGUE],
        env=os.environ | {"machine": machine, "SHLVL": "1"},
        input=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    print(result.stdout.strip())
    assert result.returncode == 0, f"exit code {result.returncode} from:\n{script}\n{result.stdout}"
    for variable in Path("../environment").read_text().split("\0")[:-1]:
        name, _, value = variable.partition("=")
        os.environ[name] = value
    return result.stdout


def certificate(stem: str) -> list[str]:
    """Returns the options to log in with the certificate STEM.pem."""
    return [f"--tls-cert={stem}.pem", f"--tls-key={stem}-key.pem"]


SHOP = certificate("clients/shop")


def attempt(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs `quorate`, by default as the admin."""
    return command_line.attempt(command_line.QUORATE, "--output=json", *arguments)


def query(*arguments: str) -> Any:
    """Returns the JSON output of a `quorate` command that must succeed."""
    return json.loads(command_line.run(command_line.QUORATE, "--output=json", "--timeout=60s", *arguments))
