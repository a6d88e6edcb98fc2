"""Checks that `Program` fails a test whose third-party program is absent, is not the listener, or stops."""

import contextlib
import socket
import subprocess
import sys

import pytest

from .ports import free_port
from .programs import Program, wait_for_listener


@pytest.fixture
def server(work):
    port = free_port()
    return Program("server", [sys.executable, "-m", "http.server", "--bind", "127.0.0.1", str(port)], port, work)


def test_a_running_program_accepts_connections_until_the_block_ends(server):
    with server:
        socket.create_connection(("127.0.0.1", server.port)).close()
    pytest.raises(ConnectionRefusedError, socket.create_connection, ("127.0.0.1", server.port))


def test_a_port_of_another_program_fails(server):
    with socket.create_server(("127.0.0.1", server.port)):
        pytest.raises(AssertionError, server.__enter__).match("in use before")


def test_a_listener_of_another_process_is_not_accepted(server):
    with socket.create_server(("127.0.0.1", server.port)), subprocess.Popen(["cat"], stdin=subprocess.PIPE) as cat:
        pytest.raises(AssertionError, wait_for_listener, "cat", cat.pid, server.port, lambda: False).match("exited")


def test_a_port_that_stays_open_after_the_program_fails(server):
    with contextlib.ExitStack() as others, pytest.raises(AssertionError, match="still open"), server:
        others.enter_context(socket.create_server(("127.0.0.2", server.port)))


def test_a_program_that_does_not_start_fails(server):
    pytest.raises(AssertionError, Program("false", ["false"], server.port, server.directory).__enter__).match("exited")


def test_a_program_that_stops_during_the_test_fails(server):
    with pytest.raises(AssertionError, match="during the test"), server:
        server.stop()
