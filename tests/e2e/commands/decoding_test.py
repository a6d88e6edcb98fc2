"""`get`, `ls` and `find` decode what programs store, and `history` and `watchers` show what happens to a node."""

import gzip
import json
import os
import random
import re
import subprocess
from urllib.request import urlopen

import pytest
from kazoo.client import KazooClient

from support.cluster import Cluster
from support.command_line import Quorate, attempt

from .nodes_test import on_terminal

pytestmark = pytest.mark.cluster(3, frontends=["zookeeper"])

HBASE = b"\xff\0\0\0\x04saltPBUF\x0a\x09\x0a\x04host\x10\x80\x7d"
URL = "dubbo%3A%2F%2F10.0.0.7%3A20880%2Fa%1B%5B2J"


def connect(stack, address):
    client = KazooClient(address)
    client.start(60)
    stack.callback(client.close)
    stack.callback(client.stop)
    return client


@pytest.fixture
def put(cluster, stack):
    client = connect(stack, cluster.addresses("zookeeper")[0])
    return lambda path, data=b"": client.create(path, data, makepath=True)


def packed(document):
    return gzip.compress(json.dumps(document).encode())


def test_a_terminal_gets_values_decoded_and_a_pipe_gets_them_as_stored(cluster, put):
    cli, stored = cluster.cli, packed({"b": "\x1b[2J", "a": [7]})
    put("/get/gzip", stored)
    put("/get/hbase", HBASE)
    put("/get/random", random.Random(1).randbytes(900_000))

    assert subprocess.check_output([*cli.command, "get", "/get/gzip"]) == stored
    assert set(cli("get", "/get/gzip")) == {"path", "zxid", "data_base64", "stat"}
    assert cli("get", "/get/gzip", "--decode")["decoded"]["json"]["a"] == [7]
    assert cli.run("get", "/get/gzip", "--field", "a.0") == "7\n"
    assert cli.attempt("get", "/get/gzip", "--field", "c").returncode == 3
    assert cli.run("get", "/get/hbase", "--field", "1.1") == "host\n"
    assert cli.run("get", "/get/hbase", "--hex").startswith("000000  ff 00 00 00 04 73")

    assert "(decoded: gzip, JSON)" in on_terminal(cli, "get", "/get/gzip")
    assert on_terminal(cli, "get", "/get/gzip", "--field", "b") == "\\u{1b}[2J\r\n\0"
    assert '"2": 16000' in on_terminal(cli, "get", "/get/hbase")
    assert "the first 256 B of 878" in on_terminal(cli, "get", "/get/random")


def test_names_are_searched_decoded_and_shown_so_on_a_terminal(cluster, put):
    cli, path = cluster.cli, put(f"/names/{URL}")
    for condition in ("--name=dubbo%3A*", r"--name-regex=:\d{5}/", "--contains=10.0.0.7:20880"):
        assert cli.run("find", "/names", condition) == f"{path}\n"
    assert cli.run("ls", "/names") == f"{URL}\n"
    for command in ("ls", "find", "tree"):
        assert "dubbo://10.0.0.7:20880/a\\u{1b}[2J" in on_terminal(cli, command, "/names")
        assert URL in on_terminal(cli, command, "/names", "--raw")


def test_the_name_pattern_selects_only_stored_names(cluster, put):
    put("/pattern/100%")
    put("/pattern/100%25")
    assert cluster.cli.run("find", "/pattern", "--name=100%").split() == ["/pattern/100%"]
    assert len(cluster.cli.run("find", "/pattern", "--name-regex=^100%$").split()) == 2


def test_a_decoded_name_differs_from_the_same_stored_name(cluster, put):
    long = "a" * 100
    for name in ("100%", "100%25", f"{long}!", f"{long}%21"):
        put(f"/twins/{name}")
    for command in (["ls"], ["ls", "-l"], ["find"], ["tree"]):
        shown = on_terminal(cluster.cli, *command, "/twins")
        assert (shown.count("100% (stored as "), shown.count("! (decoded)")) == (1, 1), shown
    assert cluster.cli.run("ls", "/twins", "--decode").split()[:2] == ["100%", "100%"]


def test_latin_1_text_is_shown_whole_and_searched(cluster, put):
    cli, text = cluster.cli, "city=Köln\n".encode("latin-1") * 60
    paths = [put("/latin/gzip", gzip.compress(text)), put("/latin/plain", text)]
    for path in paths:
        for options in ([], ["--decode"]):
            assert on_terminal(cli, "get", path, *options).count("city=K\\xf6ln\r\n") == 60
        assert subprocess.check_output([*cli.command, "get", path, "--decode"]) == text
    assert cli.run("find", "/latin", "--value=Köln").split() == paths
    assert cli.attempt("find", "/latin", "--value=Bonn").stderr == ""


