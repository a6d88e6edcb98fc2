"""Injects locks, load and a leak into the production guide's cluster, and checks what its admin and its teams see.

Runs in the guide's shell after step 4. The test ends the processes that remain.
"""

import json
import subprocess
import time

LOCK = "/apps/shop/job"
# The admin, and the team that causes everything.
INFORMED = ("ann", "shop")


def command(user, line):
    return ["quorate", f"--tls-cert=clients/{user}.pem", f"--tls-key=clients/{user}-key.pem", *line.split()]


def run(user, line, code=0, stdin=""):
    result = subprocess.run(command(user, line), input=stdin, capture_output=True, text=True, check=False)
    assert result.returncode == code, (user, line, result)
    return result.stdout


def ask(user, line):
    return json.loads(run(user, f"--output=json {line}"))


def start(user, line):
    return subprocess.Popen(command(user, line), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def queue_of(length):
    while True:
        locks = ask("ann", "locks")["locks"]
        if locks and len(locks[0]["queue"]) == length:
            return locks[0]["queue"]
        time.sleep(0.05)


def check_session(session):
    sockets = subprocess.run(["ss", "--tcp", "--numeric"], capture_output=True, text=True, check=True).stdout
    for user in INFORMED:
        shown = ask(user, f"session show {session}")
        assert (shown["team"], shown["identities"][0], shown["ephemerals"]) == ("shop", "x509:CN=shop", 1), shown
        assert shown["address"].startswith("10.0.0.9:") and shown["address"] in sockets.split(), (shown, sockets)
        assert shown["nodes"][0].startswith(f"{LOCK}/"), shown
    run("pay", f"session show {session}", code=3)
    assert ask("pay", "session list")["sessions"] == ask("pay", "locks")["locks"] == []


def check_load():
    run("shop", "create /apps/shop/hot")
    tops = {user: start(user, "--output=json top --depth=3") for user in (*INFORMED, "pay")}
    sent = 0
    while any(top.poll() is None for top in tops.values()):
        run("shop", "set /apps/shop/hot " + "x" * 500)
        sent += 1
    for user in INFORMED:
        top = json.load(tops[user].stdout)
        for rows, name in ((top["paths"], "/apps/shop/hot"), (top["clients"], "10.0.0.9 x509:CN=shop")):
            (row,) = (row for row in rows if row["name"].startswith(name))
            assert 0 < row["writes"] <= sent and row["bytes"] == 500 * row["writes"], (sent, top)
    assert "shop" not in tops["pay"].stdout.read()


def check_hand_over(first, second):
    released = time.time()
    run("ann", f"session close {first['session']}")
    acquired = time.time()
    for user in INFORMED:
        assert "operator" in ask(user, f"session show {first['session']}")["end_reason"]
        asked = time.time()
        (holder,) = ask(user, f"locks {LOCK}")["locks"][0]["queue"]
        assert (holder["session"], holder["holds"]) == (second["session"], True), holder
        # These bounds hold however slow the machine is. Members round their times to milliseconds.
        assert asked - acquired - 0.002 <= holder["duration_ms"] / 1000 <= time.time() - released + 0.002, holder


def check_leak():
    run("shop", "create /apps/shop/large " + "x" * 10_000)
    run("shop", "txn -", stdin="create /apps/shop/leak\n" + "".join(f"create /apps/shop/leak/{n}\n" for n in range(900)))
    run("ann", "team set shop --nodes=1000")
    for user in INFORMED:
        usage = ask(user, "du /apps/shop --limit=1")
        (largest,) = usage["subtrees"]
        assert (largest["path"], largest["nodes"], usage["omitted"]) == ("/apps/shop/leak", 901, 4), usage
        used = {row["kind"]: row["used"] for row in ask(user, "team list")["budgets"] if row["team"] == "shop"}
        # The roots of the team's services and demand count too.
        assert (used["nodes"], used["sessions"]) == (usage["nodes"] + 2, 1), (used, usage)
    assert f"team shop uses {used['nodes']} of 1000 nodes" in run("ann", "cluster check", code=1)


def check_values_stay_protected():
    run("shop", "service register shop/web a --address=10.0.0.9 --port=80 --persistent")
    assert [len(ask(user, "service list")["services"]) for user in ("ann", "shop", "pay")] == [1, 1, 0]
    run("shop", f"set {LOCK}/{queue_of(1)[0]['name']} private")
    assert "private" in run("shop", "locks") and "private" not in run("ann", "locks")
    run("ann", "get /apps/shop/colour", code=6)


run("ann", "tls create-cert --dir=clients client pay")
run("ann", "team create pay x509:CN=pay")
jobs = []
for count in (1, 2):
    jobs.append(start("shop", f"lock {LOCK} -- cat"))
    contenders = queue_of(count)
check_session(contenders[0]["session"])
check_load()
check_hand_over(*contenders)
check_leak()
check_values_stay_protected()
