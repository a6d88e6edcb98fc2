"""The processes, names and log of one row during one fault."""

import subprocess
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Self, TextIO, TypeVar

from e2e.libraries.driver import CommandError, Driver
from support.command_line import Quorate
from support.polling import ANY_TRUE, eventually

from .deployment import Deployment

T = TypeVar("T")


class Command:
    """A context manager that runs `quorate`, and collects its output."""

    def __init__(self, command: list[str], log: TextIO | None = None, stdin: int = subprocess.PIPE) -> None:
        self.output = ""
        self.process = subprocess.Popen(command, stdin=stdin, stdout=subprocess.PIPE, stderr=log, text=True)
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close_input()
        self.process.kill()
        self.process.wait()

    def send(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def close_input(self) -> None:
        if self.process.stdin:
            with suppress(BrokenPipeError):
                self.process.stdin.close()

    def _read(self) -> None:
        for line in self.process.stdout or ():
            self.output += line


class Trial:
    """The client under test has its own process, so that one object's report or recovery cannot pass for another's."""

    def __init__(self, stack: ExitStack, deployment: Deployment, client: str, name: str) -> None:
        self.stack = stack
        self.deployment = deployment
        self.admin = deployment.admin
        self.client = client
        self.name = name.replace("_", "-")
        self.path = f"/apps/shop/{self.name}"
        self.service = f"shop/{self.name}"
        self.config = f"shop.{self.name}"
        self.log = deployment.directory / f"{name}.log"
        self._stderr = stack.enter_context(self.log.open("a"))
        self.process: subprocess.Popen[str] | None = None

    def driver(self, listener: str = "client") -> Driver:
        """Starts the library under test."""
        endpoints = self.deployment.cluster.addresses(listener)
        token = self.deployment.token_file("application")
        driver = self.stack.enter_context(Driver(self.client, endpoints, "tested", token, self._stderr))
        self._track(driver.process)
        return driver

    def command(
        self, *arguments: str, subject: str = "application", stdin: int = subprocess.PIPE, **variables: object
    ) -> Command:
        """Starts the command under test, with these additional environment variables."""
        caller = Quorate(self.deployment.cluster.endpoints, f"@{self.deployment.token_file(subject)}")
        environment = ["env", *(f"{name}={value}" for name, value in variables.items())]
        command = self.stack.enter_context(Command([*environment, *caller.command, *arguments], self._stderr, stdin))
        self._track(command.process)
        return command

    def peer(self, language: str, id: str) -> Driver:
        """Starts a library that keeps its access."""
        token = self.deployment.token_file("peer")
        return self.stack.enter_context(Driver(language, self.deployment.cluster.endpoints, id, token))

    def rival(self, value: str = "rival") -> Command:
        """Starts a contender for `path`. It prints when it gets the lock, and holds it until its input closes."""
        arguments = ["elect", self.path, f"--data={value}", "--session-timeout=40s"]
        script = "date +%s.%N; exec cat"
        return self.stack.enter_context(Command([*self.admin.command, *arguments, "--", "sh", "-c", script]))

    def expect(self, poll: Callable[[], T], expected: object = ANY_TRUE) -> T:
        """Waits for a result, during which the client under test must keep running."""

        def checked() -> T:
            if self.process and self.process.poll() is not None:
                raise AssertionError(f"exited with status {self.process.returncode}")
            return poll()

        return eventually(checked, expected, interval=2, ignoring=CommandError)

    def _track(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.deployment.clients.append(process)