def test_the_console_searches_latin_1_text(stack):
    cluster = stack.enter_context(Cluster(1, frontends=["zookeeper", "console"]))
    connect(stack, cluster.addresses("zookeeper")[0]).create("/latin", "city=Köln".encode("latin-1"))
    with urlopen(f"http://{cluster.addresses('console')[0]}/api/search?path=/&text=k%C3%B6ln") as response:
        assert [hit["path"] for hit in json.load(response)["found"]] == ["/latin"]


def test_the_console_finds_what_find_does_and_counts_the_rest(stack):
    cluster = stack.enter_context(Cluster(1, frontends=["zookeeper", "console"]))
    client = connect(stack, cluster.addresses("zookeeper")[0])
    values = {"packed": packed({"port": 1}), "raw": b'\xff\0\0\0\0\0"port":1'}
    values |= {"unknown": b"\0\1", "damaged": packed({})[:-9]}
    for name, value in values.items():
        client.create(f"/both/{name}", value, makepath=True)
    cluster.cli.run("--auth=digest:ann:secret", "create", "/both/private", "--acl=auth::cdrwa")
    with urlopen(f"http://{cluster.addresses('console')[0]}/api/search?path=/both&text=%22port%22:1") as response:
        result = json.load(response)
    search = cluster.cli.attempt("find", "/both", '--value="port":1')
    assert search.returncode == 1, search
    found = search.stdout.split()
    assert [hit["path"] for hit in result["found"]] == found == ["/both/packed", "/both/raw"]
    assert [result.get(gap) for gap in ("undecoded", "binary", "denied")] == [1, 1, 1]


def test_a_condition_compares_json_values_and_rejects_an_unknown_syntax(cluster, put):
    put("/where/healthy", b'{"isr": [1, 2], "port": 8081.0, "*": 1}')
    put("/where/short", b'{"isr": [2], "port": 80}')
    selected = {"isr!=[1, 2]": "short", "isr[0]=2": "short", "port=8081": "healthy", "*=1": "healthy"}
    for condition, name in selected.items():
        assert cluster.cli.run("find", "/where", "--where", condition) == f"/where/{name}\n"
    for option in "--where=*.0=2", "--where=isr[]=2", "--where=isr[-1]=2", "--where=$.port", "--field=/isr/0":
        assert cluster.cli.attempt("find", "/where", option).returncode == 2, option
    assert cluster.cli.run("find", "/where", "--where=absent[3].key") == ""
    # The first condition keeps the second from being evaluated.
    assert cluster.cli.run("find", "/where", "--where=port=1", "--where=*=1") == ""


def test_a_search_for_a_field_reports_invalid_json(cluster, put):
    cli = cluster.cli
    put("/invalid/ini", b"[server]\nport=1\n")
    put("/invalid/latin", b'{"port": 1, "city": "K\xf6ln"}')
    put("/invalid/nan", b'{"port": 1, "load": NaN}')
    for option in ("--where=port=1", "--field=port"):
        warnings = cli.attempt("find", "/invalid", option).stderr
        assert re.findall(r"cannot search /invalid/(\w+): it is not valid JSON", warnings) == ["latin", "nan"]
    assert cli.attempt("find", "/invalid", "--value=absent").stderr == ""
    assert "not valid JSON" in cli.attempt("get", "/invalid/nan", "--field=port").stderr


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_json_may_start_with_a_byte_order_mark(cluster, put, encoding):
    path = put(f"/{encoding}/a", '{"port": 1}'.encode(encoding))
    assert cluster.cli.run("get", path, "--field=port") == "1\n"
    assert cluster.cli.run("find", f"/{encoding}", "--where=port=1") == f"{path}\n"


def test_find_searches_decoded_values_and_reports_the_others(cluster, put):
    cli = cluster.cli
    put("/find/a", packed({"host": "db-1", "port": 1}))
    put("/find/b", b'{"host": "db\\u002d2", "port": 2}')
    put("/find/c", HBASE)
    put("/find/damaged", packed({"host": "db-3"})[:-9])
    put("/find/unknown", b"\0\1")

    result = cli.attempt("find", "/find", "--value", "db-")
    assert (result.returncode, result.stdout.split()) == (1, ["/find/a", "/find/b"])
    assert "cannot search /find/damaged: its gzip data is damaged" in result.stderr
    assert "searched only as raw bytes: 1" in result.stderr
    cli.run("delete", "/find/damaged")
    assert cli.run("find", "/find", "--value-regex", "(?i)DB-[2-9]") == "/find/b\n"
    assert cli.run("find", "/find", "--where", "port!=2", "--field", "host") == "/find/a\tdb-1\n"
    assert cli.run("find", "/find", "--where", "1.2=16000", "--data").startswith("/find/c\t[HBase, protobuf] {")
    assert set(cli("find", "/find", "--where", "host=db-2")) == {"path", "data_length", "mtime_ms"}
    for invalid in ("--value-regex=(", "--where=port>1", "--where=port==1"):
        assert cli.attempt("find", invalid).returncode == 2


