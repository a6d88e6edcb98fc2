"""Tests the commands that inspect a tree: find, du, edit, long listings, the shell's paths and bash's completion."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from support.command_line import QUORATE
from support.polling import TIMEOUT

from .operators import Site

pytestmark = pytest.mark.cluster(kind=Site)
# More than one page.
WIDE = 10_050


def lines(cluster: Site, *arguments: object) -> list[str]:
    return cluster.team.run(*arguments).stdout.splitlines()


def run(command: list[str], text: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"PATH": f"{Path(QUORATE).parent}:{os.environ['PATH']}"} | variables
    return subprocess.run(command, input=text, env=environment, check=False, capture_output=True, text=True, timeout=TIMEOUT)


def test_find_and_du_report_nodes_and_name_what_is_denied(cluster: Site) -> None:
    for path, value, *options in (
        ("a/small.json", "needle"),
        ("a/deep/large", "x" * 2000),
        ("a-b", "xyz", "--container"),
        ("hidden", "needle", "--acl", "token:root:cdrwa"),
    ):
        cluster.team.run("create", "--parents", f"/apps/t/{path}", value, *options)
    with cluster.kazoo() as client:
        client.create("/apps/t/held", ephemeral=True)
        for conditions, expected in (
            ("--name *.js?n", ["a/small.json"]),
            ("--name a*", ["a", "a-b"]),
            ("--value eed", ["a/small.json"]),
            ("--larger 1KiB", ["a/deep/large"]),
            ("--larger 0 --smaller 6 --newer 1h", ["a-b"]),
            ("--older 1h", []),
            ("--kind ephemeral", ["held"]),
            (f"--owner {client.client_id[0]:#x}", ["held"]),
        ):
            found = cluster.team.run("find", "/apps/t", *conditions.split(), codes=(6,))
            assert found.stdout.split() == [f"/apps/t/{path}" for path in expected], conditions
            assert "/apps/t/hidden" in found.stderr
    cluster.team.run("find", "/apps/t", "--kind", "container", codes=(6,))
    assert json.loads(cluster.admin.run("-o", "json", "find", "/apps/t", "--kind", "container").stdout)["path"] == "/apps/t/a-b"
    for caller, total, code in ((cluster.admin, 2015, 0), (cluster.team, 2009, 6)):
        usage = json.loads(caller.run("-o", "json", "du", "/apps/t", "--depth", "2", "--limit", "2", codes=(code,)).stdout)
        largest = [(subtree["path"], subtree["bytes"], subtree["nodes"]) for subtree in usage["subtrees"]]
        assert (usage["bytes"], usage["nodes"], largest) == (total, 7, [("/apps/t/a", 2006, 4), ("/apps/t/a/deep", 2000, 2)])
        caller.run("du", "/apps/missing", codes=(3,))
    assert cluster.team.run("tree", "/apps/t", codes=(6,)).stdout.splitlines() == [
        "/apps/t",
        "├── a",
        "│   ├── deep",
        "│   │   └── large",
        "│   └── small.json",
        "├── a-b",
        "└── hidden (not readable)",
        "6 nodes",
    ]
    tree = json.loads(cluster.team.run("-o", "json", "tree", "/apps/t", codes=(6,)).stdout)
    assert tree["nodes"] == 6 and tree["children"][0]["children"][0]["children"][0]["name"] == "large"


def test_a_listing_continues_across_pages(cluster: Site) -> None:
    names, file = [f"{number:05}" for number in range(WIDE)], cluster.directory / "wide.json"
    nodes = [{"path": path, "acl": ["world:anyone:cdrwa"]} for path in ["", *(f"/{name}" for name in names)]]
    file.write_text(json.dumps({"format": 1, "nodes": nodes}))
    cluster.admin.run("import", "file", file, "--path", "/apps/wide")
    assert lines(cluster, "ls", "/apps/wide") == names
    assert [line.split()[0] for line in lines(cluster, "ls", "--stat", "/apps/wide")] == ["NAME", *names]
    for command in ("ls", "tree"):
        assert [child["name"] for child in json.loads(lines(cluster, "-o", "json", command, "/apps/wide")[0])["children"]] == names


def test_edit_fails_on_a_concurrent_change_and_keeps_the_text(cluster: Site) -> None:
    cluster.team.run("create", "/apps/edited", "one")
    edit, rival = cluster.team.command("edit", "/apps/edited"), " ".join(cluster.team.command())
    assert run(edit, VISUAL="", EDITOR="echo two >").returncode == 0
    assert cluster.team.run("get", "/apps/edited").stdout == "two"
    for change in ("set /apps/edited other", f"delete /apps/edited; {rival} create /apps/edited other"):
        result = run(edit, VISUAL=f"{rival} {change}; echo mine >", TMPDIR=str(cluster.directory))
        assert result.returncode == 4 and cluster.team.run("get", "/apps/edited").stdout == "other", result
        assert Path(re.search(r"is in (\S+)", result.stderr)[1]).read_text() == "mine\n"
    assert run(edit, VISUAL="false").returncode == 1


def test_the_shell_resolves_relative_paths(cluster: Site) -> None:
    script = "cd /apps\ncreate -p s/a 1\ncd s\ncp a ../s/b\nacl get b\nls\ncd ..\npwd\nget s/b\ncd missing\n"
    result = run(cluster.team.command("shell"), script)
    assert result.returncode == 3 and result.stdout.splitlines()[-4:] == ["a", "b", "/apps", "1"], result


def test_copies_take_paths_as_they_are_typed(cluster: Site) -> None:
    cluster.team.run("create", "--parents", "/apps/typed/a/value", "x" * 300 + "1")
    cluster.team.run("cp", "/apps/typed/a/", "/apps/typed/b/", codes=(2,))
    cluster.team.run("cp", "/apps/typed/a", "/apps/typed/b")
    cluster.team.run("set", "/apps/typed/b/value", "x" * 300 + "2")
    assert re.search('"…x+1" -> "…x+2"', cluster.team.run("diff", "/apps/typed/a/", "/apps/typed/b/", codes=(4,)).stdout)
    exported = run(cluster.team.command("shell"), "cd /apps/typed/a\nexport file -\ncp value stage:copy\n")
    assert '"path":"/value"' in exported.stdout and "./stage:copy" in exported.stderr, exported
    assert "--parents" in cluster.team.run("cp", "/apps/typed/a", "/apps/typed/c/d", codes=(3,)).stderr
    assert subprocess.run([QUORATE, "get", b"/caf\xe9"], capture_output=True, check=False).returncode == 2


def test_diff_reports_a_difference_although_its_output_is_closed(cluster: Site) -> None:
    cluster.team.run("create", "--parents", "/apps/piped/a/extra")
    cluster.team.run("create", "/apps/piped/b")
    reader, writer = os.pipe()
    os.close(reader)
    assert subprocess.run(cluster.team.command("diff", "/apps/piped/a", "/apps/piped/b"), stdout=writer, check=False).returncode == 4


def test_bash_completes_paths_with_quoting(cluster: Site) -> None:
    cluster.team.run("create", "--parents", "/apps/c/it's a:$b/child")
    script = 'source <(quorate completions bash); COMP_LINE=$1 COMP_POINT=${#1} COMP_WORDS=($1) COMP_CWORD=1\n'
    script += '_quorate_nodes quorate "$2" quorate; printf "%s\\n" "${COMPREPLY[@]}"'
    start = " ".join(cluster.team.command("get"))
    for line, word, expected in (
        (f"{start} /apps/c/i", "/apps/c/i", r"/apps/c/it\'s\ a\:\$b/"),
        (f"{start} '/apps/c/i", "/apps/c/i", r"/apps/c/it'\''s a:$b/"),
        (rf"{start} /apps/c/it\'s\ a:\$b/c", r"\$b/c", r"\$b/child"),
        ("quorate crea", "crea", "create"),
    ):
        assert run(["bash", "-c", script, "bash", line, word]).stdout == expected + "\n", line
