"""Damages the files of running backups, which the variable SEED chooses, in any kind of store."""

import os
import random

from .polling import eventually
from .programs import spawn

REPORT_SECONDS = 60
TIMEOUT = 6 * REPORT_SECONDS
DAMAGES = {
    "deleted": lambda store, file: store.delete(file),
    "truncated": lambda store, file: store.write(file, store.read(file)[:-20]),
    "overwritten": lambda store, file: store.write(file, b"another program's file"),
}


class Directory:
    """Holds several backups. A file is named BACKUP/NAME."""

    def __init__(self, root):
        self.root = root

    def location(self, backup):
        return self.root / backup

    def files(self, backup):
        return [f"{backup}/{file.name}" for file in self.root.glob(f"{backup}/*")]

    def read(self, file):
        return (self.root / file).read_bytes()

    def write(self, file, contents):
        (self.root / file).write_bytes(contents)

    def delete(self, file):
        (self.root / file).unlink()


def check_recovery(cli, store, stack, work):
    """Runs one backup for each kind of damage. The point that each reports afterwards must be restorable."""
    chance = random.Random(os.environ.get("SEED", "1"))
    cases = {f"{damage}-{kind}": (damage, f".{kind}") for damage in DAMAGES for kind in ("qsnap", "qlog")}
    cases["archive"] = ("deleted", "archive.json")

    def files(backup, ending):
        return sorted(file for file in store.files(backup) if file.endswith(ending))

    def write():
        cli("put", "/value", chance.random())
        return cli("stat", "/value")["stat"]["mzxid"]

    def reported():
        write()
        return {each["name"]: each["zxid"] for each in cli("cluster", "status")["backups"] if each["name"] in cases}

    for name in cases:
        command = [*cli.command, "backup", "run", "--every=1s", "--name", name, "--to", store.location(name)]
        spawn(stack, command, work / f"{name}.log")
    eventually(lambda: len(reported()), len(cases))
    eventually(lambda: write() and all(len(files(name, ".qlog")) > 4 for name in cases), interval=1)
    for name, (damage, ending) in cases.items():
        DAMAGES[damage](store, chance.choice(files(name, ending)[-3:]))
    damaged_at = write()
    eventually(lambda: min(reported().values()) > damaged_at, seconds=3 * REPORT_SECONDS, interval=1)
    for name, zxid in reported().items():
        cli.run("backup", "restore", "--from", store.location(name), "--at", zxid, "--exact", "--snapshot", work / f"{name}.snap")
