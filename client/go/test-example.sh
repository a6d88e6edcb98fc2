#!/usr/bin/env bash
# Builds and tests the counter example as a user would: outside the checkout, with the library from a module proxy.
# usage: client/go/test-example.sh
#
# QUORATED=path        use this server instead of target/debug/quorated
# GO_PROXY_DIR=dir     use this proxy, such as a release's, instead of packaging the checkout
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
find_programs
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
proxy=$(realpath "${GO_PROXY_DIR:-$work/proxy}")
[[ -n ${GO_PROXY_DIR:-} ]] || "$root/client/go/package.sh" 0.0.1 "$proxy"

cp -r "$root/client/examples/go/counter" "$work"
cd "$work/counter"
go mod init example.com/counter

# Go assumes that a version never changes, so the library must stay out of the usual module cache.
proxies=file://$proxy,file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)
GOPROXY=$proxies GONOSUMDB=quorate.invalid GOMODCACHE=$work/modules go get -modcacherw -t .
# The dependencies still come from there, or gRPC would be compiled again.
mv "$work"/modules/quorate.invalid/quorate@* "$work/library"
go mod edit -replace "quorate.invalid/quorate=$work/library"

gofmt -d . | diff /dev/null -
go test -vet=all . || fail "the Go example's tests"
