#!/usr/bin/env bash
# Lints the Go library, and tests it against real members with the race detector.
# usage: client/go/test.sh [GO_TEST_FLAG...]
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
find_programs
work=$(mktemp -d)
trap 'jobs -p | xargs --no-run-if-empty kill || true; wait; rm -rf "$work"' EXIT

cd "$root/client/go"
gofmt -d . | diff /dev/null -
go vet ./...
go test -race -vet=off -count=1 ./internal/... ./quoratetest
go test -race -vet=off -c -o "$work/tests" .

start_dev --consul-port 0
export TEST_MEMBERS=127.0.0.1:$port,127.0.0.1:$((port + 10)),127.0.0.1:$((port + 20))

# A second cluster requires TLS, and denies by default.
port=$(free_ports 3)
export TEST_SECURE_MEMBER=127.0.0.1:$port TEST_PKI=$work/pki TEST_ADMIN=unix:$work/secure/admin.sock
"$QUORATE" tls create-ca --dir "$TEST_PKI" >/dev/null
"$QUORATE" tls create-cert --dir "$TEST_PKI" member 1 --host 127.0.0.1 >/dev/null
"$QUORATE" tls create-cert --dir "$TEST_PKI" client shop >/dev/null
"$QUORATED" serve --member-id 1 --data-dir "$work/secure" --client-listen "$TEST_SECURE_MEMBER" \
  --peer-listen "127.0.0.1:$((port + 1))" --http-listen "127.0.0.1:$((port + 2))" --default-access deny \
  --client-tls required --tls-certificate "$TEST_PKI/member-1.pem" --tls-key "$TEST_PKI/member-1-key.pem" \
  --tls-client-auth want --tls-client-ca "$TEST_PKI/ca.pem" >"$work/secure.log" 2>&1 &
wait_for_listener quorated $! "$port"
until_true 60 "the team exists" "$QUORATE" --endpoints "$TEST_ADMIN" team create shop x509:CN=shop

# Several tests wait for a lease to expire, so more of them run at once than there are cores. With many more,
# connections miss their health checks on a busy machine.
"$work/tests" -test.parallel 6 -test.timeout 30m "${@/#-/-test.}" || fail "the Go library's tests"
