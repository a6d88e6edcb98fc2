"""`config edit` and `config delete` lose no other client's change, and `config watch` follows the values below a name."""

import os
import pty
import re
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.polling import TIMEOUT

pytestmark = pytest.mark.cluster(1)


def test_edit_adds_a_revision_only_if_the_text_has_changed(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VISUAL", "sed -i s/2s/3s/")
    cluster.cli.expect(3, "config", "edit", "edited")
    cluster.cli("config", "put", "edited", "read: 2s")
    for is_changed in True, False:
        assert cluster.cli("config", "edit", "edited") == {"name": "edited", "revision": 2, "changed": is_changed}
    assert [each["data"] for each in cluster.cli("config", "history", "edited")] == ["read: 2s", "read: 3s"]


@pytest.mark.parametrize("other", ["{0} put raced theirs", "{0} delete -f raced && {0} put raced theirs"])
def test_edit_keeps_both_texts_after_a_conflict(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, other: str) -> None:
    cluster.cli.attempt("config", "delete", "raced")
    cluster.cli("config", "put", "raced", "old")
    monkeypatch.setenv("VISUAL", other.format(shlex.join([*cluster.cli.command, "config"])) + " && echo mine >")
    (kept,) = re.findall(r"the edited text is in (\S+)", cluster.cli.expect(4, "config", "edit", "raced"))
    assert Path(kept).read_text() == "mine\n"
    Path(kept).unlink()
    assert cluster.cli("config", "get", "raced")["data"] == "theirs"


def test_delete_asks_on_a_terminal_and_removes_only_the_value_that_was_seen(cluster: Cluster, stack: ExitStack) -> None:
    for name in "gone", "gone", "gone.not":
        cluster.cli("config", "put", name, "x")
    keyboard, terminal = (stack.enter_context(os.fdopen(end, "r+b", buffering=0)) for end in pty.openpty())
    for reply, code in (b"n\n", 1), (b"y\n", 4):
        command = [*cluster.cli.command, "config", "delete", "gone"]
        with subprocess.Popen(command, stdin=terminal, stderr=subprocess.PIPE) as asking:
            assert asking.stderr and asking.stderr.read(11) == b"Delete gone"
            cluster.cli("config", "put", "gone", "newer")
            keyboard.write(reply)
            assert asking.wait(TIMEOUT) == code
    cluster.cli.expect(4, "config", "delete", "gone", "--revision=3")
    cluster.cli("config", "delete", "gone", "--revision=4")
    for command in "get", "history", "delete":
        cluster.cli.expect(3, "config", command, "gone")
    assert cluster.cli("config", "get", "gone.not")["data"] == "x"


def test_watch_prints_the_values_below_a_name_without_their_revisions(cluster: Cluster, stack: ExitStack) -> None:
    def watch(*name: str) -> subprocess.Popen[str]:
        command = [*cluster.cli.command, "config", "watch", "--recursive", *name]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        stack.callback(process.kill)
        assert process.stdout and "watching" in process.stdout.readline()
        return process

    def events(process: subprocess.Popen[str], count: int) -> list[str]:
        assert process.stdout
        return [" ".join(process.stdout.readline().split()[1:3]).replace("/quorate/config/", "") for _ in range(count)]

    below, everything = watch("shop"), watch()
    for name in "shopping", "shop", "shop.cart.limit", "shop":
        cluster.cli("config", "put", name, "x")
    cluster.cli("config", "delete", "shop.cart.limit")
    expected = ["created shop", "created shop.cart.limit", "changed shop", "deleted shop.cart.limit"]
    assert events(below, 4) == expected
    assert events(everything, 5) == ["created shopping", *expected]
