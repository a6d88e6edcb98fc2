#!/usr/bin/env python3
"""Measures Quorate beside ZooKeeper, etcd and Consul, and runs the release checks that need a cluster under load.

environment:
  QUORATED     the server. Default: target/shipped/quorated, from deploy/build.sh
  RUST_CLIENT  use this build of quorate-bench instead of making an optimised one
  WHEEL        use this Python SDK instead of building it
  PEERS        the directory of ZooKeeper, etcd and Consul. Default: target/peers, which install-peers.sh fills
"""

import argparse
import contextlib
import re
import resource
import signal
import sys
from pathlib import Path

from runner import publish, training
from runner.checks import aged, fleet, growth, overload, soak
from runner.measurements import throughput
from runner.programs import WORK
from runner.run import BenchmarkError, Run


def main() -> None:
    options = parser().parse_args()
    # The members and clients inherit this limit. If it stays low, those that need more report it.
    with contextlib.suppress(ValueError, OSError):
        _, maximum = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (maximum, maximum))
    # Like Ctrl-C, this stops the clusters and removes their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        options.command(Run(is_trial=options.trial), options)
    except (BenchmarkError, OSError) as error:
        sys.exit(f"run.py: {error}")
    except KeyboardInterrupt:
        sys.exit("run.py: interrupted")


def parser() -> argparse.ArgumentParser:
    main = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = main.add_subparsers(required=True, metavar="COMMAND")

    def add(name: str, command: object, summary: str) -> argparse.ArgumentParser:
        added = commands.add_parser(name, help=summary, description=summary)
        added.add_argument("--trial", action="store_true", help="use tiny sizes and times; the results mean nothing")
        added.set_defaults(command=command)
        return added

    command = add("measure", publish.measure, "measure everything, and write the tables of the README and the manual")
    command.add_argument("tables", nargs="*", metavar="TABLE", help=f"only these of: {', '.join(publish.MEASUREMENTS)}")
    command.add_argument("--resume", action="store_true", help="keep what an earlier run with this server has measured")
    command.add_argument("--build", help="the kind of build, such as plain. Default: build.txt beside the server")

    command = add("compare", throughput.compare_builds, "print the throughput of builds of quorated, which take turns")
    command.add_argument("servers", nargs="+", type=Path, metavar="QUORATED")

    add("train", training.train, "put the training load of deploy/tune.sh on the server")

    command = add("growth", growth.check, "measure costs at N and 10 N, and fail if that of a recipe more than doubles")
    command.add_argument("--count", type=positive, help="N, except for the recipes. Default: a large one for each")

    command = add("aged", aged.check, "fail if a request costs over twice as much in an aged cluster as in a new one")
    command.add_argument(
        "--requests", type=pattern, default="", help="only requests that match this regular expression"
    )
    command.add_argument("--without", action="append", default=[], choices=aged.PARTS, help="skip a part of the ageing")
    command.add_argument("--output", type=Path, default=WORK / "aged.json", help="where to save the results")

    command = add("soak", soak.check, "fail if a member's use of a resource still rises in the last half of a long run")
    command.add_argument("--minutes", type=positive, default=45, help="the length of the run (default: 45)")
    command.add_argument("--leak", type=positive, default=0, metavar="KIB", help="leave nodes behind in each cycle")
    command.add_argument("--output", type=Path, default=WORK / "soak.json", help="where to save the results")

    command = add("fleet", fleet.check, "fail if a large fleet loses a registration when the leader is killed")
    command.add_argument("--instances", type=positive, default=100_000, help="registered instances (default: 100000)")
    command.add_argument("--clients", type=positive, default=1000, help="clients that share them (default: 1000)")
    command.add_argument("--observers", type=positive, default=0, help="observers, which then serve all clients")
    command.add_argument("--output", type=Path, default=WORK / "fleet.json", help="where to save the results")

    command = add("overload", overload.check, "fail if a fault costs sessions while the members have little CPU time")
    command.add_argument("--clients", type=positive, default=1000, help="clients with a session each (default: 1000)")
    command.add_argument("--fault", action="append", choices=overload.FAULTS, help="only this fault")
    command.add_argument("--cores", type=float, help="each member's limit. Default: ten times the cost at rest")
    command.add_argument("--library", choices=overload.PROGRAMS, default="go", help="whose clients (default: go)")
    command.add_argument("--output", type=Path, default=WORK / "overload.json", help="where to save the results")
    return main


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(str(error)) from error


if __name__ == "__main__":
    main()
