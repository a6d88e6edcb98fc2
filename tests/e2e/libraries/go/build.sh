#!/usr/bin/env bash
# Lints and builds the Go library's driver, or another package of this module.
# usage: compat-tests/libraries/go/build.sh PROGRAM [PACKAGE]
set -euo pipefail
program=$(realpath --canonicalize-missing "$1")
cd "$(dirname "$0")"
gofmt -d . | diff /dev/null -
go vet "${2:-.}"
go build -o "$program" "${2:-.}"
