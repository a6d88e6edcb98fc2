#!/usr/bin/env bash
# Sends the same seeded requests to two builds, and fails if they differ in a way that accepted.txt does not list.
# usage: compat-tests/comparison/run.sh OLD NEW [--seed NUMBER] [--rounds NUMBER] [--only WORKLOAD] [--show]
#
# OLD and NEW are directories with `quorated` and `quorate`.
set -euo pipefail
QUORATED=${2:?expected two directories of binaries}/quorated
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
PYTHONPATH+=:$root/compat-tests/consul "$python" -X faulthandler "$here/compare.py" "$@"
