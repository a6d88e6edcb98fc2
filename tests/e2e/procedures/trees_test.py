"""Copies random trees along every path, as the admin and as a team, and compares what ZooKeeper's protocol shows."""

import json
import os
import random
from collections.abc import Callable

import pytest
from kazoo.client import KazooClient
from kazoo.security import ACL, OPEN_ACL_UNSAFE, make_acl, make_digest_acl

from .operators import PASSWORD, Caller, Site

pytestmark = pytest.mark.cluster(kind=Site)
NAMES = ["a", "a-b", "a b", "a0", 'ü"\\', "<b>", "n-0000000000"]
VALUES = [None, b"", b"text", "ü\r\n\u2028".encode(), b"\xff\0", b"x" * 70_000]
# The console logs in with a token, so each private ACL also admits the tokens.
OWNERS = [make_digest_acl(*PASSWORD.split(":"), all=True), *(make_acl("token", name, all=True) for name in ("db", "root"))]
ACLS = [OPEN_ACL_UNSAFE, OWNERS, [*OWNERS, make_acl("ip", "10.0.0.0/8", read=True)]]
Tree = dict[str, tuple[bytes | None, list[ACL]]]


def grow(client: KazooClient, top: str, choices: random.Random) -> None:
    """Adds nodes to the subtree at `top`, and changes some."""
    client.ensure_path(top)
    paths = [top + path for path in read(client, top)]
    for _ in range(choices.randrange(5, 30)):
        path, value, acl = f"{choices.choice(paths)}/{choices.choice(NAMES)}", choices.choice(VALUES), choices.choice(ACLS)
        if client.exists(path):
            client.set(path, value)
            client.set_acls(path, acl)
        else:
            paths.append(client.create(path, value, acl))


def read(client: KazooClient, top: str, path: str = "") -> Tree:
    tree = {path: (client.get(top + path)[0], client.get_acls(top + path)[0])}
    for name in sorted(client.get_children(top + path)):
        tree |= read(client, top, f"{path}/{name}")
    return tree


def kinds(cluster: Site, top: str) -> dict[str, tuple[str | None, int]]:
    nodes = json.loads(cluster.admin.run("export", "file", "-", "--path", top).stdout)["nodes"]
    return {node["path"]: (node.get("kind"), node["stat"]["version"]) for node in nodes}


def paths_of(caller: Caller, other: Site, top: str) -> dict[str, Callable[..., object]]:
    """Saves the subtree at `top` in every way. Returns the ways to bring it back, which take the options of a copy."""
    cluster, remote = caller.site, ["--path", top, "--zookeeper-auth", f"digest:{PASSWORD}", "--delete"]
    backup, snapshot, file = (cluster.directory / f"{top.split('/')[-1]}.{ending}" for ending in ("backup", "snap", "json"))
    cluster.admin.run("backup", "run", "--once", "--to", backup)
    cluster.admin.run("snapshot", "save", snapshot)
    caller.run("export", "file", file, "--path", top)
    caller.run("cp", top, f"{top}-copy")
    caller.run("export", "zookeeper", "--to", other.zookeeper, *remote, "--force")
    download = caller.console("GET", f"path={top}")
    for saved in (f"@{file}", f"@{snapshot}", f"{top}-copy"):
        assert caller.run("diff", top, saved).stdout == ""
    # Only an admin's import keeps the counters.
    import_zookeeper = ["import", "zookeeper", "--from", other.zookeeper, *remote]
    return {
        "restore": lambda *force: caller.run("backup", "restore", "--from", backup, "--subtree", top, "--delete", *force),
        "snapshot": lambda *force: caller.run("cp", f"@{snapshot}", top, "--delete", *force),
        "file": lambda *force: caller.run("import", "file", file, "--path", top, "--delete", *force),
        "cp": lambda *force: caller.run("cp", f"{top}-copy", top, "--delete", *force),
        "console": lambda *_: caller.console("POST", f"path={top}", download),
        "import zookeeper": lambda *force: caller.run(*import_zookeeper, *(force if caller is cluster.admin else ["--force"])),
        "export zookeeper": lambda *_: other.team.run("export", "zookeeper", "--to", cluster.zookeeper, *remote, "--force"),
    }


