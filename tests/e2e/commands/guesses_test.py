"""A command line of zkCli, etcdctl or consul works, or prints its equivalent.

guesses.txt was written by a model from those tools' manuals, without knowledge of our commands.
"""

import re
import shlex
from pathlib import Path

import pytest

from support.command_line import Quorate

HERE = Path(__file__).parent
USAGE_ERROR = 2


@pytest.fixture
def cli(work, monkeypatch):
    """Has no member, so that a command which is understood ends at once as unavailable."""
    monkeypatch.chdir(work)
    monkeypatch.setenv("QUORATE_TIMEOUT", "1ms")
    return Quorate([f"unix:{work}/none"])


def test_most_guesses_are_understood_or_name_a_valid_equivalent(cli):
    missed = []
    for line in (HERE / "guesses.txt").read_text().splitlines():
        guess = re.sub(r"--endpoints=\S+", "", line.split("\t")[1])
        result = cli.attempt(*shlex.split(guess))
        if hint := re.search("the equivalent is: quorate (.*)", result.stderr):
            filled = hint[1].replace("--endpoints HOST:PORT", "").replace("PATH", "/app")
            result = cli.attempt(*shlex.split(re.sub(r"\b[A-Z]{2,}\b", "web", filled)))
            assert result.returncode != USAGE_ERROR, (guess, result)
        elif result.returncode == USAGE_ERROR:
            missed.append(guess)
    print("missed:", missed)
    assert len(missed) <= 10


@pytest.mark.parametrize(
    ("guess", "expected"),
    [
        ("del /app --prefix", "rm -r /app"),
        ("kv put app/greeting 'hello world'", "put /quorate/kv/app/greeting 'hello world'"),
        ("lock deploy make -j 2", "lock /deploy -- make -j 2"),
        ("addWatch -m PERSISTENT /app", "watch /app"),
        ("exists /app", "stat /app"),
        ("health", "cluster check"),
        ("addauth digest ann:secret", "--auth digest:CREDENTIAL auth"),
    ],
)
def test_the_equivalent_has_the_users_arguments_but_no_secret(cli, guess, expected):
    assert cli.attempt(*shlex.split(guess)).stderr.endswith(f"quorate {expected}\n")
