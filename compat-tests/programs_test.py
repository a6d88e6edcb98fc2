"""Checks that `Program` fails a test whose third-party program is absent, is not the listener, or stops."""

import contextlib
import socket
import subprocess
import sys
import tempfile
import unittest

from ports import free_port
from programs import Program, wait_for_listener


class ProgramTest(unittest.TestCase):
    def setUp(self) -> None:
        self.port, self.directory = free_port(), self.enterContext(tempfile.TemporaryDirectory())

    def server(self) -> Program:
        command = [sys.executable, "-m", "http.server", "--bind", "127.0.0.1", str(self.port)]
        return Program("server", command, self.port, self.directory)

    def test_a_running_program_accepts_connections_until_the_block_ends(self) -> None:
        with self.server():
            socket.create_connection(("127.0.0.1", self.port)).close()
        self.assertRaises(ConnectionRefusedError, socket.create_connection, ("127.0.0.1", self.port))

    def test_a_port_of_another_program_fails(self) -> None:
        with socket.create_server(("127.0.0.1", self.port)):
            self.assertRaisesRegex(AssertionError, "in use before", self.server().__enter__)

    def test_a_listener_of_another_process_is_not_accepted(self) -> None:
        with socket.create_server(("127.0.0.1", self.port)), subprocess.Popen(["cat"], stdin=subprocess.PIPE) as cat:
            self.assertRaisesRegex(AssertionError, "exited", wait_for_listener, "cat", cat.pid, self.port, lambda: False)

    def test_a_port_that_stays_open_after_the_program_fails(self) -> None:
        with contextlib.ExitStack() as others, self.assertRaisesRegex(AssertionError, "still open"), self.server():
            others.enter_context(socket.create_server(("127.0.0.2", self.port)))

    def test_a_program_that_does_not_start_fails(self) -> None:
        self.assertRaisesRegex(AssertionError, "exited", Program("false", ["false"], self.port, self.directory).__enter__)

    def test_a_program_that_stops_during_the_test_fails(self) -> None:
        with self.assertRaisesRegex(AssertionError, "during the test"), self.server() as server:
            server.stop()


unittest.main()
