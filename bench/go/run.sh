#!/usr/bin/env bash
# Measures a deploy of a large service while many clients follow it. main.go describes the workloads.
# usage: bench/go/run.sh [FLAG...] TARGET...
#        bench/go/run.sh growth [FLAG...] QUORATED [etcd]
#        bench/go/run.sh soak|fleet [FLAG...] QUORATED
#        bench/go/run.sh age [FLAG...] HOST:PORT
#
# A target is NAME=PATH for a build of quorated, or zookeeper or etcd. -help lists the flags. Requires Go.
#
# PEERS=path    use this directory of ZooKeeper and etcd. Default: target/peers, filled by ../install-peers.sh
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")
build=$target/bench-deploy
mkdir -p "$build"

# Flags such as -workloads also take the peers' names, so skip the flags and their values.
is_value=false
for argument in "$@"; do
  if $is_value; then
    is_value=false
    continue
  fi
  case $argument in
  -*=* | -age | -request-table | -other-followers) ;;
  -*) is_value=true ;;
  zookeeper | etcd) [[ -n ${PEERS:-} || -e $target/peers/etcd.version ]] || "$root/bench/install-peers.sh" ;;
  esac
done
export PEERS=${PEERS:-$target/peers}

go build -C "$root/bench/go" -o "$build/deploy" .
# The members inherit this limit.
ulimit -n "$(ulimit -Hn)"
RESULTS=$build exec "$build/deploy" "$@"
