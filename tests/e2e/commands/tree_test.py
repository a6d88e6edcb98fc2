"""Every command does what was named, or fails. The tests find the commands and their arguments in the help.

A new command needs no row here, unless it has a required argument of a new kind, or is an exception.
"""

import json
import os
import re
from collections.abc import Iterator
from subprocess import CompletedProcess

import pytest

from support.cluster import Cluster
from support.command_line import QUORATE
from support.ports import free_port

from .command_tree import OWNER, RUNNING, Argument, Command, World, commands

pytestmark = [pytest.mark.cluster(1, "--admin-access=roles", frontends=["zookeeper"]), pytest.mark.timeout(900)]
USAGE = 2

# A valid value for each kind of argument. The most specific key applies: the command or its parent, and then the flag or
# the value's name. After `|` follows a value of the same form that matches nothing.
VALUES = {
    "PATH": "/app/child | /app/nothing",
    "SERVICE": "shop/web | shop/nothing",
    "ROLE": "shop | nothing",
    "SCHEME:ID": "digest:bob:password",
    "IDENTITY": "user:ann",
    "PERMISSIONS": "r",
    "ENTRY": "world:anyone:r",
    "KEYS": "key",
    "WAITING": "1",
    "SHELL": "bash",
    "SOURCE": "east | nothing",
    "HOST:PORT": "{unused}",
    "H:P,…": "{unused}",
    "HOST,…": "localhost",
    "FILE": "new-file",
    "DIR": "new-directory",
    "DATA_DIR": "new-directory",
    "DIRECTORY|s3://…": "backup",
    "KEY=VALUE": "key=value",
    "CERTIFICATES": "ann.pem | nothing.pem",
    "--as": "home",
    "--caller": "caller",
    "--namespace": "shop",
    "--source": "new",
    "--kv-prefix": "service/db",
    "--split": "v1=99,v2=1 | V1=99,v2=1",
    "--route": "header=tester:yes,to=v1 | header=tester:yes,to=V1",
    "--failover-zones": "a,b",
    "--subtree": "/other/child",
    "create PATH": "/app/new",
    "cp SOURCE": "/app/private | /app/nothing",
    "cp TARGET": "/other/copy",
    "diff FIRST": "/app",
    "diff SECOND": "/app",
    "ls PATH": "/app",
    "tree PATH": "/app",
    "find PATH": "/app",
    "txn FILE": "transaction | nothing",
    "session ID": "0x1",
    "service ID": "a | nothing",
    "service register --port": "http=80",
    "service policy --port": "http | nothing",
    "service export --to": "east | nothing",
    "config NAME": "limit | nothing",
    "config export --to": "east | nothing",
    "config rollback --to": "1 | 9",
    "link NAME": "west | nothing",
    "link create NAME": "north",
    "link create --as": "home",
    "ring simulate --keys": "transaction",
    "team NAME": "pay | nothing",
    "team create NAME": "new",
    "team --path": "/apps/own",
    "team --add-path": "/apps/more",
    "team --remove-path": "/apps/pay | /apps/nothing",
    "role revoke SCHEME:ID": "user:ann | user:nothing",
    "role disallow PATH": "/shop | /nothing",
    "user NAME": "ann | nothing",
    "user add NAME": "bob",
    "token NAME": "new",
    "token ID|NAME": "ci | nothing",
    "tls ID": "1",
    "tls NAME": "new",
    "tls DIR": ".",
    "tls create-cert service NAME": "shop/web",
    "quota PATH": "/app | /nothing",
    "cluster MEMBER": "1 | 9",
    "cluster ID": "9",
    "cluster OLD": "8",
    "cluster NEW": "9",
    "backup NAME": "nothing",
    "snapshot inspect FILE": "snapshot",
    "snapshot restore FILE": "snapshot",
    "import file FILE": "tree.json | nothing.json",
    "import file --path": "/other/new",
    "import zookeeper --from": "{zookeeper}",
    "export zookeeper --to": "{zookeeper}",
}