def test_lists_are_sorted_and_limited(cluster, put):
    for name, size in zip("dbeac", (3, 5, 1, 2, 4), strict=True):
        put(f"/sorted/{name}", b"x" * size)
    for options, expected in {
        "-n 2": "ab",
        "--reverse -n 2": "ed",
        "--sort size": "bcdae",
        "--sort size --reverse -n 1": "e",
        "--sort created -n 2": "ca",
    }.items():
        assert cluster.cli.run("ls", "/sorted", *options.split()).split() == list(expected)
        assert cluster.cli.run("find", "/sorted", *options.split()).split() == [f"/sorted/{name}" for name in expected]


def test_a_value_beyond_a_limit_is_rejected_with_little_memory_and_processor_time(cluster, put):
    values = {
        "large": (gzip.compress(bytes(10_000_000)) * 100, "the limit of 16 MiB"),
        "deep": (b"[" * 100_000 + b"]" * 100_000, "the limit of 64 levels"),
    }
    capped = ["prlimit", f"--data={200 << 20}", "--cpu=10", *cluster.cli.command]
    for name, (data, message) in values.items():
        path = put(f"/limits/{name}", data)
        result = attempt(*capped, "get", path, "--decode")
        assert (result.returncode, message in result.stderr) == (1, True), result
        assert message in attempt(*capped, "find", "/limits", "--value", "x").stderr
        assert message in on_terminal(cluster.cli, "get", path)


@pytest.mark.slow
def test_the_memory_of_a_search_does_not_grow_with_the_tree(stack):
    cluster = stack.enter_context(Cluster(1, frontends=["zookeeper"]))
    client = connect(stack, cluster.addresses("zookeeper")[0])
    for group in range(200):
        transaction = client.transaction()
        parent = client.create(f"/tree/{group // 40}/{group}", makepath=True)
        for number in range(500):
            transaction.create(f"{parent}/{number}", packed({"id": number, "padding": os.urandom(100).hex()}))
        transaction.commit()

    def peak_kib(path):
        command = [*cluster.cli.command, "find", path, "--value=padding", "--sort=size", "--limit=5", "--data"]
        # A child of this process would inherit its peak.
        return int(attempt("time", "--format=%M", *command).stderr.split()[-1])

    fifth, whole = peak_kib("/tree/0"), peak_kib("/tree")
    print(f"peak memory: {fifth} KiB for 20,000 nodes, and {whole} KiB for 100,000")
    assert whole < 1.25 * fifth


def test_history_shows_the_latest_changes_and_how_far_back_they_reach(cluster):
    cli = cluster.cli
    cli.run("create", "-p", "/history/a", "one")
    cli.run("set", "/history/a", "two")
    cli.run("delete", "/history/a")
    cli.run("--auth=digest:ann:secret", "create", "/history/private", "x", "--acl=auth::cdrwa")

    changes = cli("history", "/history/a")["changes"]
    assert [(change["event"], change.get("data"), change["time_ms"] is None) for change in changes] == [
        ("deleted", None, True),
        ("changed", "two", False),
        ("created", "one", False),
    ]
    incomplete = cli.attempt("--output", "json", "history", "/history", "-r", "-n", 1)
    assert incomplete.returncode == 6, incomplete
    latest = json.loads(incomplete.stdout)
    assert (len(latest["changes"]), latest["more"], latest["denied"]) == (1, True, True)
    assert "has all changes of the cluster, since 2" in cli.run("history", "/history")
    cli.denial("history", "/history/private")
    assert Quorate([cluster.endpoints[0] + "/history"])("history", "/a")["changes"][0]["path"] == "/a"


def test_watchers_are_listed_from_all_members(cluster, stack):
    clients = [connect(stack, address) for address in cluster.addresses("zookeeper")]
    for client in clients[1:]:
        client.exists("/watched", watch=lambda _: None)
    watchers = cluster.cli("watchers", "/watched")["watchers"]
    expected = [(member, clients[member - 1].client_id[0] % 2**64) for member in (2, 3)]
    assert [(watcher["member"], int(watcher["session"], 16)) for watcher in watchers] == expected
    assert cluster.cli.run("watchers", "/unwatched") == "no watchers\n"
