#!/usr/bin/env bash
# Runs the test suites of the Go ZooKeeper clients against Quorate. The tests start, kill and restart members.
# Downloads Debian's golang-github-samuel-go-zookeeper-dev. Arguments are passed to `go test`:
# `compat-tests/go/run.sh -run Lock`. Requires golang-go.
#
# GO_ZOOKEEPER=dir  also test this checkout of the newer fork, go-zookeeper/zk
# QUORATED=path     use this server instead of making a debug build
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
find_programs

work=$(mktemp -d)
export QUORATE_GO_PIDS="$work/pids"
touch "$QUORATE_GO_PIDS"
# shellcheck disable=SC2317  # called by the EXIT trap
finish() {
  # Kill any members that a panicking test left running.
  while read -r process; do
    if [[ $(readlink "/proc/$process/exe") == */quorated ]] && grep -qzFx "QUORATE_GO_PIDS=$QUORATE_GO_PIDS" "/proc/$process/environ"; then kill -9 "$process"; fi
  done <"$QUORATE_GO_PIDS"
  chmod -R u+w "$work"
  rm -rf "$work"
}
trap finish EXIT
export QUORATE_GO_LOG="${QUORATE_GO_LOG:-$work/members.log}" GOCACHE="$work/cache" GOPATH="$work/path" GOFLAGS=-count=1
mkdir -p "$work/bin" "$work/home/contrib/fatjar"
cp "$here/java" "$work/bin/java"
cp "$here/java" "$work/bin/zkServer.sh"
touch "$work/home/contrib/fatjar/zookeeper-0-fatjar.jar"
export PATH="$work/bin:$PATH" ZOOKEEPER_PATH="$work/home" ZOOKEEPER_BIN_PATH="$work/bin"

failed=0
# run_suite DIRECTORY [ARGUMENT...]: runs the tests of the Go package in that directory.
run_suite() {
  local members_before
  members_before=$(wc -l <"$QUORATE_GO_PIDS")
  (cd "$1" && go test -vet=off -timeout 500s "${@:2}" .) || failed=1
  # `go test` also succeeds if it runs no test, or skips those that need a server.
  if (($(wc -l <"$QUORATE_GO_PIDS") == members_before)); then
    echo "FAILED: no test started a member"
    failed=1
  fi
}

echo "== samuel/go-zookeeper (Debian)"
(cd "$work" && apt-get download golang-github-samuel-go-zookeeper-dev >/dev/null && dpkg -x ./golang-github-samuel-*.deb unpacked)
mkdir -p "$GOPATH"
cp -r "$work/unpacked/usr/share/gocode/src" "$GOPATH/"
# This 2018 client cannot parse the fractional average latency that ZooKeeper 3.5.4 and later report, so it would wait
# forever for its servers. Apply the pattern that go-zookeeper/zk uses.
sed -i 's|min/avg/max: (\\d+)/(\\d+)/|min/avg/max: (\\d+)/([0-9.]+)/|' "$GOPATH/src/github.com/samuel/go-zookeeper/zk/flw.go"
# The codec tests panic on current Go versions, before they contact any server.
rm "$GOPATH/src/github.com/samuel/go-zookeeper/zk/structs_test.go"
# TestAuth also fails on ZooKeeper since 3.5.5. Debian's Go has no -skip flag.
sed -i 's|^func TestAuth(t \*testing.T) {|& t.Skip("also fails on ZooKeeper")|' "$GOPATH/src/github.com/samuel/go-zookeeper/zk/zk_test.go"
echo "TestAuth: skipped, because it also fails on ZooKeeper"
GO111MODULE=off run_suite "$GOPATH/src/github.com/samuel/go-zookeeper/zk" "$@"

if [[ -n "${GO_ZOOKEEPER:-}" ]]; then
  echo "== go-zookeeper/zk ($GO_ZOOKEEPER)"
  cp -r "$GO_ZOOKEEPER" "$work/zk"
  run_suite "$work/zk" "$@"
fi
exit "$failed"