# What a command needs besides its required arguments, to do something and then end. Each entry is one way to run it.
WAYS = {
    "set": ["--text=changed"],
    "put": ["--text=changed"],
    "config put": ["--text=changed"],
    "lock": ["-- true"],
    "elect": ["-- true"],
    "watch": ["--since=0 --count=1"],
    "service watch": ["--count=1"],
    "service register": ["--persistent --address=10.0.0.9"],
    "service export": ["", "--stop"],
    "config export": ["", "--stop"],
    "service policy": ["--request-timeout=2s", "--remove"],
    "service scale": ["--metric=waiting --target-waiting=1"],
    "ring simulate": ["--remove=a"],
    "policy set": ["--default-access=deny"],
    "quota set": ["--nodes=5"],
    "team set": ["--nodes=5"],
    "role disallow": ["--force", ""],
    "session close": ["--team=nothing"],
    "tls check": ["--certificate=ann.pem --key=ann-key.pem --ca=ca.pem"],
    "tls create-ca": ["--dir=new-ca"],
    "top": ["--duration=1s"],
    "bench": ["--time=100ms"],
    "backup run": ["--once"],
    "backup restore": ["--snapshot=restored"],
    "snapshot restore": ["-- --member-id=1"],
    "import zookeeper": ["--path=/other --dry-run"],
    "export zookeeper": ["--path=/other --dry-run"],
    "migrate back": ["--snapshot=snapshot --dry-run"],
}

# These commands get only invalid arguments, because a valid one would not end.
ENDLESS = {
    "config watch": "it runs until Ctrl-C",
    "zookeeper sync": "it runs until Ctrl-C",
    "cluster add": "it waits for the new member",
    "cluster reconcile": "it waits for the new members",
}

MAY_BE_EMPTY = {
    **dict.fromkeys(["DATA", "VALUE", "--text", "--data", "--reason", "--note", "KEYS"], "it is text, and no name"),
    **dict.fromkeys(
        [
            f"service policy --{name}"
            for name in ("split", "route", "identity", "port", "failover-zones", "failover-clusters")
        ],
        "the empty value removes the setting",
    ),
    "service register --cluster": "the empty value is the local cluster",
    **dict.fromkeys(
        [f"service register --{option}" for option in ("zone", "region", "release", "protocol")],
        "the empty value is the default",
    ),
    "service scale --source": "the empty value selects the instances without a source",
}

# A label's value is text, and no name.
VALID_WITHOUT_A_PART = {"key="}

# These forgive a trailing slash.
DISPLAYING = {"get", "stat", "ls", "tree", "find", "du", "diff", "acl get", "sync"}
DISPLAYING |= {"watch", "watchers", "history", "audit", "locks"}

# Commands that change something although this argument names nothing.
MAY_BE_NEW = {
    **dict.fromkeys(
        ["put PATH", "config put NAME", "service register SERVICE", "service register ID", "role grant ROLE"],
        "the command creates it",
    ),
    **dict.fromkeys(["lock PATH", "elect PATH", "bench --path", "role allow PATH"], "the path need not exist yet"),
    "quota set PATH": "a quota can precede its subtree",
    "service demand SERVICE": "demand is what starts a service's first instance",
    "service scale SERVICE": "a service that is scaled to zero has no instance",
    "service policy SERVICE --request-timeout=2s": "a policy can precede the first instance",
    "service export SERVICE ": "an export can precede the first instance",
    "service export --to ": "an export can precede the importer's link",
    "config export NAME ": "an export can precede the value",
    "config export --to ": "an export can precede the importer's link",
}

# These print a file in another program's format, whatever --output says.
NOT_JSON = {"completions"}

# The nodes below /quorate that hold any text.
FREE_TEXT = re.compile(r"/quorate/config/[^/]+/\d+")


@pytest.fixture(scope="module")
def world(cluster: Cluster) -> World:
    return World(cluster)


@pytest.fixture(scope="module")
def tree() -> list[Command]:
    found = list(commands(QUORATE))
    assert {"get", "service policy", "tls create-cert member"} <= {command.name for command in found}
    return found


def values(world: World, command: Command, argument: Argument) -> list[str]:
    """Returns an argument's valid value, and one that matches nothing, as far as they are known."""
    words = command.name.split()
    prefixes = [words[:length] for length in range(len(words), -1, -1)]
    keys = (" ".join([*prefix, name]) for prefix in prefixes for name in (argument.flag, argument.value) if name)
    found = next((VALUES[key] for key in keys if key in VALUES), "")
    found = found.format(unused=world.unused_address, zookeeper=world.member.addresses("zookeeper")[0])
    return found.split(" | ") if found and argument.value else []


