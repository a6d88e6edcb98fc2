"""Runs each build's `quorate` against its own member, with each line of commands.txt in each spelling."""

import json
import re
import shlex
from collections.abc import Iterator
from operator import methodcaller
from pathlib import Path
from random import Random

from .member import HOME
from .workload import Outcome, Step, Workload, operator_step, stable

HERE = Path(__file__).parent
SPELLINGS = ("options first", "options last", "operands after --")
# A service's version is a zxid, and a token's id is random.
VOLATILE_BY_COMMAND = {"service": ["version"], "ring": ["version"], "auth": ["id"]}


class Commands(Workload):
    def steps(self, chance: Random) -> Iterator[Step]:
        lines = [line for line in (HERE / "commands.txt").read_text().splitlines() if not line.startswith("#")]
        # A command that the old build lacks would change only the new build's state, and so end the sequence.
        lines = [line for line in lines if self.member.command(*line.split("|")[0].split(), "-h").returncode == 0]
        # The leader would remove the container of a service without instances, at a time of its own.
        yield operator_step("service register", "shop/web", "steady", "--port=81", "--persistent")
        for spelling in SPELLINGS:
            for line in lines:
                command, operands, required, optional = (part.strip() for part in line.split("|"))
                options = required.split(", ") + [each for each in optional.split(", ") if chance.random() < 0.4]
                words = shlex.split(f"{command} {spell(chance, spelling, operands, options)}")
                caller = self.caller(chance)
                name = f"quorate {command} {operands} ({spelling})"
                yield Step(name, (caller, words), methodcaller("run", caller, words))
            yield self.deletion_step(chance)
            yield self.budget_step(chance)

    def run(self, caller: str, words: list[str]) -> Outcome:
        token = self.member.tokens[caller]
        login = [f"--auth=token:{token}"] if token else []
        options = ["--endpoints", self.member.cluster.endpoints[0], "--output=json", *login]
        result = self.member.command(*options, *words, stdin=f"create {HOME}/piped- -s" if "-" in words else "")
        try:
            output = [json.loads(line) for line in result.stdout.splitlines()]
        except json.JSONDecodeError:
            output = [result.stdout]
        return {"status": result.returncode, "output": stable(output, *VOLATILE_BY_COMMAND.get(words[0], []))}


def spell(chance: Random, spelling: str, operands: str, options: list[str]) -> str:
    operands = re.sub("NODE", lambda _: chance.choice(["HOME/a", "HOME/a", "HOME/a", "HOME/a/b", "HOME/c"]), operands)
    operands, separator, program = operands.replace("HOME", HOME).partition(" -- ")
    flags = " ".join(option.replace(" ", chance.choice(" =")) for option in options)
    if spelling == "options last":
        return f"{operands} {flags}{separator}{program}"
    if spelling == "operands after --":
        flags += " --"
    return f"{flags} {operands}{separator}{program}"