def test_a_random_tree_comes_back_along_every_path(cluster: Site, stack) -> None:
    other = stack.enter_context(Site())
    first = int(os.environ.get("SEED", random.randrange(10**6)))
    for seed in range(first, first + int(os.environ.get("TREES", "1"))):
        print(f"SEED={seed}", flush=True)
        for caller in (cluster.admin, cluster.team):
            choices, top = random.Random(seed), f"/apps/{caller.name}-{seed}"
            with cluster.kazoo() as client:
                grow(client, top, choices)
                cluster.team.run("create", f"{top}/container", "--container")
                cluster.team.run("create", f"{top}/ttl", "--ttl", "1h")
                expected, stored = read(client, top), kinds(cluster, top)
                ways = paths_of(caller, other, top)
                for name, bring_back in ways.items():
                    client.delete(top, recursive=True)
                    bring_back()
                    assert read(client, top) == expected, (caller.name, name)
                    # Only a bulk read and the console show kinds, and only a bulk write sets versions.
                    sees_kinds = name in ("restore", "snapshot", "console") or caller is cluster.admin
                    for path, (kind, version) in kinds(cluster, top).items():
                        assert kind == stored[path][0] or "zookeeper" in name or not sees_kinds, (caller.name, name, path)
                        sets_versions = caller is cluster.admin and name != "console" and "zookeeper" not in name
                        assert version >= stored[path][1] or not sets_versions, (name, path)

                    grow(client, top, choices)
                    assert caller.run("diff", top, f"{top}-copy", codes=(4,)).stdout
                    # The saved ACLs may be wider than the new ones.
                    bring_back("--force")
                    found = read(client, top)
                    if name == "console":
                        found = {path: found[path] for path in expected}
                    assert found == expected, (caller.name, name)


def test_a_malformed_file_changes_nothing(cluster: Site) -> None:
    file = cluster.directory / "malformed.json"
    nodes = [json.dumps({"path": f"/{number:04}", "value": "1"}) for number in range(3000)]
    file.write_text('{"nodes": [{"path": ""},\n' + ",\n".join(nodes) + ',\n{"path": "/z", "value": 1}]}')
    for caller in (cluster.admin, cluster.team):
        assert "line 3002" in caller.run("import", "file", file, "--path", "/apps/malformed", codes=(2,)).stderr
    cluster.admin.run("get", "/apps/malformed", codes=(3,))


def test_an_export_is_complete_or_fails(cluster: Site) -> None:
    file = cluster.directory / "partial.json"
    cluster.admin.run("create", "--parents", "/apps/partial/hidden", "secret", "--acl", "token:root:cdrwa")
    export = ("export", "file", file, "--path", "/apps/partial")
    assert "/apps/partial/hidden" in cluster.team.run(*export, codes=(6,)).stderr and not file.exists()
    assert "/apps/partial/hidden" in cluster.team.run(*export, "--partial").stderr and "secret" not in file.read_text()
    assert b"/apps/partial/hidden" in cluster.team.console("GET", "path=/apps/partial&look=true")
    cluster.team.run("cp", "/apps/partial", "/apps/partial-copy", codes=(6,))
    cluster.admin.run("get", "/apps/partial-copy", codes=(3,))


def test_cp_neither_overwrites_by_mistake_nor_copies_into_itself(cluster: Site) -> None:
    for name in ("one", "two"):
        cluster.team.run("create", f"/apps/{name}", name)
    for target, code in (("/apps/two", 4), ("/apps/one/below", 2), ("/apps/missing/below", 3)):
        cluster.team.run("cp", "/apps/one", target, codes=(code,))
    assert cluster.team.run("get", "/apps/two").stdout.strip() == "two"
    cluster.team.run("cp", "/apps/one", "/apps/missing/below", "--parents")
    assert cluster.team.run("get", "/apps/missing/below").stdout.strip() == "one"