def line(world: World, command: Command, way: str, varied: Argument | None = None, value: str = "") -> list[str]:
    """Returns the words that run a command in one `way`, with `value` for the `varied` argument."""
    words = command.name.split()
    for argument in command.arguments:
        # An optional path is given too, because the default is the whole tree.
        if argument == varied or argument.is_required or argument.name == "PATH":
            known = [value] if argument == varied else values(world, command, argument)
            assert known or not argument.value, f"VALUES has no value for `{command.name} {argument.name}`"
            words.append("=".join([argument.flag, *known[:1]]) if argument.flag else known[0])
    return words + [word for word in way.split() if not (varied and word.startswith(f"{varied.flag}="))]


def ways(command: Command) -> list[str]:
    flags = {argument.flag for argument in command.arguments} | {"--"}
    known = WAYS.get(command.name, [""])
    return [way for way in known if not way or way.split()[0].split("=")[0] in flags]


def runnable(tree: list[Command]) -> Iterator[tuple[Command, str]]:
    return ((command, way) for command in tree if command.name not in ENDLESS for way in ways(command))


def is_listed(exceptions: dict[str, str], command: Command, argument: Argument, way: str = "") -> bool:
    names = argument.name, f"{command.name} {argument.name}", f"{command.name} {argument.name} {way}"
    return any(name in exceptions for name in names)


def without_each_part(value: str) -> Iterator[str]:
    """Yields what `value` becomes if the variable for one of its parts is unset."""
    parts = list(re.finditer(r"[^/:=,]+", value))
    for part in parts if len(parts) > 1 else []:
        yield value[: part.start()] + value[part.end() :]


def describe(result: CompletedProcess[str], problem: str) -> str:
    return f"{' '.join(result.args[1:])}: {problem}, status {result.returncode}, {result.stderr[:200]!r}"


def attempt(world: World, words: list[str]) -> CompletedProcess[str]:
    return world.quorate(words, stdin="a-new-password\n" if "user" in words[:3] else "")


def test_an_empty_name_or_an_empty_part_is_a_usage_error(world: World, tree: list[Command]) -> None:
    faults = []
    for command in tree:
        for argument in (argument for argument in command.arguments if argument.value):
            mistakes = [] if is_listed(MAY_BE_EMPTY, command, argument) else [""]
            for valid in values(world, command, argument)[:1]:
                mistakes += sorted(set(without_each_part(valid)) - VALID_WITHOUT_A_PART)
                # A variable can also hold the name of a cluster.
                mistakes += [f":{valid}"] if command.name in ("cp", "diff") else []
            for mistake in mistakes:
                if command.name in DISPLAYING and re.fullmatch(r"(/\w+)+/", mistake):
                    continue
                result = attempt(world, line(world, command, ways(command)[0], argument, mistake))
                if result.returncode != USAGE:
                    faults.append(describe(result, "no usage error"))
                    world.reset()
        if world.reset():
            faults.append(f"{command.name}: a usage error has changed something")
    assert not faults, "\n".join(faults)


def test_a_change_fails_if_a_name_matches_nothing(world: World, tree: list[Command]) -> None:
    faults = []
    for command, way in runnable(tree):
        named = [(argument, values(world, command, argument)[1:]) for argument in command.arguments]
        named = [(argument, unknown[0]) for argument, unknown in named if unknown]
        if not named:
            continue
        attempt(world, line(world, command, way))
        # A command that only displays may find nothing.
        if not world.reset():
            continue
        for argument, unknown in named:
            if is_listed(MAY_BE_NEW, command, argument, way):
                continue
            result = attempt(world, line(world, command, way, argument, unknown))
            has_changed = world.reset()
            if result.returncode in (0, RUNNING) or has_changed:
                faults.append(describe(result, "changed something" if has_changed else "no error"))
    assert not faults, "\n".join(faults)


def is_json(text: str) -> bool:
    """Returns whether `text` is one document, or one on each line."""
    for documents in [text], text.splitlines():
        try:
            [json.loads(document) for document in documents]
        except ValueError:
            continue
        return True
    return False


def test_output_is_json_on_request_and_losing_it_is_a_failure(world: World, tree: list[Command]) -> None:
    faults, succeeded = [], set()
    reader, closed_pipe = os.pipe()
    os.close(reader)
    for command, way in runnable(tree):
        words = ["--output=json", *line(world, command, way)]
        result = attempt(world, words)
        has_changed = world.reset()
        if not (is_json(result.stdout) or command.name in NOT_JSON) or not is_json(result.stderr):
            faults.append(describe(result, "no JSON"))
        if result.returncode != 0:
            faults += [describe(result, "a failure has changed something")] if has_changed else []
            continue
        succeeded.add(command.name)
        if result.stdout:
            lost = world.quorate(words, "a-new-password\n" if "user" in words[:3] else "", closed_pipe)
            world.reset()
            faults += [describe(lost, "a closed pipe")] if lost.returncode == 0 else []
    os.close(closed_pipe)
    assert not faults, "\n".join(faults)
    # Only what needs further members, sessions or other systems may have failed.
    failed = {command.name for command, _ in runnable(tree)} - succeeded
    excused = ("cluster", "migrate", "session", "kubernetes sync", "backup retire", "audit")
    assert not {name for name in failed if not name.startswith(excused)}


