#!/usr/bin/env bash
# Tests `quorate migrate` against three-server ZooKeeper ensembles under kazoo and Curator load.
# Requires: apt-get install libzookeeper-java libcurator-recipes-java default-jdk-headless python3-kazoo strace
#
# usage: migrate.sh [RUN...]     the default is takeovers=2 files=5000 trips=2 guards
#   takeovers=COUNT              live takeovers, each with a new ensemble and random timing
#   applications=solr,clickhouse one takeover while these run; requires solr or clickhouse-server in the PATH
#   files=NODES                  an import of a stopped server's files, with its time and peak memory
#   trips=COUNT                  moves in place and back; every second one with a lagging or a killed member
#   move=NODES                   one move in place, with its pause and peak memory
#   guards[=NAME]                moves of damaged or outdated files, `migrate check`, the way back from a backup, and the last step
#   slow[=NAME]                  a move after a reset, the last step with TLS, and an interrupted way back while a lock is held
#   sequences=SEED,...           generated sequences of commands, kills and reboots; needs root, for its own namespaces
#
# ZOOKEEPER_CLASSPATH=...  use this ZooKeeper instead of Debian's
# PYTHON=/usr/bin/python3  an interpreter that has kazoo
# QUORATED=path            with QUORATE=path: use these executables instead of making a debug build
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
find_programs
if (($# == 0)); then set -- takeovers=2 files=5000 trips=2 guards; fi
PYTHONPATH=$root/compat-tests exec "${PYTHON:-/usr/bin/python3}" -B -u "$here/migrate_test.py" "$@"
