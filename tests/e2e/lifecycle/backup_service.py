"""Runs the command of the manual's unit for a continuous backup, on the workstation."""

import re
import subprocess

from support.polling import TIMEOUT, eventually

from .manual import adapt, blocks
from .workstation import certificate, query

# The location in backup.md, and the one in the production guide.
LOCATION = {"/var/backups/quorate": "backups"}


class BackupService:
    def __init__(self) -> None:
        self.start()

    def start(self) -> None:
        (unit,) = blocks("backup.md#continuous-backup")
        (command,) = re.findall(r"ExecStart=(.*)", adapt(unit, LOCATION))
        with open("backup.log", "a") as log:
            self.process = subprocess.Popen([*command.split(), *certificate("clients/backup")], stdout=log, stderr=log)

    def stop(self) -> None:
        self.check()
        self.process.terminate()
        self.process.wait(TIMEOUT)

    def check(self) -> None:
        assert self.process.poll() is None, f"the backup has exited with code {self.process.returncode}"

    def wait_until_past(self, unix_seconds: float) -> None:
        """Waits until a later time can be restored."""

        def is_past() -> bool:
            self.check()
            ranges = query("backup", "list", "--from=backups")["ranges"]
            return any(restorable["to_ms"] > unix_seconds * 1000 for restorable in ranges)

        eventually(is_past, interval=0.5)
