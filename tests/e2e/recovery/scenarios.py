"""What it means for each kind of object to work.

A scenario is a generator with three steps, which run before, during and after the fault.
"""

import os
import re
import zlib
from collections.abc import Callable, Iterator

from support.cluster import Cluster, frozen
from support.command_line import Quorate
from support.polling import TIMEOUT, eventually

from .api_server import ApiServer
from .trial import Command, Trial

Steps = Iterator[None]
# Each step publishes another value, and yields it.
Publisher = Callable[[Trial], Iterator[str]]
VALUES = ("first", "second", "third")


def config_values(trial: Trial) -> Iterator[str]:
    for value in VALUES:
        trial.admin.run("config", "put", trial.config, value)
        yield value


def leaders(trial: Trial) -> Iterator[str]:
    for value in VALUES:
        leader = trial.rival(value)
        yield value
        leader.close_input()


def members(trial: Trial) -> Iterator[str]:
    for value in VALUES:
        trial.peer("python", value)("join", trial.path)
        yield value


def instances(trial: Trial) -> Iterator[str]:
    for value in VALUES:
        server = trial.peer("go", value)
        server("register", trial.service, 0)
        yield value
        server("leave", trial.service)


def observer(trial: Trial, publisher: Publisher, command: str) -> Steps:
    """Shows each new value: as an event, or in the output of a command."""
    values = publisher(trial)
    words = command.format_map(vars(trial)).split()
    if trial.client == "cli":
        watch = trial.command(*words)
        trial.expect(lambda: "watching" in trial.log.read_text())
        yield from follow(trial, values, lambda value: value in watch.output)
    else:
        driver = trial.driver()
        driver(*words)
        yield from follow(trial, values, lambda value: value in driver.seen)


def router(trial: Trial, command: str) -> Steps:
    """Routes a key to the service's only instance, which changes."""
    values = instances(trial)
    driver = trial.driver()
    yield from follow(trial, values, lambda value: driver(command, trial.service, "key") == value)


def follow(trial: Trial, values: Iterator[str], shows: Callable[[str], bool]) -> Steps:
    first = next(values)
    trial.expect(lambda: shows(first))
    yield
    yield
    # A single reload could explain one new value, but not two.
    for value in values:
        trial.expect(lambda value=value: shows(value))


def watch(trial: Trial) -> Steps:
    """Reports each change once, including the one during the fault."""
    trial.admin.run("create", trial.path, "")
    driver = trial.driver()
    driver("watch", trial.path)
    yield from three_changes(trial, lambda: [VALUES[version - 1] for _, version in driver.changes])


def watch_command(trial: Trial) -> Steps:
    trial.admin.run("create", trial.path, "")
    created = trial.admin("get", trial.path)["stat"]["czxid"]
    command = trial.command("watch", trial.path, f"--since={created}")
    yield from three_changes(trial, lambda: re.findall("|".join(VALUES), command.output))


def three_changes(trial: Trial, reported: Callable[[], list[str]]) -> Steps:
    trial.admin.run("set", trial.path, "first")
    trial.expect(reported, ["first"])
    yield
    trial.admin.run("set", trial.path, "second")
    yield
    trial.admin.run("set", trial.path, "third")
    trial.expect(reported, ["first", "second", "third"])


def tree_cache(trial: Trial) -> Steps:
    """Catches up with a change during the fault, without a further change that would prompt it."""
    trial.admin.run("create", trial.path, "first")
    driver = trial.driver()
    driver("mirror", trial.path)
    yield from mirror(trial, trial.admin, lambda: "".join(driver.mirrored(trial.path)))


def polled_cache(trial: Trial) -> Steps:
    """The same, for a driver that reports the checksums of its cached values."""
    trial.admin.run("create", trial.path, "first")
    driver = trial.driver()
    driver("cache", trial.path)
    replies = {f"current {trial.path}:{n}:{zlib.crc32(value.encode())}": value for n, value in enumerate(VALUES)}
    yield from mirror(trial, trial.admin, lambda: replies.get(driver("cached", trial.path), ""))


def import_command(trial: Trial) -> Steps:
    source = trial.stack.enter_context(Cluster(1, frontends=["zookeeper"]))
    source.cli.run("create", "--parents", trial.path, "first")
    options = [f"--from={source.addresses('zookeeper')[0]}", f"--path={trial.path}"]
    trial.command("import", "zookeeper", "--follow", *options, subject="job")
    yield from mirror(trial, source.cli, lambda: trial.admin.attempt("get", trial.path).stdout)


def mirror(trial: Trial, source: Quorate, copy: Callable[[], str]) -> Steps:
    trial.expect(copy, "first")
    yield
    source.run("set", trial.path, "second")
    yield
    trial.expect(copy, "second")
    source.run("set", trial.path, "third")
    trial.expect(copy, "third")


def sync_command(trial: Trial) -> Steps:
    api = trial.stack.enter_context(ApiServer("shop", trial.name))
    api.replace_pod("first")
    kubeconfig = trial.deployment.directory / "kubeconfig"
    kubeconfig.write_text(api.kubeconfig())
    options = ["--source=test", "--namespaces=shop"]
    trial.command("kubernetes", "sync", *options, subject="job", KUBECONFIG=kubeconfig, HTTPS_PROXY="", https_proxy="")

    def pods() -> set[str]:
        return set(re.findall("|".join(VALUES), trial.admin.attempt("service", "show", trial.service).stdout))

    trial.expect(pods, {"first"})
    yield
    api.replace_pod("second")
    yield
    trial.expect(pods, {"second"})
    api.replace_pod("third")
    trial.expect(pods, {"third"})


def registration(trial: Trial) -> Steps:
    trial.driver()("register", trial.service, 0)
    yield from listed(trial)


