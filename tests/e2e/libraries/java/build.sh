#!/usr/bin/env bash
# Builds the Java driver as the executable PROGRAM.
# usage: compat-tests/libraries/java/build.sh PROGRAM
set -euo pipefail
here=$(dirname "$0")
exec "$here/../../../client/java/build-program.sh" "$here/Driver.java" "$1"