def without_warnings(document: str) -> str:
    return re.sub(r'"warnings":\[.*?\]', "", document)


def test_a_result_that_lacks_a_part_is_a_failure(world: World, tree: list[Command]) -> None:
    faults, partial = [], set()
    stranger = ["--output=json", f"--endpoints={world.member.endpoints[0]}"]
    for command, way in runnable(tree):
        words = line(world, command, way)
        if "secret" not in attempt(world, ["--output=json", *words]).stdout and command.name not in DISPLAYING:
            world.reset()
            continue
        switches = [argument.flag for argument in command.arguments if not argument.value]
        for options in [[], *([switch] for switch in switches)]:
            whole = world.quorate([*stranger, f"--auth={OWNER}", *words, *options])
            result = world.quorate([*stranger, *words, *options])
            if without_warnings(result.stdout).count("secret") < whole.stdout.count("secret"):
                partial.add(command.name)
                faults += [describe(result, "a part is missing")] if result.returncode == 0 else []
        world.reset()
    assert not faults, "\n".join(faults)
    assert {"ls", "tree", "find", "service show", "config list"} <= partial


def test_a_plain_write_cannot_damage_the_clusters_own_nodes(world: World) -> None:
    faults = []
    own = [path for path, node in world.nodes().items() if path.startswith("/quorate/") and node["stat"]["data_length"]]
    assert any("/instances/" in path for path in own)
    for path in (path for path in own if not FREE_TEXT.fullmatch(path)):
        result = world.quorate(["set", path, "garbage"])
        if world.reset() or result.returncode != USAGE:
            faults.append(describe(result, "not rejected"))
    assert not faults, "\n".join(faults)


MAY_BE_EMPTY_SETTINGS = {
    **dict.fromkeys(["--http-hosts", "--console-hosts", "--consul-hosts"], "no further host names are accepted"),
    "--check-targets": "no health check may connect",
    "--zookeeper-commands": "no four-letter word is served",
    "--zookeeper-advertise": "no address is published",
}


def test_the_server_rejects_empty_and_mistyped_settings(world: World) -> None:
    server, faults = os.environ["QUORATED"], []
    ports = {f"--{name}-listen": f"127.0.0.1:{free_port()}" for name in ("client", "peer", "http")}
    settings = {"--member-id": "1", "--data-dir": "new-directory", **ports}

    def words(command: Command, changes: dict[str, str]) -> list[str]:
        own = {"dev": {"--port": str(free_port())}, "restore": {"--snapshot": "snapshot", **settings}}
        own["recover"] = {"--from": str(world.data.with_suffix(".first")), **settings}
        given = {**own.get(command.name, settings), **changes}
        return [server, command.name, *(f"{flag}={value}" for flag, value in given.items())]

    found = {command.name: command for command in commands(server)}
    for command in (command for command in found.values() if command.name != "config"):
        for argument in (argument for argument in command.arguments if argument.value):
            if argument.flag in MAY_BE_EMPTY_SETTINGS:
                continue
            result = world.call(words(command, {argument.flag: ""}))
            if result.returncode in (0, RUNNING):
                faults.append(describe(result, "an empty value"))
                world.reset()
        if world.reset():
            faults.append(f"quorated {command.name}: a rejected setting has changed something")

    check = words(found["check"], {})
    assert world.call(check).returncode == 0
    mistyped = world.call(check, variables={"QUORATE_DEFAULT_ACESS": "deny"})
    faults += [describe(mistyped, "a mistyped variable")] if mistyped.returncode == 0 else []
    verify = [server, "verify", "--member-id=1", f"--data-dir={world.data.with_suffix('.first')}"]
    with open("/dev/full", "wb") as full_disk:
        for command in check, verify, [server, "config", "--print-default"]:
            result = world.call(command, stdout=full_disk)
            faults += [describe(result, "a full disk")] if result.returncode == 0 else []
    assert not faults, "\n".join(faults)