def register_command(trial: Trial) -> Steps:
    """Registers again, and neither ends nor restarts its command."""
    script = "echo started; exec cat"
    command = trial.command("service", "register", trial.service, "tested", "--port=1", "--", "sh", "-c", script)
    yield from listed(trial)
    command.send("alive")
    trial.expect(lambda: re.findall("started|alive", command.output), ["started", "alive"])


def listed(trial: Trial) -> Steps:
    def is_listed() -> bool:
        return "tested" in trial.admin.attempt("service", "show", trial.service).stdout

    trial.expect(is_listed)
    yield
    # An instance can outlast a fault even if its registration has given up, so let it expire.
    if is_listed() and trial.process.poll() is None:
        with frozen(trial.process):
            eventually(is_listed, False, interval=2)
    yield
    trial.expect(is_listed)


def shards(trial: Trial) -> Steps:
    """Holds all shards again, and still takes part in hand-overs."""
    driver = trial.driver()
    driver("register", trial.service, 8)
    trial.expect(lambda: len(driver.held()), 8)
    yield
    yield
    trial.expect(lambda: len(driver.held()), 8)
    peer = trial.peer("go", "peer")
    peer("register", trial.service, 8)
    trial.expect(lambda: peer.held() and len(driver.held()) < 8)
    peer("leave", trial.service)
    trial.expect(lambda: len(driver.held()), 8)


def waiter(trial: Trial, command: str) -> Steps:
    """Gets the lock once its holder releases it, and no sooner."""
    rival = trial.rival()
    trial.expect(lambda: rival.output)
    if trial.client == "cli":
        contender = trial.command(command, trial.path, "--", "sh", "-c", "echo held; exec cat")
        yield from succeed(trial, rival, lambda: contender.output)
    else:
        driver = trial.driver()
        driver(command, trial.path)
        yield from succeed(trial, rival, lambda: driver.holdings)


def succeed(trial: Trial, rival: Command, has_held: Callable[[], object]) -> Steps:
    trial.expect(lambda: len(trial.admin.run("ls", trial.path).split()), 2)
    yield
    yield
    assert not has_held(), "two holders"
    rival.close_input()
    trial.expect(has_held)


def holder(trial: Trial) -> Steps:
    """Loses its lock before the next holder starts. The same client can then lock again."""
    driver = trial.driver()
    driver("lock", trial.path)
    trial.expect(driver.held)
    rival = trial.rival()
    yield
    trial.expect(driver.held, {})
    yield
    succeeded_at = float(trial.expect(lambda: rival.output))
    assert driver.holdings[0].ended <= succeeded_at, "two holders"
    rival.close_input()
    driver("lock", trial.path)
    assert trial.expect(driver.held)[trial.path] > driver.holdings[0].token


def holder_command(trial: Trial, verb: str) -> Steps:
    """Ends its command before the next holder starts, and exits with the code for an outage or a denial."""
    command = trial.command(verb, trial.path, "--", "sh", "-c", "while date +%s.%N; do sleep 0.1; done")
    trial.expect(lambda: command.output)
    rival = trial.rival()
    yield
    status = command.process.wait(TIMEOUT)
    assert status in (5, 6), f"exited with status {status}"
    yield
    succeeded_at = float(eventually(lambda: rival.output))
    assert float(command.output.split()[-1]) <= succeeded_at, "two holders"


def presence(trial: Trial, command: str) -> Steps:
    """Signals the loss of an ephemeral node or of a place in a group. The same client can then get another."""
    driver = trial.driver()
    driver(command, trial.path)
    trial.expect(driver.held)
    yield
    trial.expect(driver.held, {})
    yield
    trial.expect(lambda: driver(command, trial.path), "")
    trial.expect(driver.held)


def shell(trial: Trial) -> Steps:
    trial.admin.run("create", trial.path, "")
    # Without a terminal, the shell exits at the first failure, as a script should.
    keyboard, terminal = os.openpty()
    trial.stack.callback(os.close, keyboard)
    trial.stack.callback(os.close, terminal)
    trial.command("shell", stdin=terminal, TERM="dumb", HOME=trial.deployment.directory)

    def write(value: str) -> str:
        os.write(keyboard, f"set {trial.path} {value}\n".encode())
        return trial.admin.run("get", trial.path)

    trial.expect(lambda: write("first"), "first")
    yield
    os.write(keyboard, f"create {trial.path}/child second\n".encode())
    yield
    trial.expect(lambda: write("third"), "third")


def backup_command(trial: Trial) -> Steps:
    """Makes a write after the fault restorable."""
    location = trial.deployment.directory / "backup"
    trial.command("backup", "run", f"--to={location}", "--every=1s", subject="job")
    trial.admin.run("create", trial.path, "first")

    def is_current() -> bool:
        snapshot = location.with_suffix(".snapshot")
        snapshot.unlink(missing_ok=True)
        trial.admin.attempt("backup", "restore", f"--from={location}", f"--snapshot={snapshot}")
        return trial.admin.attempt("diff", f"@{snapshot}", trial.path).returncode == 0

    trial.expect(is_current)
    yield
    trial.admin.run("set", trial.path, "second")
    yield
    trial.admin.run("set", trial.path, "third")
    trial.expect(is_current)


def renewed_session(trial: Trial) -> Steps:
    """Opens a new session, although kazoo also sends it a token that has expired since its renewal."""
    driver = trial.driver("zookeeper")
    old = trial.deployment.token("application", 10)
    driver("auth", old)
    driver("auth", trial.deployment.token("application", 3600))
    driver("ephemeral", trial.path)
    trial.deployment.wait_for_expiry(old)
    yield
    yield
    # This succeeds only if the first session's node is gone.
    trial.expect(lambda: driver("ephemeral", trial.path), "")
