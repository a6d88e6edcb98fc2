#!/usr/bin/env bash
# Tests `quorate migrate` against three-server ZooKeeper ensembles under kazoo and Curator load.
# Requires: apt-get install libzookeeper-java libcurator-recipes-java default-jdk-headless python3-kazoo
#
# TAKEOVERS=2              number of takeovers, each with a new ensemble and random timing
# NODES=500                number of nodes created before each takeover
# ZOOKEEPER_CLASSPATH=...  use this ZooKeeper instead of Debian's
# PYTHON=/usr/bin/python3  an interpreter that has kazoo
# QUORATED=path            with QUORATE=path: use these executables instead of making a debug build
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
if [[ -z "${QUORATED:-}" || -z "${QUORATE:-}" ]]; then
  (cd "$root" && cargo build --locked --workspace --bins)
  export QUORATED=${CARGO_TARGET_DIR:-$root/target}/debug/quorated
  export QUORATE=${CARGO_TARGET_DIR:-$root/target}/debug/quorate
fi
exec "${PYTHON:-/usr/bin/python3}" -B "$here/migrate_test.py"
